package jobtest

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/content"
	"llmos/agent/content/restore"
	"llmos/agent/content/save"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/ondemand"
	"llmos/agent/taskenv"
	"llmos/fsm"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

// This file runs one job on real Managers and the real state machine, without goroutines and on a fake
// clock. Each rank has a node of its own.

// testingT is a *testing.T or a *rapid.T.
type testingT interface {
	Context() context.Context
	Fatal(args ...any)
	Fatalf(format string, args ...any)
	Helper()
}

// fakeClock is the time of the test. Scripts set the modification times themselves, but only the kernel
// can set a change time, so the clock remembers the renames.
type fakeClock struct {
	now     time.Time
	started time.Time // of the attempt; the time of the directories that a restore created
	renamed map[uint64]time.Time
}

func inodeOf(name string) uint64 {
	var stat unix.Stat_t
	_ = unix.Lstat(name, &stat)
	return stat.Ino
}

func (c *fakeClock) recordRenameTime(name string) { c.renamed[inodeOf(name)] = c.now }
func (c *fakeClock) forgetRenameTime(name string) { delete(c.renamed, inodeOf(name)) }

func setModificationTime(name string, at time.Time) error {
	ts := unix.NsecToTimespec(at.UnixNano())
	return unix.UtimesNanoAt(unix.AT_FDCWD, name, []unix.Timespec{ts, ts}, unix.AT_SYMLINK_NOFOLLOW)
}

// clockedRoot shows a directory with the times of a fakeClock.
type clockedRoot struct {
	chunk.Root
	clock *fakeClock
}

func (r clockedRoot) Lstat(name string) (fs.FileInfo, error) {
	return r.withFakeTimes(r.Root.Lstat(name))
}
func (r clockedRoot) Stat(name string) (fs.FileInfo, error) {
	return r.withFakeTimes(r.Root.Stat(name))
}

func (r clockedRoot) withFakeTimes(info fs.FileInfo, err error) (fs.FileInfo, error) {
	if err != nil {
		return nil, err
	}
	stat := info.Sys().(*syscall.Stat_t)
	if stat.Mtim.Nano() > r.clock.now.UnixNano() {
		stat.Mtim = syscall.NsecToTimespec(r.clock.started.UnixNano())
	}
	stat.Ctim = stat.Mtim
	if at, found := r.clock.renamed[stat.Ino]; found {
		stat.Ctim = syscall.NsecToTimespec(at.UnixNano())
	}
	return info, nil
}

// treeCluster is a cluster with one job.
type treeCluster struct {
	t            testingT
	dir          string
	clock        *fakeClock
	machine      *fsm.FSM
	job          string
	command      []string
	workdir      string             // the directory that all ranks and attempts share; empty if each task has its own
	onDemand     bool               // the nodes serve all files that they can from a mount
	configure    func(*nodeOptions) // changes each new node; may be nil
	mounts       []ondemand.Mount
	fetchedBytes atomic.Int64
	tasks        []*treeTask
	skipped      []string

	// The goroutines that serve the mounts read these maps. Only the test's goroutine changes them, so
	// it reads them without the lock.
	mu          sync.Mutex
	nodes       map[string]*treeNode
	unreachable map[string]bool // by node ID
}

// treeNode is a node of a treeCluster.
type treeNode struct {
	manager  *content.Manager
	restorer *restore.Restorer
	results  *save.Results

	// The goroutines that serve the node's mounts read these fields.
	readTimeout atomic.Int64 // a time.Duration
	isCutOff    atomic.Bool  // the node cannot read chunks from other nodes
}

func (n *treeNode) setReadTimeout(d time.Duration) { n.readTimeout.Store(int64(d)) }

// nodeOptions configures a new treeNode.
type nodeOptions struct {
	node     *treeNode
	manager  content.ManagerOptions
	restorer restore.Options
}

// treeTask is a running rank.
type treeTask struct {
	*treeNode
	assignment *pb.Assignment
	saver      *save.Saver
	restored   *restore.Mount
	files      *clockedDir
	env        []string
	hasEnded   bool
}

func newTreeCluster(t testingT, dir string) *treeCluster {
	c := &treeCluster{t: t, dir: dir, command: []string{"train"}, machine: fsm.New(), nodes: map[string]*treeNode{}, unreachable: map[string]bool{},
		clock: &fakeClock{now: time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC), renamed: map[uint64]time.Time{}}}
	c.mustApply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-000000000001", Name: "test", StateVersion: fsm.StateVersion}}}})
	return c
}

func (c *treeCluster) mustApply(command *pb.Command) *pb.Result {
	result := c.machine.Apply(c.machine.State().Index()+1, &pb.Entry{TimeMs: c.clock.now.UnixMilli(), Proposer: "s-1", Commands: []*pb.Command{command}})[0]
	if result.GetFault() != nil {
		c.t.Fatalf("Apply(%v) failed: %v", command, result.Fault)
	}
	return result
}

func (c *treeCluster) submitJob(ranks int, spec *pb.CheckpointSpec, resume *pb.ResumeSpec) {
	role := &pb.RoleSpec{Name: "worker", Count: int32(ranks), Command: c.command, Workdir: c.workdir, Resources: &pb.Resources{CpuMilli: 1}}
	job := &pb.JobSpec{GenerateName: "train", Kind: pb.JobKind_JOB_KIND_BATCH, Roles: []*pb.RoleSpec{role}, Retries: 9, Checkpoint: spec, Resume: resume}
	c.job = c.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: job, User: "ada"}}}).GetJobId()
}

func (c *treeCluster) addNode() (nodeID string) {
	id := fmt.Sprint("n-", len(c.nodes))
	node := c.startNode(id)
	c.mustApply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: id, Name: id, Addr: id + ":7300", BootId: "boot-" + id,
		CpuMilli: 8000, MemoryBytes: 1 << 30, PortMin: 20000, PortMax: 20099, CheckpointTrees: true, RestoreSupport: node.restorer.RestoreSupport()}}}})
	return id
}

// startNode opens the data directory of a node, as a new agent process does.
func (c *treeCluster) startNode(id string) *treeNode {
	dir := filepath.Join(c.dir, id)
	failOnError(c.t, os.MkdirAll(filepath.Join(dir, "tasks"), 0o755))
	node := &treeNode{}
	node.setReadTimeout(time.Minute)
	o := nodeOptions{node: node}
	o.manager = content.ManagerOptions{
		Dir:       filepath.Join(dir, "store"),
		MemoryDir: dir,
		Site:      taskenv.Site{NodeName: id, TasksDir: filepath.Join(dir, "tasks")},
		Log:       discardLogger,
		Report:    func(r *pb.CheckpointReport) { c.recordReport(id, r) },
		Fetch:     func(ctx context.Context, p content.FetchRequest) error { return c.fetchFromPeers(ctx, node.manager, p) },
		Now:       func() time.Time { return c.clock.now },
		ViewFiles: func(root chunk.Root) chunk.Root { return clockedRoot{root, c.clock} },
		Locate: func(_ context.Context, d chunk.Digest, _ string) (*pb.Route, error) {
			return &pb.Route{Ticket: &pb.SignedTicket{Ticket: d[:]}}, nil
		},
		Dial: func(_ context.Context, source swarm.Source, ticket *pb.SignedTicket) (content.PeerConn, error) {
			return c.dialPeer(node, source, ticket)
		},
		ReadTimeout: func() time.Duration { return time.Duration(node.readTimeout.Load()) },
	}
	if c.onDemand {
		o.restorer = restore.Options{CanMount: true, Limits: &restore.Limits{}}
	}
	if c.configure != nil {
		c.configure(&o)
	}
	var err error
	node.manager, err = content.NewManager(o.manager)
	failOnError(c.t, err)
	node.manager.Store.Reserve = 0
	node.restorer = restore.New(node.manager, o.restorer)
	node.results = save.NewResults(node.manager)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes[id] = node
	return node
}

// managerOf returns the Manager of a node. Any goroutine can call it.
func (c *treeCluster) managerOf(nodeID string) *content.Manager {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes[nodeID].manager
}

// setReachable sets whether other nodes can read chunks from a node.
func (c *treeCluster) setReachable(nodeID string, isReachable bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.unreachable[nodeID] = !isReachable
}

func (c *treeCluster) isUnreachable(nodeID string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.unreachable[nodeID]
}

// recordReport records a node's report, prunes, and passes the leading rank's steps on, as the
// leader does.
func (c *treeCluster) recordReport(node string, r *pb.CheckpointReport) {
	if r.Checkpoint.Fault != "" {
		c.skipped = append(c.skipped, r.Checkpoint.Name+": "+r.Checkpoint.Fault)
		return
	}
	c.mustApply(&pb.Command{Op: &pb.Command_RegisterCheckpoint{RegisterCheckpoint: &pb.RegisterCheckpoint{NodeId: node, Checkpoint: r.Checkpoint}}})
	c.mustApply(&pb.Command{Op: &pb.Command_PruneCheckpoints{PruneCheckpoints: &pb.PruneCheckpoints{JobId: c.job}}})
	st := c.machine.State()
	if retention := state.TreeRetention(st.Job(c.job), st.SavedSteps(c.job)); retention != nil {
		for _, task := range c.tasks {
			task.manager.SetWantedHoldings(&pb.Holdings{TreeRetention: []*pb.TreeRetention{retention}})
		}
	}
}

func (c *treeCluster) fetchFromPeers(ctx context.Context, to *content.Manager, p content.FetchRequest) error {
	if c.isUnreachable(p.FallbackSources[0].NodeId) {
		return content.ErrNoSource
	}
	from, err := c.managerOf(p.FallbackSources[0].NodeId).Store.Open(p.Digest)
	if err != nil {
		return err
	}
	defer from.Close()
	dest, err := to.Store.OpenFilesForWrite(ctx, from.Manifest(), p.Files)
	if err != nil {
		return err
	}
	defer dest.Close()
	for _, missing := range dest.MissingChunksOf(p.Files) {
		for i := missing.From; i < missing.To && err == nil; i++ {
			var raw []byte
			if raw, err = from.ReadChunk(i, nil); err == nil {
				c.fetchedBytes.Add(int64(len(raw)))
				err = dest.WriteChunk(i, raw)
			}
		}
	}
	return err
}

// storePeer is a connection to another node's store.
type storePeer struct {
	*chunk.Content
	cluster *treeCluster
	nodeID  string
	reader  *treeNode // the node that has dialed
}

func (p storePeer) Manifest(context.Context) (*chunk.Manifest, error) {
	if p.reader.isCutOff.Load() {
		return nil, syscall.ECONNREFUSED
	}
	return p.Content.Manifest(), nil
}
func (p storePeer) ReadChunk(_ context.Context, m *chunk.Manifest, i int) ([]byte, error) {
	if p.reader.isCutOff.Load() || p.cluster.isUnreachable(p.nodeID) {
		return nil, syscall.ECONNREFUSED
	}
	p.cluster.fetchedBytes.Add(int64(m.Chunk(i).Size))
	return p.Content.ReadChunk(i, nil)
}

// dialPeer accepts a ticket that is only a digest.
func (c *treeCluster) dialPeer(reader *treeNode, source swarm.Source, ticket *pb.SignedTicket) (content.PeerConn, error) {
	if reader.isCutOff.Load() {
		return nil, syscall.ECONNREFUSED
	}
	stored, err := c.managerOf(source.NodeID).Store.Open(chunk.Digest(ticket.Ticket))
	return storePeer{stored, c, source.NodeID, reader}, err
}

// startAttempt places the job on new nodes, and stages and starts its tasks.
func (c *treeCluster) startAttempt() {
	var nodes []string
	for range c.machine.State().Job(c.job).Spec.Roles[0].Count {
		nodes = append(nodes, c.addNode())
	}
	c.startAttemptOn(nodes, c.buildAssignment)
}

// startAttemptOn is like startAttempt, with the node of each rank.
func (c *treeCluster) startAttemptOn(nodes []string, assign func(*state.State, *pb.Task) *pb.Assignment) {
	c.clock.now = c.clock.now.Add(time.Minute)
	c.clock.started = c.clock.now
	job := c.machine.State().Job(c.job)
	gang := &pb.GangPlacement{JobId: c.job, Epoch: job.Epoch + 1}
	for _, id := range nodes {
		gang.Tasks = append(gang.Tasks, &pb.TaskPlacement{NodeId: id})
	}
	if len(gang.Tasks) > 1 {
		gang.Tasks[0].Ports = []int32{20000}
	}
	c.mustApply(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{gang}}}})
	st := c.machine.State()
	c.tasks = nil
	for task := range st.JobTasks(c.job, gang.Epoch) {
		c.tasks = append(c.tasks, c.stageTask(assign(st, task)))
	}
	for _, task := range c.tasks {
		report := &pb.TaskReport{TaskId: task.assignment.Task.Id, Epoch: gang.Epoch, State: pb.TaskState_TASK_STATE_RUNNING}
		c.mustApply(&pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: task.assignment.Task.NodeId, Reports: []*pb.TaskReport{report}}}})
		task.startSaver(c.t)
	}
	c.clock.now = c.clock.now.Add(time.Minute)
}

func (c *treeCluster) buildAssignment(st *state.State, task *pb.Task) *pb.Assignment {
	job, attempt := st.Job(task.JobId), st.Attempt(task.JobId, task.Epoch)
	a := &pb.Assignment{Task: task, Role: job.Spec.Roles[0], Attempt: attempt, Checkpoint: job.Spec.Checkpoint}
	holding := func(part *pb.Checkpoint) *pb.Holding {
		return &pb.Holding{Checkpoint: part, Sources: []*pb.CheckpointSource{{NodeId: part.NodeIds[0]}}}
	}
	if step := st.SavedStep(c.job, attempt.Resume); step != nil {
		a.Resume = holding(step.CheckpointForRank(task.Rank))
		for _, part := range step.OtherPartsForRank(a.Checkpoint, task.Rank, attempt.WorldSize) {
			a.ResumeParts = append(a.ResumeParts, holding(part))
		}
	}
	return a
}

func (c *treeCluster) stageTask(a *pb.Assignment) *treeTask {
	task := a.Task
	node := c.nodes[task.NodeId]
	manager := node.manager
	failOnError(c.t, manager.Site().MakeTaskDir(task.Id))
	var spec exec.Spec
	failOnError(c.t, node.restorer.StageTaskContent(c.t.Context(), a, &spec))
	dir := filepath.Join(manager.Site().Workdir(a), "out")
	failOnError(c.t, os.MkdirAll(exec.HomeDir(manager.Site().TaskDir(task.Id)), 0o755))
	failOnError(c.t, os.MkdirAll(dir, 0o755))
	c.mounts = append(c.mounts, manager.Task(a).Mount())
	return &treeTask{treeNode: node, assignment: a, restored: node.restorer.ServeMount(a), env: spec.Env, files: &clockedDir{t: c.t, clock: c.clock, dir: dir, open: map[string]*os.File{}}}
}

func (task *treeTask) startSaver(t testingT) {
	task.saver = save.Open(t.Context(), task.manager, task.assignment)
}

func (task *treeTask) scanCheckpointDir(ended bool) {
	task.saver.Scan(task.files.notices, ended)
}

func (task *treeTask) dirs() taskdir.Task { return task.manager.Task(task.assignment) }

func (task *treeTask) getenv(name string) string {
	for _, variable := range task.env {
		if value, found := strings.CutPrefix(variable, name+"="); found {
			return value
		}
	}
	return ""
}

// endAttempt ends all tasks with exit. The agents of the lost ranks store nothing further.
func (c *treeCluster) endAttempt(exit exec.Exit, lost ...int) {
	exit.EndedMS = c.clock.now.UnixMilli()
	for _, task := range c.tasks {
		task.files.closeOpenFiles()
	}
	for rank, task := range c.tasks {
		failOnError(c.t, exec.WriteExit(task.manager.Site().TaskDir(task.assignment.Task.Id), exit))
		if !slices.Contains(lost, rank) {
			task.scanCheckpointDir(true)
		}
		task.saver.LeaveSharedDir(time.Now())
		task.saver.Close()
		task.restored.Close()
	}
	for _, task := range c.tasks {
		report := &pb.TaskReport{TaskId: task.assignment.Task.Id, Epoch: task.assignment.Task.Epoch, State: pb.TaskState_TASK_STATE_SUCCEEDED}
		if exit.State != exec.Succeeded {
			report.State, report.ExitCode, report.Signal = pb.TaskState_TASK_STATE_FAILED, 137, 9
		}
		c.mustApply(&pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: task.assignment.Task.NodeId, Reports: []*pb.TaskReport{report}}}})
	}
	c.tasks = nil
	if violations := state.CheckInvariants(c.machine.State()); violations != nil {
		c.t.Fatalf("CheckInvariants() = %v, want nil", violations)
	}
}

func (c *treeCluster) close() {
	for _, task := range c.tasks {
		task.files.closeOpenFiles()
		if task.saver != nil {
			task.saver.Close()
		}
		task.restored.Close()
	}
	for _, mount := range c.mounts {
		failOnError(c.t, mount.Remove())
	}
}

// restartAgent replaces the saver and the server of the task's reads.
func (task *treeTask) restartAgent(t testingT) {
	task.saver.Close()
	task.restored.Close()
	task.restored = task.restorer.ServeMount(task.assignment)
	task.startSaver(t)
}

// canMountOnDemand reports whether tests can create on-demand mounts in dir.
func canMountOnDemand(dir string) bool { return ondemand.Probe(filepath.Join(dir, "probe")) == nil }

// describeSteps lists the job's steps and the skipped saves, for a failure message.
func (c *treeCluster) describeSteps() (text string) {
	for _, step := range c.machine.State().SavedSteps(c.job) {
		text += fmt.Sprintf("step %d of attempt %d: usable %v, %s, members %v\n", step.Step, step.Epoch, step.Usable, step.FailureReason(), step.Leader.GetTree().GetMembers())
	}
	return text + strings.Join(c.skipped, "\n")
}
