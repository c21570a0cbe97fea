package routes

import (
	"fmt"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func mustSucceed(t *testing.T, f *pb.Fault) {
	t.Helper()
	if f != nil {
		t.Fatalf("updating the test state failed: %v", f)
	}
}

// newStateWithService returns a state with one service that has two replicas of two tasks each. One
// replica is ready, and the other is not scheduled yet.
func newStateWithService(t *testing.T) *state.State {
	x := state.Begin(state.New(), 7, 1000)
	x.PutQueue(&pb.Queue{Name: "vision", Requests: &pb.RateLimit{RequestsPerMin: 9}})
	x.PutAccessKey(&pb.AccessKey{Id: "k"})
	mustSucceed(t, x.PutNode(&pb.Node{Id: "n-a", Name: "a", Addr: "[fd00::7]:7301", State: pb.NodeState_NODE_STATE_READY, CpuMilli: 8000, MemoryBytes: 100, PortMin: 20000, PortMax: 20009}))
	spec := &pb.JobSpec{Name: "chat", Queue: "vision", Service: &pb.ServiceSpec{}, Roles: []*pb.RoleSpec{{Count: 2, Ports: []string{"metrics", "http"}}}}
	mustSucceed(t, x.PutJob(&pb.Job{Id: "chat-1", Spec: spec, State: pb.JobState_JOB_STATE_RUNNING, SubmitIndex: 7, SubmittedMs: 900, Serving: &pb.ServiceStatus{}}))
	for n := range 2 {
		mustSucceed(t, x.PutJob(&pb.Job{Id: fmt.Sprint("chat-1_", n), Parent: "chat-1", ArrayIndex: int32(n), Spec: spec, State: pb.JobState_JOB_STATE_PENDING, SubmitIndex: 7,
			SubmitOrdinal: uint32(n + 1), Replica: &pb.ReplicaStatus{Revision: 1, Ready: true}}))
	}
	mustSucceed(t, x.PutAttempt(&pb.Attempt{JobId: "chat-1_1", Epoch: 1, State: pb.AttemptState_ATTEMPT_STATE_LIVE, WorldSize: 2}))
	for rank, ports := range [][]int32{{20000, 20001, 20002}, {20003, 20004}} {
		task := &pb.Task{Id: state.TaskID("chat-1_1", 1, int32(rank)), JobId: "chat-1_1", Epoch: 1, Rank: int32(rank), NodeId: "n-a",
			State: pb.TaskState_TASK_STATE_ASSIGNED, Desired: pb.TaskDesired_TASK_DESIRED_RUN}
		mustSucceed(t, x.PutTask(task))
		mustSucceed(t, x.Allocate(task, &pb.Allocation{TaskId: task.Id, JobId: task.JobId, Epoch: 1, NodeId: "n-a", CpuMilli: 1, Ports: ports, HoldsRendezvous: rank == 0}))
	}
	j := state.CopyJob(x.Job("chat-1_1"))
	j.State, j.Epoch = pb.JobState_JOB_STATE_RUNNING, 1
	mustSucceed(t, x.PutJob(j))
	return x.Commit()
}

func TestRoutesPointToFirstTaskOfReplica(t *testing.T) {
	r := FromState(newStateWithService(t), nil)
	if r.Index != 7 || len(r.Keys) != 1 || r.Queues["vision"].GetRequestsPerMin() != 9 || len(r.Routes) != 1 {
		t.Fatalf("FromState() = %v, want index 7, 1 key, 1 route and a limit of 9 requests per minute for queue vision", r)
	}
	s := r.Routes[0]
	if s.JobId != "chat-1" || s.Name != "chat" || s.Queue != "vision" || len(s.Models) != 1 || s.Models[0] != "chat" || s.SubmittedMs != 900 || len(s.Endpoints) != 2 {
		t.Fatalf("route = %v, want service chat-1 in queue vision, submitted at 900, with model chat and 2 endpoints", s)
	}
	if e := s.Endpoints[0]; e.JobId != "chat-1_0" || e.Addr != "" || e.Ready {
		t.Errorf("endpoint of the unscheduled replica = %v, want job chat-1_0, not ready and without an address", e)
	}
	if e := s.Endpoints[1]; e.Addr != "[fd00::7]:20002" || e.MetricsAddr != "[fd00::7]:20001" || !e.Ready || e.Retires || e.NodeId != "n-a" || e.Revision != 1 {
		t.Errorf("endpoint of the ready replica = %v, want revision 1 ready on n-a with port 20002 and metrics port 20001", e)
	}
}

func TestRoutesMarkReplicaThatIsBeingRetired(t *testing.T) {
	st := newStateWithService(t)
	x := state.Begin(st, 8, 2000)
	j := state.CopyJob(x.Job("chat-1_1"))
	j.Replica = state.CopyReplicaStatus(j.Replica)
	j.Replica.RetireMs, j.Replica.RetireIndex = 2000, 8
	mustSucceed(t, x.PutJob(j))
	next := x.Commit()
	if r := FromState(next, nil); !r.Routes[0].Endpoints[1].Retires || r.Index != 8 || st.SameRoutes(next) {
		t.Errorf("FromState() = %v, want changed routes at index 8 with the second endpoint retiring", r)
	}
}
