package state

import (
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// TestRouteComparisonIgnoresChangesUnrelatedToRouting checks that SameRoutes distinguishes the
// changes that affect gateway routing from all other changes.
func TestRouteComparisonIgnoresChangesUnrelatedToRouting(t *testing.T) {
	x := Begin(newSampleState(t), 2, 2000)
	spec := &pb.JobSpec{Name: "chat", Service: &pb.ServiceSpec{ReplicasMax: 2}}
	mustSucceed(t, x.PutJob(&pb.Job{Id: "chat-1", Spec: spec, State: pb.JobState_JOB_STATE_RUNNING, SubmitIndex: 2, Copies: 1, CopiesUnfinished: 1,
		Serving: &pb.ServiceStatus{Revision: 1, Rollout: pb.RolloutState_ROLLOUT_STATE_DONE}}))
	mustSucceed(t, x.PutJob(&pb.Job{Id: "chat-1_0", Parent: "chat-1", Spec: spec, State: pb.JobState_JOB_STATE_PENDING, SubmitIndex: 2, SubmitOrdinal: 1,
		Replica: &pb.ReplicaStatus{Revision: 1}}))
	s := x.Commit()
	for _, c := range []struct {
		what   string
		same   bool
		change func(*Txn)
	}{
		{"another job", true, func(x *Txn) {
			j := CopyJob(x.Job("wait-1"))
			j.Reason = "other"
			mustSucceed(t, x.PutJob(j))
		}},
		{"a node that has become silent", true, func(x *Txn) {
			n := CopyNode(x.Node("n-a"))
			n.State = pb.NodeState_NODE_STATE_SILENT
			mustSucceed(t, x.PutNode(n))
		}},
		{"a node that has moved", false, func(x *Txn) {
			n := CopyNode(x.Node("n-a"))
			n.Addr = "elsewhere:1"
			mustSucceed(t, x.PutNode(n))
		}},
		{"a replica that retires", false, func(x *Txn) {
			j := CopyJob(x.Job("chat-1_0"))
			j.Replica = &pb.ReplicaStatus{Revision: 1, RetireMs: 2000, RetireIndex: 3}
			mustSucceed(t, x.PutJob(j))
		}},
		{"a service with other models", false, func(x *Txn) {
			j := CopyJob(x.Job("chat-1"))
			j.Spec = proto.CloneOf(spec)
			j.Spec.Service.Models = []string{"llama"}
			mustSucceed(t, x.PutJob(j))
		}},
		{"a key", false, func(x *Txn) { x.PutAccessKey(&pb.AccessKey{Id: "k", SecretSha256: []byte("x")}) }},
		{"a queue", false, func(x *Txn) { x.PutQueue(&pb.Queue{Name: "q", Weight: 1, Requests: &pb.RateLimit{RequestsPerMin: 1}}) }},
	} {
		x := Begin(s, 3, 3000)
		c.change(x)
		if got := x.Commit().SameRoutes(s); got != c.same {
			t.Errorf("%s: SameRoutes() = %t, want %t", c.what, got, c.same)
		}
	}
}
