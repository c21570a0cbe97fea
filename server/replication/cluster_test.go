package replication

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"testing"
	"time"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// failer is the part of testing.T that rapid.T also has.
type failer interface {
	Helper()
	Fatalf(format string, args ...any)
}

// testCluster edits a state directly, and runs a planner on the result.
type testCluster struct {
	t       failer
	st      *state.State
	planner *Planner
	now     Time
	sent    map[string]*Holdings // by node ID, as the controller would have sent them
}

func newTestCluster(t failer) *testCluster {
	c := &testCluster{t: t, st: state.New(), now: Time{Elapsed: time.Second, UnixMS: 1_700_000_000_000}, sent: map[string]*Holdings{}}
	c.planner = NewPlanner(c.st, c.now.Elapsed)
	c.edit(func(x *state.Txn) {
		x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: stateversion.NamedPrunes})
	})
	return c
}

func (c *testCluster) edit(change func(*state.Txn)) {
	x := state.Begin(c.st, c.st.Index()+1, c.now.UnixMS)
	change(x)
	c.st = x.Commit()
	c.planner.SetState(c.st)
}

func (c *testCluster) check(f *pb.Fault) {
	c.t.Helper()
	if f != nil {
		c.t.Fatalf("the state rejected a change: %s", f.Message)
	}
}

func (c *testCluster) advance(d time.Duration) {
	c.now.Elapsed += d
	c.now.UnixMS += d.Milliseconds()
}

func (c *testCluster) addNode(n *pb.Node) {
	n.Name = n.Id
	n.Addr = n.Id + ":7300"
	n.State = pb.NodeState_NODE_STATE_READY
	c.edit(func(x *state.Txn) { c.check(x.PutNode(n)) })
	c.connect(n.Id)
}

// addRacks adds one rack of each size, and returns the nodes' IDs.
func (c *testCluster) addRacks(sizes ...int) (ids []string) {
	for rack, size := range sizes {
		for range size {
			id := fmt.Sprintf("n-%04d", len(ids))
			c.addNode(&pb.Node{Id: id, Labels: map[string]string{"rack": fmt.Sprint(rack)}})
			ids = append(ids, id)
		}
	}
	return ids
}

func (c *testCluster) changeNode(id string, change func(*pb.Node)) {
	n := state.CopyNode(c.st.Node(id))
	change(n)
	c.edit(func(x *state.Txn) { c.check(x.PutNode(n)) })
}

func (c *testCluster) connect(id string) {
	c.sent[id] = c.planner.Holdings(id)
	c.planner.SetConnected(id, true, c.now.Elapsed)
}

func (c *testCluster) disconnect(id string) {
	delete(c.sent, id)
	c.planner.SetConnected(id, false, c.now.Elapsed)
}

// changeLeader starts a new planner, to which no node is connected.
func (c *testCluster) changeLeader() {
	c.planner = NewPlanner(c.st, c.now.Elapsed)
	clear(c.sent)
}

// addGang adds a job whose first attempt has one rank on each of the given nodes.
func (c *testCluster) addGang(id string, spec *pb.CheckpointSpec, nodes []string) {
	spec.Ranks = pb.CheckpointRanks_CHECKPOINT_RANKS_EACH
	c.edit(func(x *state.Txn) {
		job := &pb.Job{Id: id, Epoch: 1, SubmitIndex: x.Index(), State: pb.JobState_JOB_STATE_PENDING, Spec: &pb.JobSpec{Name: id, Checkpoint: spec}}
		c.check(x.PutJob(job))
		c.check(x.PutAttempt(&pb.Attempt{JobId: id, Epoch: 1, State: pb.AttemptState_ATTEMPT_STATE_LIVE, WorldSize: int32(len(nodes))}))
		for i, node := range nodes {
			rank := int32(i)
			task := &pb.Task{Id: state.TaskID(id, 1, rank), JobId: id, Epoch: 1, Rank: rank, NodeId: node}
			task.State = pb.TaskState_TASK_STATE_ASSIGNED
			task.Desired = pb.TaskDesired_TASK_DESIRED_RUN
			c.check(x.PutTask(task))
		}
	})
}

func digestOf(values ...any) []byte {
	digest := sha256.Sum256(fmt.Appendln(nil, values...))
	return digest[:]
}

// save records a step for the ranks of a job that satisfy saves.
func (c *testCluster) save(job string, step int64, saves func(*pb.Task) bool) {
	inMemory := c.st.Job(job).Spec.Checkpoint.MemoryEveryMs > 0
	c.edit(func(x *state.Txn) {
		for t := range c.st.JobTasks(job, 1) {
			part := &pb.Checkpoint{JobId: job, Epoch: 1, Step: step, Rank: t.Rank, ManifestSha256: digestOf(t.Id, step), RegisteredMs: c.now.UnixMS}
			part.WorldSize = c.st.Attempt(job, 1).WorldSize
			if saves == nil || saves(t) {
				x.PutCheckpoint(state.WithCheckpointHolder(part, t.NodeId, inMemory))
			}
		}
	})
}

// publish adds the next version of an artifact.
func (c *testCluster) publish(v *pb.ArtifactVersion) {
	c.edit(func(x *state.Txn) {
		artifact := &pb.Artifact{Name: v.Artifact}
		if old := x.Artifact(v.Artifact); old != nil {
			artifact = state.CopyArtifact(old)
		}
		artifact.Made++
		v.Version = artifact.Made
		v.ManifestSha256 = digestOf(v.Artifact, v.Version)
		x.PutArtifact(artifact)
		x.PutArtifactVersion(v)
	})
}

// setHolder records that a node has or lacks a copy.
func setHolder(x *state.Txn, c *nodeCopy, node string, holds bool) {
	if c.version != nil {
		v := state.CopyArtifactVersion(c.version)
		v.NodeIds = deleteSorted(slices.Clone(v.NodeIds), node)
		if holds {
			v.NodeIds = insertSorted(v.NodeIds, node)
		}
		x.PutArtifactVersion(v)
		return
	}
	part := state.WithoutCheckpointHolder(x.Checkpoint(c.part), node)
	if holds {
		part = state.WithCheckpointHolder(part, node, c.tier == pb.Tier_TIER_MEMORY)
	}
	if len(part.NodeIds) == 0 {
		x.DeleteCheckpoint(part)
	} else {
		x.PutCheckpoint(part)
	}
}

// plan runs the planner until it has no work, checks it against a plan from scratch, and returns the nodes
// that it has reported as changed.
func (c *testCluster) plan() (changed []string) {
	c.t.Helper()
	for compared := false; !compared; {
		c.advance(100 * time.Millisecond)
		c.planner.Plan(c.now)
		for id, ok := c.planner.TakeChangedNode(); ok; id, ok = c.planner.TakeChangedNode() {
			changed = append(changed, id)
			if c.sent[id] != nil {
				c.sent[id] = c.planner.Holdings(id)
			}
		}
		for _, ok := c.planner.TakeChangedDeparture(); ok; {
			_, ok = c.planner.TakeChangedDeparture()
		}
		var err error
		if compared, err = c.planner.Verify(c.now); err != nil {
			c.t.Fatalf("Verify() = %v, want nil", err)
		}
	}
	for id, sent := range c.sent {
		if !sent.Equal(c.planner.Holdings(id)) {
			c.t.Fatalf("the holdings of %s have changed, but TakeChangedNode() did not return the node", id)
		}
	}
	return sortedSet(changed)
}

// countFetches returns the number of copies that each node must fetch.
func (c *testCluster) countFetches() map[string]int {
	counts := map[string]int{}
	for id, holdings := range c.sent {
		for _, one := range holdings.all() {
			if !one.held {
				counts[id]++
			}
		}
	}
	return counts
}

// completeFetches records the copies that a node must fetch.
func (c *testCluster) completeFetches(node string) {
	c.edit(func(x *state.Txn) {
		for _, one := range c.planner.Holdings(node).all() {
			if !one.held {
				setHolder(x, &one, node, true)
			}
		}
	})
}

// replicate plans and completes fetches until there are none.
func (c *testCluster) replicate() {
	for c.plan(); len(c.countFetches()) > 0; c.plan() {
		for id := range c.countFetches() {
			c.completeFetches(id)
		}
	}
}

func checkMostFetches(t *testing.T, counts map[string]int, wantTotal, wantMost int) {
	t.Helper()
	total, most := 0, 0
	for _, n := range counts {
		total += n
		most = max(most, n)
	}
	if total != wantTotal || most > wantMost {
		t.Errorf("the nodes fetch %d copies and one fetches %d, want %d copies and at most %d on a node", total, most, wantTotal, wantMost)
	}
}
