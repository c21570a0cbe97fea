package cluster_test

import (
	"testing"
	"time"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server"
	"llmos/test/cluster"
	"llmos/test/harness/wait"
)

// These constants are short names for the enum values that the tests in this package use.
const (
	running   = pb.TaskState_TASK_STATE_RUNNING
	succeeded = pb.TaskState_TASK_STATE_SUCCEEDED
	stopped   = pb.TaskState_TASK_STATE_STOPPED
	lost      = pb.TaskState_TASK_STATE_LOST
	toRun     = pb.TaskDesired_TASK_DESIRED_RUN
	toStop    = pb.TaskDesired_TASK_DESIRED_STOP

	notLeader   = pb.ErrorKind_ERROR_KIND_NOT_LEADER
	unavailable = pb.ErrorKind_ERROR_KIND_UNAVAILABLE
	conflict    = pb.ErrorKind_ERROR_KIND_CONFLICT
)

// stableLeaderTiming returns timing with long election timeouts, for tests that a leader change
// would disturb. A busy machine must not trigger an election by accident.
func stableLeaderTiming() server.Timing {
	t := server.FastTiming()
	t.HeartbeatTimeout, t.ElectionTimeout, t.LeaderLease = time.Second, time.Second, time.Second
	return t
}

// newJobSpec returns the spec of a batch job with count tasks, each with the given CPUs and GPUs.
func newJobSpec(name string, count int32, cpus int64, gpus int32) *pb.JobSpec {
	return &pb.JobSpec{Name: name, Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50, Roles: []*pb.RoleSpec{{
		Name: "worker", Count: count, Command: []string{"true"},
		Resources: &pb.Resources{CpuMilli: cpus * 1000, MemoryBytes: 1 << 20, Gpus: gpus}}}}
}

func submit(t *testing.T, c *cluster.Cluster, spec *pb.JobSpec, request string) (jobID string) {
	t.Helper()
	resp, err := c.Client().SubmitJob(c.Context(), &pb.SubmitJobRequest{RequestId: request, Spec: spec})
	if err != nil {
		t.Fatalf("SubmitJob(%s) failed: %v", spec.Name, err)
	}
	return resp.JobId
}

func getJob(t *testing.T, c *cluster.Cluster, id string) *pb.JobView {
	t.Helper()
	v, err := c.Client().GetJob(c.Context(), &pb.GetJobRequest{JobId: id})
	if err != nil {
		t.Fatalf("GetJob(%s) failed: %v", id, err)
	}
	return v
}

// readState returns the state from a linearizable read on the current leader.
func readState(t *testing.T, c *cluster.Cluster) *state.State {
	t.Helper()
	var s *state.State
	wait.For(t, "a linearizable read", func() (ok bool) {
		var err error
		s, err = c.Leader().ConsistentState(c.Context())
		return err == nil
	})
	return s
}

// waitForState waits until the cluster state satisfies the condition, and returns that state.
func waitForState(t *testing.T, c *cluster.Cluster, what string, holds func(*state.State) bool) *state.State {
	t.Helper()
	var s *state.State
	wait.For(t, what, func() bool {
		s = readState(t, c)
		return holds(s)
	})
	return s
}

func followers(c *cluster.Cluster, leader *cluster.Server) (out []*cluster.Server) {
	for _, s := range c.Servers {
		if s != leader {
			out = append(out, s)
		}
	}
	return out
}

func checkErrorKind(t *testing.T, what string, err error, kinds ...pb.ErrorKind) {
	t.Helper()
	for _, k := range kinds {
		if fault.Kind(err) == k {
			return
		}
	}
	t.Errorf("%s: got the error %v of kind %v, want one of the kinds %v", what, err, fault.Kind(err), kinds)
}

// checkLedgerEmpty fails the test if any resource is still allocated.
func checkLedgerEmpty(t *testing.T, s *state.State) {
	t.Helper()
	for a := range s.Allocations() {
		t.Errorf("the ledger has the allocation %v, want none", a)
	}
	for a := range s.Accounts() {
		if a.CpuAllocated != 0 || a.MemoryAllocated != 0 || len(a.PortsAllocated) != 0 {
			t.Errorf("the ledger has the account %v, want no allocated resources", a)
		}
		for _, d := range a.Devices {
			if d.ShareAllocated != 0 || d.MemoryAllocated != 0 {
				t.Errorf("the ledger has the device %v, want no allocated share or memory", d)
			}
		}
	}
	if err := state.CheckInvariants(s); err != nil {
		t.Error(err)
	}
}
