package fsm

import (
	"bytes"
	"maps"
	"testing"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

const hourMS = 60 * 60 * 1000

// enrollmentRig applies commands to a cluster that has the reusable, ephemeral token t-1.
type enrollmentRig struct {
	*talk
	t *testing.T
}

func hashOf(b byte) []byte { return bytes.Repeat([]byte{b}, 32) }

func newEnrollmentRig(t *testing.T, version uint32) enrollmentRig {
	r := enrollmentRig{newTalk(t), t}
	r.want("", &pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-1", StateVersion: version}}}})
	r.want("", createAgentToken("t-1", &pb.NodePresets{Labels: map[string]string{"pool": "spot"}, Ephemeral: true}))
	return r
}

// want applies c and compares the error message, which is empty for a success.
func (r enrollmentRig) want(message string, c *pb.Command) {
	r.t.Helper()
	got := r.apply([]*pb.Command{c})
	if message == "" && !bytes.HasPrefix([]byte(got), []byte("ok")) || !bytes.Contains([]byte(got), []byte(message)) {
		r.t.Fatalf("%v: got %q, want %q", c, got, message)
	}
	if err := state.CheckInvariants(r.fsm.State()); err != nil {
		r.t.Fatal(err)
	}
}

func createAgentToken(id string, presets *pb.NodePresets) *pb.Command {
	return &pb.Command{Op: &pb.Command_CreateToken{CreateToken: &pb.CreateToken{Token: &pb.JoinToken{Id: id, SecretSha256: hashOf(9),
		Role: pb.MemberRole_MEMBER_ROLE_AGENT, ExpiresMs: 1000 * hourMS, Reusable: presets}}}}
}

func joinWith(token, node string, key byte) *pb.Command {
	return &pb.Command{Op: &pb.Command_ConsumeToken{ConsumeToken: &pb.ConsumeToken{Id: token, SecretSha256: hashOf(9),
		Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberId: node, KeySha256: hashOf(key)}}}
}

func registerWith(node string, key byte) *pb.Command {
	return &pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: node, Name: node, CpuMilli: 4000, MemoryBytes: 1 << 40,
		PortMin: 20000, PortMax: 20100, KeySha256: hashOf(key), Labels: map[string]string{"pool": "secure", "rack": "r7"}}}}}
}

func markUnreachable(node string) *pb.Command {
	return &pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: node, State: pb.NodeState_NODE_STATE_SILENT}}}
}

func removalOf(node string, expired bool) *pb.Command {
	return &pb.Command{Op: &pb.Command_RemoveNode{RemoveNode: &pb.RemoveNode{NodeId: node, Expired: expired}}}
}

func (r enrollmentRig) addNode(node string, key byte) {
	r.t.Helper()
	r.want("", joinWith("t-1", node, key))
	r.want("", registerWith(node, key))
}

func (r enrollmentRig) wantPool(node, pool string) {
	r.t.Helper()
	if got := r.fsm.State().Node(node).GetLabels(); !maps.Equal(got, map[string]string{"pool": pool, "rack": "r7"}) {
		r.t.Errorf("node %s has the labels %v, want pool %s", node, got, pool)
	}
}

func TestPresetLabelsOutliveTokenAndManualRemoval(t *testing.T) {
	r := newEnrollmentRig(t, 7)
	r.addNode("n-a", 1)
	r.want("", joinWith("t-1", "n-b", 2))
	r.want("", &pb.Command{Op: &pb.Command_ChangeAccess{ChangeAccess: &pb.ChangeAccess{Change: &pb.ChangeAccess_RevokeCredential{RevokeCredential: "t-1"}}}})
	r.want("this cluster has no join token", joinWith("t-1", "n-c", 3))
	r.want("", registerWith("n-b", 2))
	r.wantPool("n-b", "spot")

	index := r.fsm.State().Node("n-a").ModifyIndex
	r.want("", registerWith("n-a", 1))
	if r.fsm.State().Node("n-a").ModifyIndex != index {
		t.Error("an unchanged report rewrote the node")
	}
	r.want("", markUnreachable("n-a"))
	r.want("", removalOf("n-a", false))
	r.want("", registerWith("n-a", 1))
	r.wantPool("n-a", "spot")

	st, restorer := r.fsm.State(), state.NewRestorer()
	for rec := range st.SnapshotRecords() {
		if err := restorer.Add(rec); err != nil {
			t.Fatal(err)
		}
	}
	if restored := restorer.Finish(st.Index(), st.TimeMS()); restored.Hash() != st.Hash() || restored.Enrollment("n-a") == nil {
		t.Error("the snapshot does not preserve the enrollments")
	}
}

func TestReusableTokenCannotTakeOverOrReadmitNode(t *testing.T) {
	r := newEnrollmentRig(t, 7)
	r.addNode("n-a", 1)
	r.want("", markUnreachable("n-a"))
	r.want("node n-a is registered with a different key", joinWith("t-1", "n-a", 2))
	r.want("", joinWith("t-1", "n-a", 1))
	r.want("", &pb.Command{Op: &pb.Command_ChangeAccess{ChangeAccess: &pb.ChangeAccess{Change: &pb.ChangeAccess_ShutNode{ShutNode: "n-a"}}}})
	r.want("", removalOf("n-a", false))
	r.want("the access of node n-a was revoked, and a reusable token cannot restore it", joinWith("t-1", "n-a", 2))

	r.want("", createAgentToken("t-2", nil))
	r.want("", joinWith("t-2", "n-a", 2))
	r.want("", registerWith("n-a", 2))
	r.wantPool("n-a", "secure")
}

func TestEphemeralNodeExpiresOnlyWhenNothingIsLost(t *testing.T) {
	const notDue = "node n-a is not due for automatic removal"
	r := newEnrollmentRig(t, 7)
	r.addNode("n-a", 1)
	r.want("", registerWith("n-b", 2)) // not ephemeral
	r.line("submit train cpu=1000 keep=2")
	r.line("plan train-1 1 n-a")
	r.timeMS += 2 * hourMS
	r.want(notDue, removalOf("n-a", true)) // ready
	r.want("", markUnreachable("n-a"))
	r.timeMS += hourMS
	r.want(notDue, removalOf("n-a", true)) // has a live task
	r.line("save n-a train-1.e1.r0 3")
	r.want("", &pb.Command{Op: &pb.Command_LoseTasks{LoseTasks: &pb.LoseTasks{NodeId: "n-a", TaskIds: []string{"train-1.e1.r0"}}}})
	r.want(notDue, removalOf("n-a", true)) // has the last copy
	r.line("save n-b train-1.e1.r0 3")
	r.want("", markUnreachable("n-b"))
	r.timeMS += hourMS
	r.want(notDue, removalOf("n-a", true)) // the other copy is unreachable
	r.want("node n-b is not due for automatic removal", removalOf("n-b", true))
	r.want("", registerWith("n-b", 2))
	for retention, message := range []string{notDue, notDue, ""} {
		config := &pb.SchedulerConfig{EphemeralRetentionMs: []int64{-1, 3 * hourMS, 0}[retention]}
		r.want("", &pb.Command{Op: &pb.Command_SetSchedulerConfig{SetSchedulerConfig: &pb.SetSchedulerConfig{Config: config}}})
		r.want(message, removalOf("n-a", true))
	}

	r.want("ephemeral node n-a was removed because it was unreachable for too long", registerWith("n-a", 1))
	r.want("", joinWith("t-1", "n-a", 3))
	r.want("node n-a has joined again with a different key", registerWith("n-a", 1))
	r.want("", registerWith("n-a", 3))
	r.wantPool("n-a", "spot")
}

func TestEnrollmentOfAbsentNodeIsCollected(t *testing.T) {
	r := newEnrollmentRig(t, 7)
	r.timeMS += hourMS
	r.addNode("n-a", 1)
	r.want("", joinWith("t-1", "n-b", 2))
	joinedMS := r.fsm.State().Enrollment("n-b").AbsentSinceMs
	for _, age := range []int64{access.EnrollmentRetentionMS, access.EnrollmentRetentionMS + 1} {
		r.want("", &pb.Command{Op: &pb.Command_Collect{Collect: &pb.Collect{TokensExpiredBeforeMs: joinedMS + age}}})
		if st := r.fsm.State(); st.Enrollment("n-a") == nil || (st.Enrollment("n-b") == nil) != (age > access.EnrollmentRetentionMS) {
			t.Errorf("after %d ms, the enrollments are %v and %v", age, st.Enrollment("n-a"), st.Enrollment("n-b"))
		}
	}
}

func TestStateVersion6IgnoresReusableTokens(t *testing.T) {
	r := newEnrollmentRig(t, 6)
	r.addNode("n-a", 1)
	r.wantPool("n-a", "secure")
	r.want("was already used by n-a", joinWith("t-1", "n-b", 2))
}
