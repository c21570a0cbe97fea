package pools

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"llmos/fsm"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
	"llmos/server/schedulerinput"
)

const (
	hourMS = 60 * 60 * 1000
	gib    = 1 << 30
)

// testCluster applies real commands to a state machine.
type testCluster struct {
	t        *testing.T
	machine  *fsm.FSM
	nowMS    int64
	idle     idleTimes
	newHosts map[string][]*pb.PoolHostTrial // from the last scan
}

func newCluster(t *testing.T, pools ...*pb.PoolSpec) *testCluster {
	c := &testCluster{t: t, machine: fsm.New(), nowMS: hourMS}
	c.mustApply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-1", StateVersion: fsm.StateVersion}}}})
	for _, p := range pools {
		c.mustApply(change(&pb.ChangePool{Change: &pb.ChangePool_Set{Set: p}}))
	}
	return c
}

func poolSpec(name string, gpus, minHosts, maxHosts int32) *pb.PoolSpec {
	return &pb.PoolSpec{Name: name, MinHosts: minHosts, MaxHosts: maxHosts, Gpus: gpus, GpuModel: "H100-80GB", CpuMilli: 8000, MemoryBytes: 64 * gib}
}

func change(c *pb.ChangePool) *pb.Command {
	return &pb.Command{Op: &pb.Command_ChangePool{ChangePool: c}}
}

func (c *testCluster) state() *state.State { return c.machine.State() }

func (c *testCluster) apply(command *pb.Command) *pb.Fault {
	c.t.Helper()
	f := c.machine.Apply(c.state().Index()+1, &pb.Entry{TimeMs: c.nowMS, Commands: []*pb.Command{command}})[0].Fault
	if err := state.CheckInvariants(c.state()); err != nil {
		c.t.Fatal(err)
	}
	return f
}

func (c *testCluster) mustApply(command *pb.Command) {
	c.t.Helper()
	if f := c.apply(command); f != nil {
		c.t.Fatalf("command %v failed: %v", command, f)
	}
}

var fakeHash = make([]byte, 32)

func (c *testCluster) request(host string) *pb.Fault { return c.requestFor(host, nil) }

func (c *testCluster) requestFor(host string, work *pb.PoolHostTrial) *pb.Fault {
	token := &pb.JoinToken{Id: "t-" + host, SecretSha256: fakeHash, Role: pb.MemberRole_MEMBER_ROLE_AGENT, ExpiresMs: c.nowMS + hourMS}
	return c.apply(change(&pb.ChangePool{Name: host[:strings.LastIndex(host, "-")], Change: &pb.ChangePool_AddHost{AddHost: &pb.AddPoolHost{Name: host, Token: token, Trial: work}}}))
}

func consumeToken(host string) *pb.Command {
	return &pb.Command{Op: &pb.Command_ConsumeToken{ConsumeToken: &pb.ConsumeToken{Id: "t-" + host, SecretSha256: fakeHash, Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberId: host, KeySha256: fakeHash}}}
}

func register(id string, gpus int32) *pb.Command {
	n := schedulerinput.NodeWithShape(poolSpec("", gpus, 0, 0))
	n.Id, n.Name, n.KeySha256, n.Labels = id, id, fakeHash, nil
	return &pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: n}}}
}

// join adds hosts whose nodes have the hosts' names as IDs.
func (c *testCluster) join(gpus int32, hosts ...string) {
	c.t.Helper()
	for _, host := range hosts {
		if f := c.request(host); f != nil {
			c.t.Fatal(f)
		}
		c.mustApply(consumeToken(host))
		c.mustApply(register(host, gpus))
	}
}

func gang(id string, tasks, gpus int32) scheduler.Job {
	return scheduler.Job{ID: id, Roles: []scheduler.Role{{Count: tasks, Task: scheduler.TaskRequest{CPU: 1000, Memory: gib, GPUs: gpus}}}}
}

func (c *testCluster) snapshot(jobs []scheduler.Job) scheduler.Snapshot {
	s := scheduler.Snapshot{NowMS: c.nowMS, Pending: jobs}
	for n := range c.state().Nodes() {
		v := schedulerinput.EmptyNode(n)
		v.DiskFree -= n.DiskTakenBytes
		v.Drained = n.Drain != nil || n.Unfit != ""
		if n.State != pb.NodeState_NODE_STATE_READY {
			v.Status = scheduler.NodeUnreachable
		}
		for i := range v.Devices {
			v.Devices[i].Available = n.Devices[i].Health == pb.DeviceHealth_DEVICE_HEALTH_OK
		}
		s.Nodes = append(s.Nodes, v)
	}
	return s
}

func (c *testCluster) checkDemand(want map[string]int, jobs ...scheduler.Job) {
	c.t.Helper()
	got := map[string]int{}
	for pool, work := range findDemand(c.state(), c.snapshot(jobs), scheduler.Policy{}, c.nowMS).newHosts {
		got[pool] = len(work)
	}
	if maps.DeleteFunc(got, func(_ string, n int) bool { return n == 0 }); !maps.Equal(got, want) {
		c.t.Errorf("the jobs need the new hosts %v, want %v", got, want)
	}
}

// scan applies the releases that are due after some time, and compares them.
func (c *testCluster) scan(afterMS int64, want string, jobs ...scheduler.Job) {
	c.t.Helper()
	c.nowMS += afterMS
	next := planScan(c.state(), c.snapshot(jobs), scheduler.Policy{}, c.idle, nil, c.nowMS)
	c.idle = next.idle
	c.newHosts = next.newHosts
	var got []string
	for _, p := range next.changes {
		c.mustApply(change(p))
		got = append(got, map[bool]string{true: "drain ", false: "undrain "}[p.GetDrain()]+p.Name)
		switch {
		case p.GetRelease():
			got[len(got)-1] = "release " + p.Name
		case p.GetTrialPassed():
			got[len(got)-1] = "pass " + p.Name
		case p.GetStartFailed() != "":
			got[len(got)-1] = "fail " + p.Name
		}
	}
	if text := strings.Join(got, ", "); text != want {
		c.t.Fatalf("the scan made the changes %q, want %q", text, want)
	}
}

func (c *testCluster) publish(node string) {
	version := &pb.ArtifactVersion{Artifact: "model", ManifestSha256: fakeHash, ContentName: "model", SizeBytes: 1}
	c.mustApply(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{Version: version, NodeId: node}}})
}

func TestDemandCoversWholeGangsWithFewestHosts(t *testing.T) {
	c := newCluster(t, poolSpec("big", 8, 0, 8))
	c.checkDemand(map[string]int{"big": 3}, gang("a", 3, 8))
	c.checkDemand(map[string]int{"big": 1}, gang("a", 1, 4), gang("b", 4, 1))
	c.checkDemand(nil, gang("too-wide", 9, 8))
	c.checkDemand(map[string]int{"big": 5}, gang("a", 5, 8), gang("b", 5, 8))
	elastic := gang("elastic", 6, 8)
	elastic.Roles[0].Min = 2
	c.checkDemand(map[string]int{"big": 2}, elastic)

	c.join(8, "big-a")
	if f := c.request("big-b"); f != nil {
		t.Fatal(f)
	}
	c.mustApply(register("permanent", 8))
	c.checkDemand(nil, gang("a", 3, 8))
	c.checkDemand(map[string]int{"big": 2}, gang("a", 5, 8))
}

func TestDemandPrefersSmallPoolsAndSkipsFailingPools(t *testing.T) {
	c := newCluster(t, poolSpec("a-big", 8, 0, 4), poolSpec("cpu", 0, 0, 1), poolSpec("small", 1, 0, 2), poolSpec("z-big", 8, 0, 4))
	c.checkDemand(map[string]int{"small": 2}, gang("a", 2, 1))
	c.checkDemand(map[string]int{"a-big": 4, "z-big": 1}, gang("a", 5, 8))
	c.checkDemand(map[string]int{"cpu": 1}, gang("a", 8, 0), gang("b", 8, 0))
	c.checkDemand(map[string]int{"cpu": 1, "small": 1}, gang("wide", 9, 0))

	if f := c.request("a-big-a"); f != nil {
		t.Fatal(f)
	}
	c.mustApply(change(startFailed("a-big-a", "has no quota")))
	c.checkDemand(map[string]int{"z-big": 2}, gang("a", 2, 8))
	c.nowMS += hourMS
	c.checkDemand(map[string]int{"a-big": 2}, gang("a", 2, 8))
}

func TestHostWithMissingGPUsIsReplacedAfterBackoff(t *testing.T) {
	c := newCluster(t, poolSpec("big", 8, 0, 8))
	job := gang("a", 1, 8)
	c.mustApply(register("permanent", 0))
	c.join(7, "big-a")
	if got := Problem(c.state(), c.state().Pool("big"), c.nowMS); got != "host big-a has 7 of the 8 H100-80GB GPUs in the pool's shape; next attempt in 5s" {
		t.Errorf("the pool's problem is %q, want the missing GPU", got)
	}
	c.checkDemand(nil, job)
	c.scan(0, "drain big-a", job)
	c.scan(5000, "release big-a", job)
	c.checkDemand(map[string]int{"big": 1}, job)
	c.join(8, "big-b")
	if got := Problem(c.state(), c.state().Pool("big"), c.nowMS); got != "" {
		t.Errorf("after a complete host has joined, the pool's problem is %q, want none", got)
	}
}

func TestSmallHostsDoNotRequestHostsWithoutEnd(t *testing.T) {
	spec := poolSpec("big", 8, 0, 8)
	spec.MemoryBytes = 128 * gib
	c := newCluster(t, spec)
	job := gang("a", 1, 8)
	job.Roles[0].Task.Memory = 100 * gib
	c.checkDemand(map[string]int{"big": 1}, job)
	c.join(8, "big-a")
	c.checkDemand(nil, job)
	if got := Problem(c.state(), c.state().Pool("big"), c.nowMS); got != "the hosts have 8 CPU cores and 64 GiB of memory, which is less than the pool's shape" {
		t.Errorf("the pool's problem is %q, want the size of the hosts", got)
	}
}

func TestIdleHostsAreReleasedDownToMinimum(t *testing.T) {
	c := newCluster(t, poolSpec("p", 8, 1, 4))
	c.join(8, "p-a", "p-b", "p-c", "p-d")
	c.mustApply(&pb.Command{Op: &pb.Command_DrainNode{DrainNode: &pb.DrainNode{NodeId: "p-a", Drain: &pb.Drain{Reason: "debugging"}}}})
	c.scan(0, "")
	c.scan(state.PoolIdleTimeoutMS(&pb.PoolSpec{})-1, "")
	c.scan(1, "drain p-b, drain p-c, drain p-d")
	c.scan(1, "undrain p-b, release p-c, release p-d", gang("a", 1, 8))
	if f := c.apply(register("p-c", 8)); f.GetKind() != pb.ErrorKind_ERROR_KIND_DENIED {
		t.Errorf("a released node registered with the result %v, want a denial", f)
	}
	if f := c.request("p-e"); f.GetKind() != pb.ErrorKind_ERROR_KIND_LIMIT {
		t.Errorf("a fifth host was requested with the result %v, want the limit to count the hosts that are being deleted", f)
	}
}

func TestLostHostIsReleasedBelowMinimum(t *testing.T) {
	c := newCluster(t, poolSpec("p", 8, 1, 2))
	c.join(8, "p-a")
	for _, s := range []pb.NodeState{pb.NodeState_NODE_STATE_SILENT, pb.NodeState_NODE_STATE_LOST} {
		c.mustApply(&pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: "p-a", State: s}}})
	}
	if n := countHosts(c.state(), c.state().Pool("p"), c.nowMS).usable; n != 0 {
		t.Errorf("%d hosts count toward the minimum, want 0", n)
	}
	c.scan(0, "")
	c.scan(hourMS, "drain p-a")
	c.scan(1, "release p-a")
}

func TestLastCopyKeepsOneHost(t *testing.T) {
	c := newCluster(t, poolSpec("p", 8, 0, 3))
	c.join(8, "p-a", "p-b", "p-c")
	c.publish("p-b")
	c.scan(0, "")
	c.scan(hourMS, "drain p-a, drain p-b, drain p-c")
	c.scan(1, "release p-a, release p-c")
	release := change(&pb.ChangePool{Name: "p-b", Change: &pb.ChangePool_Release{Release: true}})
	if f := c.apply(release); !strings.Contains(f.GetMessage(), "no other ready node has a copy") {
		t.Fatalf("the release of the last copy returned %v, want a rejection", f)
	}
	c.scan(hourMS, "")
	c.mustApply(register("permanent", 0))
	c.mustApply(&pb.Command{Op: &pb.Command_HoldArtifact{HoldArtifact: &pb.HoldArtifact{Artifact: "model", Version: 1, ManifestSha256: fakeHash, NodeId: "permanent"}}})
	c.scan(1, "release p-b")
}

func TestHostThatJoinsTooLateIsRejected(t *testing.T) {
	c := newCluster(t, poolSpec("p", 8, 0, 8))
	var delays []int64
	for i := range 3 {
		first, second := fmt.Sprint("p-a", i), fmt.Sprint("p-b", i)
		if f, g := c.request(first), c.request(second); f != nil || g != nil {
			t.Fatal(f, g)
		}
		c.mustApply(consumeToken(first))
		c.mustApply(change(startFailed(first, "did not join")))
		c.mustApply(change(startFailed(second, "did not join")))
		if f, g := c.apply(register(first, 8)), c.apply(consumeToken(second)); f == nil || g == nil {
			t.Errorf("hosts that are being deleted joined with the results %v and %v, want two errors", f, g)
		}
		delays = append(delays, c.state().Pool("p").Failure.RetryMs-c.nowMS)
		c.nowMS += hourMS / 2
	}
	if want := []int64{5000, 10000, 20000}; !slices.Equal(delays, want) {
		t.Errorf("the retry delays are %v, want %v", delays, want)
	}
}

func TestHostStaysUntilItsPartOfAnIncompleteStepIsCopied(t *testing.T) {
	c := newCluster(t, poolSpec("p", 8, 0, 2))
	c.join(8, "p-a", "p-b")
	role := &pb.RoleSpec{Name: "main", Count: 2, Command: []string{"train"}, Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: gib}}
	spec := &pb.JobSpec{Name: "train", Roles: []*pb.RoleSpec{role}, Checkpoint: &pb.CheckpointSpec{Ranks: pb.CheckpointRanks_CHECKPOINT_RANKS_EACH}}
	c.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: spec}}})
	tasks := []*pb.TaskPlacement{{NodeId: "p-a", Ports: []int32{c.state().Node("p-a").PortMin}}, {NodeId: "p-b"}}
	plan := &pb.ApplyPlan{Gangs: []*pb.GangPlacement{{JobId: "train-1", Epoch: 1, Tasks: tasks}}}
	c.mustApply(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: plan}})
	report := func(node string, s pb.TaskState) {
		for task := range c.state().NodeTasks(node) {
			reports := []*pb.TaskReport{{TaskId: task.Id, Epoch: 1, State: s}}
			c.mustApply(&pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: node, Reports: reports}}})
		}
	}
	storePartOn := func(node string) {
		part := &pb.Checkpoint{JobId: "train-1", Epoch: 1, Step: 1, Rank: 1, Name: "step-1", ManifestSha256: fakeHash, WorldSize: 2}
		c.mustApply(&pb.Command{Op: &pb.Command_RegisterCheckpoint{RegisterCheckpoint: &pb.RegisterCheckpoint{NodeId: node, Checkpoint: part}}})
	}
	report("p-a", pb.TaskState_TASK_STATE_RUNNING)
	report("p-b", pb.TaskState_TASK_STATE_RUNNING)
	storePartOn("p-b")
	report("p-b", pb.TaskState_TASK_STATE_SUCCEEDED)

	c.scan(0, "")
	c.scan(hourMS, "drain p-b")
	c.scan(hourMS, "")
	storePartOn("p-a")
	c.scan(1, "release p-b")
}
