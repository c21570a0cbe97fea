package api

import (
	"crypto/sha256"
	"slices"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestLogStoreIsNotReadThroughNodesLimitedToOtherQueues(t *testing.T) {
	r := newFakeCluster(t)
	sum := sha256.Sum256(nil)
	for id, queues := range map[string][]string{"n-a": {"red"}, "n-b": {"red"}, "n-c": {"red"}, "n-d": {state.DefaultQueue}, "n-e": nil} {
		token := &pb.JoinToken{Id: "t-" + id, SecretSha256: sum[:], Role: pb.MemberRole_MEMBER_ROLE_AGENT, ExpiresMs: 1 << 50, NodeQueues: queues}
		r.mustApply(&pb.Command{Op: &pb.Command_CreateToken{CreateToken: &pb.CreateToken{Token: token}}})
		r.mustApply(&pb.Command{Op: &pb.Command_ConsumeToken{ConsumeToken: &pb.ConsumeToken{Id: token.Id, SecretSha256: sum[:], Role: token.Role, MemberId: id, KeySha256: sum[:]}}})
		r.mustApply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: id, Name: id, CpuMilli: 8000, MemoryBytes: 16 << 30,
			PortMin: 20000, PortMax: 20099, KeySha256: sum[:], LogStore: true}}}})
	}
	b := r.startServer("s-000000000001")
	for queue, want := range map[string][]string{"": {"n-d", "n-e"}, "blue": {"n-e"}, "red/lab": {"n-a", "n-b", "n-c"}} {
		reader := &taskLogReader{r: &jobLogReader{b: b, queue: queue}, task: &pb.Task{NodeId: "n-removed"}}
		var got []string
		for _, n := range reader.replicaNodes() {
			got = append(got, n.Id)
		}
		if !slices.Equal(got, want) {
			t.Errorf("replicaNodes() for queue %q = %v, want %v", queue, got, want)
		}
	}
}
