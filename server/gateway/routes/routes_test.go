package routes

import (
	"fmt"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func must(t *testing.T, f *pb.Fault) {
	t.Helper()
	if f != nil {
		t.Fatal(f)
	}
}

// scene returns a state with one service that has two replicas of two tasks each. One replica is
// ready, and the other is not scheduled yet.
func scene(t *testing.T) *state.State {
	x := state.Begin(state.New(), 7, 1000)
	x.PutQueue(&pb.Queue{Name: "vision", Requests: &pb.RateLimit{RequestsPerMin: 9}})
	x.PutAccessKey(&pb.AccessKey{Id: "k"})
	must(t, x.PutNode(&pb.Node{Id: "n-a", Name: "a", Addr: "[fd00::7]:7301", State: pb.NodeState_NODE_STATE_READY, CpuMilli: 8000, MemoryBytes: 100, PortMin: 20000, PortMax: 20009}))
	spec := &pb.JobSpec{Name: "chat", Queue: "vision", Service: &pb.ServiceSpec{}, Roles: []*pb.RoleSpec{{Count: 2, Ports: []string{"metrics", "http"}}}}
	must(t, x.PutJob(&pb.Job{Id: "chat-1", Spec: spec, State: pb.JobState_JOB_STATE_RUNNING, SubmitIndex: 7, SubmittedMs: 900, Serving: &pb.ServiceStatus{}}))
	for n := range 2 {
		must(t, x.PutJob(&pb.Job{Id: fmt.Sprint("chat-1_", n), Parent: "chat-1", ArrayIndex: int32(n), Spec: spec, State: pb.JobState_JOB_STATE_PENDING, SubmitIndex: 7,
			SubmitOrdinal: uint32(n + 1), Replica: &pb.ReplicaStatus{Revision: 1, Ready: true}}))
	}
	must(t, x.PutAttempt(&pb.Attempt{JobId: "chat-1_1", Epoch: 1, State: pb.AttemptState_ATTEMPT_STATE_LIVE, WorldSize: 2}))
	for rank, ports := range [][]int32{{20000, 20001, 20002}, {20003, 20004}} {
		task := &pb.Task{Id: state.TaskID("chat-1_1", 1, int32(rank)), JobId: "chat-1_1", Epoch: 1, Rank: int32(rank), NodeId: "n-a",
			State: pb.TaskState_TASK_STATE_ASSIGNED, Desired: pb.TaskDesired_TASK_DESIRED_RUN}
		must(t, x.PutTask(task))
		must(t, x.Allocate(task, &pb.Allocation{TaskId: task.Id, JobId: task.JobId, Epoch: 1, NodeId: "n-a", CpuMilli: 1, Ports: ports, HoldsRendezvous: rank == 0}))
	}
	j := state.CopyJob(x.Job("chat-1_1"))
	j.State, j.Epoch = pb.JobState_JOB_STATE_RUNNING, 1
	must(t, x.PutJob(j))
	return x.Commit()
}

func TestRoutesPointToFirstTaskOfReplica(t *testing.T) {
	r := FromState(scene(t))
	if r.Index != 7 || len(r.Keys) != 1 || r.Queues["vision"].GetRequestsPerMin() != 9 || len(r.Routes) != 1 {
		t.Fatalf("%v", r)
	}
	s := r.Routes[0]
	if s.JobId != "chat-1" || s.Name != "chat" || s.Queue != "vision" || len(s.Models) != 1 || s.Models[0] != "chat" || s.SubmittedMs != 900 || len(s.Endpoints) != 2 {
		t.Fatalf("%v", s)
	}
	if e := s.Endpoints[0]; e.JobId != "chat-1_0" || e.Addr != "" || e.Ready {
		t.Errorf("a replica without a place: %v", e)
	}
	if e := s.Endpoints[1]; e.Addr != "[fd00::7]:20002" || e.MetricsAddr != "[fd00::7]:20001" || !e.Ready || e.Retires || e.NodeId != "n-a" || e.Revision != 1 {
		t.Errorf("a replica that answers: %v", e)
	}
}

func TestRoutesMarkReplicaThatIsBeingRetired(t *testing.T) {
	st := scene(t)
	x := state.Begin(st, 8, 2000)
	j := state.CopyJob(x.Job("chat-1_1"))
	j.Replica = state.CopyReplicaStatus(j.Replica)
	j.Replica.RetireMs, j.Replica.RetireIndex = 2000, 8
	must(t, x.PutJob(j))
	next := x.Commit()
	if r := FromState(next); !r.Routes[0].Endpoints[1].Retires || r.Index != 8 || st.SameRoutes(next) {
		t.Errorf("%v", r)
	}
}
