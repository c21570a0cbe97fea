package jobtest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/content/restore"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/replication"
	"llmos/test/harness/jobhistory"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file adds the servers' replication to a treeCluster, with a fixed set of nodes.

const spareNodes = 2 // nodes beyond those of the ranks

// historyCluster implements jobhistory.Cluster. A generator with a fixed seed decides when agents scan, and
// where the ranks run.
type historyCluster struct {
	*treeCluster
	rand     *rand.Rand
	settings jobhistory.Job
	nodeIDs  []string
	placed   []string // the node of each rank

	planner *replication.Planner
	elapsed time.Duration // the planner's clock
	// The number of requests for a route that the servers will not answer.
	unanswered atomic.Int32

	code      *chunk.Manifest     // the uploaded code, which every node has
	continued *pb.ArtifactVersion // the files of the shell that the job continues; may be nil
}

func newHistoryCluster(t testingT, dir string) *historyCluster {
	c := &historyCluster{treeCluster: newTreeCluster(t, dir), rand: rand.New(rand.NewPCG(1, 1))}
	// Nodes compare the end of a task with the real time, and clockedRoot takes later times for restores.
	c.clock.now = time.Now().Add(-48 * time.Hour).Truncate(time.Hour)
	c.onDemand = canMountOnDemand(dir)
	c.configure = c.configureNode
	return c
}

func (c *historyCluster) configureNode(o *nodeOptions) {
	id := o.manager.Site.NodeName
	o.manager.MemoryDir = c.tmpfsOf(id)
	failOnError(c.t, os.MkdirAll(o.manager.MemoryDir, 0o755))
	o.manager.Report = func(r *pb.CheckpointReport) { c.applyReport(o.node, id, r) }
	locate := o.manager.Locate
	o.manager.Locate = func(ctx context.Context, d chunk.Digest, name string) (*pb.Route, error) {
		if c.unanswered.Add(-1) >= 0 {
			return nil, content.ErrNoLeader
		}
		return locate(ctx, d, name)
	}
	if id == "n-2" { // one node copies all restored files
		o.restorer = restore.Options{}
	}
}

func (c *historyCluster) tmpfsOf(node string) string { return filepath.Join(c.dir, node, "tmpfs") }

// applyReport records a report and acknowledges it. The state machine can refuse the report of an earlier attempt.
func (c *historyCluster) applyReport(node *treeNode, id string, r *pb.CheckpointReport) {
	if r.Checkpoint.Fault != "" {
		c.skipped = append(c.skipped, r.Checkpoint.Name+": "+r.Checkpoint.Fault)
		return
	}
	entry := &pb.Entry{TimeMs: c.clock.now.UnixMilli(), Proposer: "s-1", Commands: []*pb.Command{replication.ReportCommand(id, r)}}
	c.machine.Apply(c.machine.State().Index()+1, entry)
	if node.manager != nil { // a new Manager reports its content before it exists
		node.manager.MarkAcked([]*pb.CheckpointReport{r})
	}
}

// startPlanner does what a new leader does.
func (c *historyCluster) startPlanner() {
	c.planner = replication.NewPlanner(c.machine.State(), c.elapsed)
	for _, id := range c.nodeIDs {
		c.planner.SetConnected(id, true, c.elapsed)
	}
}

func (c *historyCluster) plan() {
	c.elapsed += 2 * time.Second
	c.planner.SetState(c.machine.State())
	for !c.planner.Plan(replication.Time{Elapsed: c.elapsed, UnixMS: c.clock.now.UnixMilli()}) {
	}
}

// exchangeHoldings lets the servers prune and send the holdings, and the nodes fetch their copies.
func (c *historyCluster) exchangeHoldings() {
	for _, id := range c.nodeIDs { // the nodes of this test fetch only from disks
		manager := c.nodes[id].manager
		for _, ref := range manager.Memory().Refs() {
			if c.machine.State().CheckpointWithContent(keyOf(ref)) != nil {
				failOnError(c.t, manager.FlushToDisk(c.t.Context(), ref))
			}
		}
	}
	c.plan()
	for _, prune := range c.planner.Prunes("", 1<<20) {
		c.mustApply(&pb.Command{Op: &pb.Command_PruneCheckpoints{PruneCheckpoints: prune}})
	}
	for _, id := range c.nodeIDs {
		if c.planner.Content().State() != c.machine.State() {
			c.plan()
		}
		holdings := c.planner.EncodeHoldings(c.planner.Holdings(id), replication.NewProver([]byte("key")))
		node := c.nodes[id]
		node.manager.SetWantedHoldings(holdings)
		node.results.DropUsableSaves()
		for _, holding := range holdings.Holdings {
			if !holding.Held {
				c.fetchCopy(node, holding)
			}
		}
	}
}

func keyOf(ref checkpoint.Ref) *pb.Checkpoint {
	return &pb.Checkpoint{JobId: ref.Job, Epoch: ref.Epoch, Step: ref.Step, Rank: ref.Rank, Revision: ref.Revision, ManifestSha256: ref.Digest[:]}
}

func (c *historyCluster) fetchCopy(node *treeNode, holding *pb.Holding) {
	holding.Tier = pb.Tier_TIER_UNSPECIFIED
	failOnError(c.t, node.manager.FetchHolding(c.t.Context(), holding))
}

func (c *historyCluster) Start(job jobhistory.Job) {
	c.settings = job
	for range job.Ranks + spareNodes {
		c.nodeIDs = append(c.nodeIDs, c.addNode())
	}
	c.startPlanner()
	switch job.Workdir {
	case jobhistory.Shared:
		c.workdir = filepath.Join(c.dir, "workdir")
		failOnError(c.t, os.Mkdir(c.workdir, 0o755))
	case jobhistory.Uploaded:
		c.uploadCode()
	}
	c.submit(nil)
	c.placed = slices.Clone(c.nodeIDs[:job.Ranks])
	c.startNextAttempt()
}

func (c *historyCluster) uploadCode() {
	write := jobhistory.Op{Kind: jobhistory.Write, Path: jobhistory.CodeFile, Label: jobhistory.CodeFile}
	dir := filepath.Join(c.dir, "code")
	failOnError(c.t, write.Apply(dir, 0))
	for _, id := range c.nodeIDs {
		var err error
		store := c.nodes[id].manager.Store.Store
		c.code, err = dirtree.SavePath(c.t.Context(), store, dir, dirtree.SaveOptions{})
		failOnError(c.t, err)
	}
}

func (c *historyCluster) submit(resume *pb.ResumeSpec) {
	spec := &pb.CheckpointSpec{Path: jobhistory.CheckpointDir, Keep: int32(c.settings.Keep)}
	if c.settings.Each {
		spec.Ranks = pb.CheckpointRanks_CHECKPOINT_RANKS_EACH
	}
	if c.settings.Memory {
		spec.MemoryEveryMs = time.Second.Milliseconds()
		spec.Restore = pb.CheckpointRestore_CHECKPOINT_RESTORE_ALL
	}
	if c.settings.Shell {
		c.command = taskconventions.ShellCommand()
	}
	c.submitJob(c.settings.Ranks, spec, resume)
}

// moveRank gives a rank a node on which no rank runs.
func (c *historyCluster) moveRank(rank int) {
	free := slices.DeleteFunc(slices.Clone(c.nodeIDs), func(id string) bool { return slices.Contains(c.placed, id) })
	c.placed[rank] = free[c.rand.IntN(len(free))]
}

func (c *historyCluster) startNextAttempt() {
	for rank := range c.placed {
		if c.rand.IntN(3) == 0 {
			c.moveRank(rank)
		}
	}
	c.exchangeHoldings()
	c.startAttemptOn(c.placed, c.assign)
}

// assign adds what the controller adds to the assignment of a task.
func (c *historyCluster) assign(st *state.State, task *pb.Task) *pb.Assignment {
	a := c.buildAssignment(st, task)
	job := st.Job(task.JobId)
	if c.workdir == "" {
		a.JobSubmittedMs = job.SubmittedMs
	}
	if c.code != nil {
		digest := c.code.Digest()
		code := &pb.Holding{Checkpoint: &pb.Checkpoint{Artifact: "code", Epoch: 1, ManifestSha256: digest[:]}}
		a.Inputs = append(a.Inputs, &pb.AssignedInput{Name: "code", Path: "code", Use: pb.InputUse_INPUT_USE_CODE, Content: code})
	}
	if files := c.latestWrittenFiles(); c.settings.Shell && files != nil {
		c.plan()
		holding := c.planner.VersionHolding(&pb.ArtifactRef{Name: files.Artifact, Version: files.Version}, task.NodeId)
		a.Inputs = append(a.Inputs, &pb.AssignedInput{Name: "files", Path: taskconventions.WrittenFilesInput, Content: holding})
	}
	return a
}

func (c *historyCluster) latestWrittenFiles() *pb.ArtifactVersion {
	st := c.machine.State()
	if versions := st.WrittenFiles(st.Job(c.job), 0); len(versions) > 0 {
		return versions[len(versions)-1]
	}
	return c.continued
}

func (c *historyCluster) Continue() {
	c.continued = c.latestWrittenFiles()
	c.submit(&pb.ResumeSpec{Job: c.job})
	c.startNextAttempt()
}

func (c *historyCluster) WaitForCopies() {
	for range 3 {
		c.exchangeHoldings()
	}
	if step := state.NewestUsableStep(c.machine.State().SavedSteps(c.job)); step != nil && step.PeakReplicas(2) < 2 {
		c.t.Fatalf("step %d has one copy, want two", step.Step)
	}
}

func (c *historyCluster) WaitForSuccess() {
	if got := c.machine.State().Job(c.job).State; got != pb.JobState_JOB_STATE_SUCCEEDED {
		c.t.Fatalf("the job is in state %v, want it to have succeeded", got)
	}
}

// describe returns the state of the cluster, for a failure message.
func (c *historyCluster) describe() string {
	return fmt.Sprintf("the ranks last ran on %v\n%s", c.placed, c.describeSteps())
}
