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

// enrollmentFixture applies commands to a cluster that has the reusable, ephemeral token t-1.
type enrollmentFixture struct {
	*scenario
	t *testing.T
}

func fakeHash(b byte) []byte { return bytes.Repeat([]byte{b}, 32) }

func newEnrollmentFixture(t *testing.T, version uint32) enrollmentFixture {
	r := enrollmentFixture{newScenario(t), t}
	r.applyAndCheckError("", &pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-1", StateVersion: version}}}})
	r.applyAndCheckError("", createAgentToken("t-1", &pb.NodePresets{Labels: map[string]string{"pool": "spot"}, Ephemeral: true}))
	return r
}

// applyAndCheckError applies c and compares the error message, which is empty for a success.
func (r enrollmentFixture) applyAndCheckError(message string, c *pb.Command) {
	r.t.Helper()
	got := r.applyCommands([]*pb.Command{c})
	if message == "" && !bytes.HasPrefix([]byte(got), []byte("ok")) || !bytes.Contains([]byte(got), []byte(message)) {
		r.t.Fatalf("applying command %v returned %q, want error message %q (empty means success)", c, got, message)
	}
	if err := state.CheckInvariants(r.fsm.State()); err != nil {
		r.t.Fatal(err)
	}
}

func createAgentToken(id string, presets *pb.NodePresets) *pb.Command {
	return &pb.Command{Op: &pb.Command_CreateToken{CreateToken: &pb.CreateToken{Token: &pb.JoinToken{Id: id, SecretSha256: fakeHash(9),
		Role: pb.MemberRole_MEMBER_ROLE_AGENT, ExpiresMs: 1000 * hourMS, Reusable: presets}}}}
}

func joinCommand(token, node string, key byte) *pb.Command {
	return &pb.Command{Op: &pb.Command_ConsumeToken{ConsumeToken: &pb.ConsumeToken{Id: token, SecretSha256: fakeHash(9),
		Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberId: node, KeySha256: fakeHash(key)}}}
}

func registerNodeCommand(node string, key byte) *pb.Command {
	return &pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: node, Name: node, CpuMilli: 4000, MemoryBytes: 1 << 40,
		PortMin: 20000, PortMax: 20100, KeySha256: fakeHash(key), Labels: map[string]string{"pool": "secure", "rack": "r7"}}}}}
}

func markUnreachable(node string) *pb.Command {
	return &pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: node, State: pb.NodeState_NODE_STATE_SILENT}}}
}

func removeNodeCommand(node string, expired bool) *pb.Command {
	return &pb.Command{Op: &pb.Command_RemoveNode{RemoveNode: &pb.RemoveNode{NodeId: node, Expired: expired}}}
}

func (r enrollmentFixture) addNode(node string, key byte) {
	r.t.Helper()
	r.applyAndCheckError("", joinCommand("t-1", node, key))
	r.applyAndCheckError("", registerNodeCommand(node, key))
}

func (r enrollmentFixture) checkPoolLabel(node, pool string) {
	r.t.Helper()
	if got := r.fsm.State().Node(node).GetLabels(); !maps.Equal(got, map[string]string{"pool": pool, "rack": "r7"}) {
		r.t.Errorf("node %s has the labels %v, want pool=%s and rack=r7", node, got, pool)
	}
}

func TestPresetLabelsOutliveTokenAndManualRemoval(t *testing.T) {
	r := newEnrollmentFixture(t, 7)
	r.addNode("n-a", 1)
	r.applyAndCheckError("", joinCommand("t-1", "n-b", 2))
	r.applyAndCheckError("", &pb.Command{Op: &pb.Command_ChangeAccess{ChangeAccess: &pb.ChangeAccess{Change: &pb.ChangeAccess_RevokeCredential{RevokeCredential: "t-1"}}}})
	r.applyAndCheckError("this cluster has no join token", joinCommand("t-1", "n-c", 3))
	r.applyAndCheckError("", registerNodeCommand("n-b", 2))
	r.checkPoolLabel("n-b", "spot")

	index := r.fsm.State().Node("n-a").ModifyIndex
	r.applyAndCheckError("", registerNodeCommand("n-a", 1))
	if r.fsm.State().Node("n-a").ModifyIndex != index {
		t.Error("registering an unchanged node changed its ModifyIndex, want no write")
	}
	r.applyAndCheckError("", markUnreachable("n-a"))
	r.applyAndCheckError("", removeNodeCommand("n-a", false))
	r.applyAndCheckError("", registerNodeCommand("n-a", 1))
	r.checkPoolLabel("n-a", "spot")

	st, restorer := r.fsm.State(), state.NewRestorer()
	for rec := range st.SnapshotRecords() {
		if err := restorer.Add(rec); err != nil {
			t.Fatal(err)
		}
	}
	if restored := restorer.Finish(st.Index(), st.TimeMS()); restored.Hash() != st.Hash() || restored.Enrollment("n-a") == nil {
		t.Error("the state restored from a snapshot has a different hash or no enrollment for n-a, want the enrollments preserved")
	}
}

func TestReusableTokenCannotTakeOverOrReadmitNode(t *testing.T) {
	r := newEnrollmentFixture(t, 7)
	r.addNode("n-a", 1)
	r.applyAndCheckError("", markUnreachable("n-a"))
	r.applyAndCheckError("node n-a is registered with a different key", joinCommand("t-1", "n-a", 2))
	r.applyAndCheckError("", joinCommand("t-1", "n-a", 1))
	r.applyAndCheckError("", &pb.Command{Op: &pb.Command_ChangeAccess{ChangeAccess: &pb.ChangeAccess{Change: &pb.ChangeAccess_ShutNode{ShutNode: "n-a"}}}})
	r.applyAndCheckError("", removeNodeCommand("n-a", false))
	r.applyAndCheckError("the access of node n-a was revoked, and a reusable token cannot restore it", joinCommand("t-1", "n-a", 2))

	r.applyAndCheckError("", createAgentToken("t-2", nil))
	r.applyAndCheckError("", joinCommand("t-2", "n-a", 2))
	r.applyAndCheckError("", registerNodeCommand("n-a", 2))
	r.checkPoolLabel("n-a", "secure")
}

func TestEphemeralNodeExpiresOnlyWhenNothingIsLost(t *testing.T) {
	const notDue = "node n-a is not due for automatic removal"
	r := newEnrollmentFixture(t, 7)
	r.addNode("n-a", 1)
	r.applyAndCheckError("", registerNodeCommand("n-b", 2)) // not ephemeral
	r.runLine("submit train cpu=1000 keep=2")
	r.runLine("plan train-1 1 n-a")
	r.timeMS += 2 * hourMS
	r.applyAndCheckError(notDue, removeNodeCommand("n-a", true)) // ready
	r.applyAndCheckError("", markUnreachable("n-a"))
	r.timeMS += hourMS
	r.applyAndCheckError(notDue, removeNodeCommand("n-a", true)) // has a live task
	r.runLine("save n-a train-1.e1.r0 3")
	r.applyAndCheckError("", &pb.Command{Op: &pb.Command_LoseTasks{LoseTasks: &pb.LoseTasks{NodeId: "n-a", TaskIds: []string{"train-1.e1.r0"}}}})
	r.applyAndCheckError(notDue, removeNodeCommand("n-a", true)) // has the last copy
	r.runLine("save n-b train-1.e1.r0 3")
	r.applyAndCheckError("", markUnreachable("n-b"))
	r.timeMS += hourMS
	r.applyAndCheckError(notDue, removeNodeCommand("n-a", true)) // the other copy is unreachable
	r.applyAndCheckError("node n-b is not due for automatic removal", removeNodeCommand("n-b", true))
	r.applyAndCheckError("", registerNodeCommand("n-b", 2))
	for retention, message := range []string{notDue, notDue, ""} {
		config := &pb.SchedulerConfig{EphemeralRetentionMs: []int64{-1, 3 * hourMS, 0}[retention]}
		r.applyAndCheckError("", &pb.Command{Op: &pb.Command_SetSchedulerConfig{SetSchedulerConfig: &pb.SetSchedulerConfig{Config: config}}})
		r.applyAndCheckError(message, removeNodeCommand("n-a", true))
	}

	r.applyAndCheckError("ephemeral node n-a was removed because it was unreachable for too long", registerNodeCommand("n-a", 1))
	r.applyAndCheckError("", joinCommand("t-1", "n-a", 3))
	r.applyAndCheckError("node n-a has joined again with a different key", registerNodeCommand("n-a", 1))
	r.applyAndCheckError("", registerNodeCommand("n-a", 3))
	r.checkPoolLabel("n-a", "spot")
}

func TestEnrollmentOfAbsentNodeIsCollected(t *testing.T) {
	r := newEnrollmentFixture(t, 7)
	r.timeMS += hourMS
	r.addNode("n-a", 1)
	r.applyAndCheckError("", joinCommand("t-1", "n-b", 2))
	joinedMS := r.fsm.State().Enrollment("n-b").AbsentSinceMs
	for _, age := range []int64{access.EnrollmentRetentionMS, access.EnrollmentRetentionMS + 1} {
		r.applyAndCheckError("", &pb.Command{Op: &pb.Command_Collect{Collect: &pb.Collect{TokensExpiredBeforeMs: joinedMS + age}}})
		if st := r.fsm.State(); st.Enrollment("n-a") == nil || (st.Enrollment("n-b") == nil) != (age > access.EnrollmentRetentionMS) {
			t.Errorf("after %d ms, the enrollments of n-a and n-b are %v and %v, want n-a kept and n-b removed only after the retention period",
				age, st.Enrollment("n-a"), st.Enrollment("n-b"))
		}
	}
}
