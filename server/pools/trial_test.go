package pools

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// submit submits a job, and returns the scheduler's view of it.
func (c *testCluster) submit(tasks, gpus int32) scheduler.Job {
	role := &pb.RoleSpec{Name: "main", Count: tasks, Command: []string{"train"}, Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: gib}}
	c.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: &pb.JobSpec{Name: "train", Roles: []*pb.RoleSpec{role}}}}})
	return gang("train-1", tasks, gpus)
}

// joinAsPlanned adds the first host that the last scan wanted from the pool p. edit changes the node's report.
func (c *testCluster) joinAsPlanned(host string, edit func(*pb.Node)) {
	c.t.Helper()
	if len(c.newHosts["p"]) == 0 {
		c.t.Fatal("the pool requests no host")
	}
	if f := c.requestFor(host, c.newHosts["p"][0]); f != nil {
		c.t.Fatal(f)
	}
	c.mustApply(consumeToken(host))
	report := register(host, 8)
	edit(report.GetRegisterNode().Node)
	c.mustApply(report)
}

func (c *testCluster) checkNewHosts(want int) {
	c.t.Helper()
	if got := len(c.newHosts["p"]); got != want {
		c.t.Fatalf("the pool requests %d hosts, want %d", got, want)
	}
}

func (c *testCluster) problem() string { return Problem(c.state(), c.state().Pool("p"), c.nowMS) }

func (c *testCluster) setNodeState(id string, s pb.NodeState) {
	c.mustApply(&pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: id, State: s}}})
}

func (c *testCluster) deleted(host string) {
	c.mustApply(change(&pb.ChangePool{Name: host, Change: &pb.ChangePool_Deleted{Deleted: true}}))
}

func unchanged(*pb.Node) {}

func withoutRuntime(n *pb.Node) { n.Engine = &pb.ContainerEngine{} }

func TestHostThatCannotStartItsJobFails(t *testing.T) {
	for want, edit := range map[string]func(*pb.Node){
		"has a failed GPU: gpu-0": func(n *pb.Node) { n.Devices[0].Health = pb.DeviceHealth_DEVICE_HEALTH_FAILED },
		"has 7 of the 8":          func(n *pb.Node) { n.Devices = n.Devices[:7] },
		"was unusable: no fabric": func(n *pb.Node) { n.Unfit = "no fabric" },
		"was unusable: no network": func(n *pb.Node) {
			n.HookFailure = &pb.HookFailure{Hook: pb.Hook_HOOK_HEALTH_CHECK, Message: "no network"}
		},
		"container": withoutRuntime,
		"disk": func(n *pb.Node) {
			n.TaskDiskBytes = 10 * gib
			n.DiskTakenBytes = 9 * gib
		},
	} {
		t.Run(want, func(t *testing.T) {
			c := newCluster(t, poolSpec("p", 8, 0, 8))
			job := c.submit(1, 8)
			job.Roles[0].Task.Image = true
			job.Roles[0].Task.Disk = 2 * gib
			c.scan(0, "", job)
			c.joinAsPlanned("p-a", edit)
			c.scan(0, "", job)
			c.checkNewHosts(0)
			c.scan(trialGraceMS, "fail p-a", job)
			c.checkNewHosts(0)
			if got := c.problem(); !strings.Contains(got, want) {
				t.Errorf("the pool's problem is %q, want %q", got, want)
			}
			c.scan(1, "drain p-a", job)
			c.scan(1, "release p-a", job)
			c.checkNewHosts(0)
			c.scan(5000, "", job)
			c.checkNewHosts(1)
		})
	}
}

func TestPoolStopsRequestingHostsThatNeverFit(t *testing.T) {
	c := newCluster(t, poolSpec("p", 8, 0, 8))
	job := c.submit(1, 8)
	job.Roles[0].Task.Image = true
	for i := range 3 {
		host := fmt.Sprint("p-", i)
		c.scan(60_000, "", job)
		c.joinAsPlanned(host, withoutRuntime)
		c.scan(trialGraceMS, "fail "+host, job)
		c.scan(1, "drain "+host, job)
		c.scan(1, "release "+host, job)
	}
	c.scan(60_000, "", job)
	c.checkNewHosts(0)
}

func TestHostThatDiesAfterJoiningFails(t *testing.T) {
	c := newCluster(t, poolSpec("p", 8, 1, 8))
	c.scan(0, "")
	c.joinAsPlanned("p-a", unchanged)
	c.setNodeState("p-a", pb.NodeState_NODE_STATE_SILENT)
	c.scan(goneAfterMS-1, "")
	c.scan(1, "fail p-a")
	c.checkNewHosts(0)
	c.scan(5000, "drain p-a")
	c.joinAsPlanned("p-b", unchanged)
	c.scan(minTrialMS, "pass p-b, release p-a")
	if got := c.problem(); got != "" {
		t.Errorf("after a host has passed its trial, the pool's problem is %q, want none", got)
	}
}

func TestHostOfStoppedJobDoesNotFail(t *testing.T) {
	c := newCluster(t, poolSpec("p", 8, 0, 8))
	c.scan(0, "", c.submit(1, 8))
	c.joinAsPlanned("p-a", withoutRuntime)
	c.mustApply(&pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: "train-1"}}})
	c.scan(minTrialMS, "pass p-a")
}

func TestGangKeepsItsHostsWhilePoolWaitsToRetry(t *testing.T) {
	c := newCluster(t, poolSpec("p", 8, 0, 2))
	job := c.submit(2, 8)
	c.scan(0, "", job)
	c.joinAsPlanned("p-a", unchanged)
	if f := c.request("p-b"); f != nil {
		t.Fatal(f)
	}
	c.mustApply(change(startFailed("p-b", "has no capacity")))
	c.scan(0, "", job)
	if len(c.idle) > 0 {
		t.Errorf("the nodes %v are idle during the retry delay, want none", c.idle)
	}
	c.scan(hourMS, "", job) // p-b is not deleted yet
	c.scan(hourMS, "", job)
	c.deleted("p-b")
	c.scan(1, "", job)
	c.checkNewHosts(1)
}

func TestUnreachableHostGivesUpItsPlaceOnlyIfNeeded(t *testing.T) {
	spec := poolSpec("p", 8, 0, 4)
	spec.IdleTimeoutMs = 10 * hourMS
	c := newCluster(t, spec)
	c.mustApply(register("permanent", 0))
	c.join(8, "p-a", "p-b", "p-c", "p-d")
	c.publish("p-b")
	for _, id := range []string{"p-b", "p-c", "p-d"} {
		c.setNodeState(id, pb.NodeState_NODE_STATE_SILENT)
	}
	c.scan(hourMS, "")
	job := gang("a", 2, 8)
	c.scan(1, "drain p-c", job) // p-b has a last copy, and the place of p-d is not needed
	c.scan(1, "release p-c", job)
	c.scan(1, "", job)
	c.deleted("p-c")
	c.scan(1, "", job)
	c.checkNewHosts(1)
}

func TestDepartedHostIsReleasedAtOnce(t *testing.T) {
	c := newCluster(t, poolSpec("p", 8, 0, 4))
	c.join(8, "p-a")
	report := register("p-a", 8)
	report.GetRegisterNode().Node.Departure = &pb.Departure{DeadlineMs: c.nowMS + 1000}
	c.mustApply(report)
	c.scan(0, "")
	c.setNodeState("p-a", pb.NodeState_NODE_STATE_SILENT)
	c.scan(1, "drain p-a")
	c.scan(1, "release p-a")
}

func TestHostWithoutRecordedCommandsKeepsItsDeleteCommand(t *testing.T) {
	withCommands := func(create, remove string) *pb.PoolSpec {
		spec := poolSpec("p", 8, 0, 4)
		spec.CreateCommand = []string{create}
		spec.DeleteCommand = []string{remove}
		return spec
	}
	c := newCluster(t, withCommands("create-a", "delete-a"))
	c.join(8, "p-a")
	for _, spec := range []*pb.PoolSpec{withCommands("create-a", "delete-b"), withCommands("create-b", "delete-b")} {
		c.mustApply(change(&pb.ChangePool{Change: &pb.ChangePool_Set{Set: spec}}))
		got := state.PoolHostCommands(spec, c.state().PoolHost("p-a")).DeleteCommand
		if !slices.Equal(got, []string{"delete-a"}) {
			t.Errorf("after the change to %v, the host is deleted with %q, want delete-a", spec, got)
		}
	}
}
