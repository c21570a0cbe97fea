package serverconn

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

const running, failed = pb.TaskState_TASK_STATE_RUNNING, pb.TaskState_TASK_STATE_FAILED

func reported(id string, state pb.TaskState) *pb.TaskReport {
	return &pb.TaskReport{TaskId: id, State: state}
}

func shown(m *pb.Reports) string {
	if m == nil {
		return "none"
	}
	out := fmt.Sprint(m.GetSeq())
	for _, r := range m.GetReports() {
		out += fmt.Sprintf(" %s:%d", r.GetTaskId(), r.GetState())
	}
	return out
}

func TestOutboxKeepsReportsUntilAcknowledged(t *testing.T) {
	o := NewOutbox()
	expect := func(what, want string) {
		t.Helper()
		if got := shown(o.TakeReports()); got != want {
			t.Fatalf("%s: %s, want %s", what, got, want)
		}
	}
	expect("empty", "none")
	o.PutTaskReport(reported("b", running))
	o.PutTaskReport(reported("a", running))
	expect("both at once", "1 a:2 b:2")
	expect("sent once", "none")
	o.PutTaskReport(reported("a", failed))
	expect("newer", "2 a:4")
	if done, _ := o.Acknowledge(1); len(done) != 1 || done[0].GetTaskId() != "b" {
		t.Fatalf("acknowledged %v: an old sequence must not confirm the newer report", done)
	}
	o.ResetForNewSession()
	expect("again after a reconnect, counted from 1", "1 a:4")
	if done, _ := o.Acknowledge(1); len(done) != 1 || done[0].GetState() != failed {
		t.Fatalf("acknowledged %v", done)
	}
	o.ResetForNewSession()
	expect("nothing left", "none")
	for i := range maxReportsPerMessage + 1 {
		o.PutTaskReport(reported(fmt.Sprintf("t%05d", i), running))
	}
	if n := len(o.TakeReports().GetReports()); n != maxReportsPerMessage {
		t.Fatalf("%d reports in one message", n)
	}
	<-o.ready
	if n := len(o.TakeReports().GetReports()); n != 1 {
		t.Fatalf("%d reports in the second message", n)
	}
}

func TestOutboxLimitsUnacknowledgedMessages(t *testing.T) {
	o := NewOutbox()
	for i := range maxUnackedMessages {
		o.PutTaskReport(reported(fmt.Sprint("t", i), running))
		if o.TakeReports() == nil {
			t.Fatalf("message %d was held back", i)
		}
	}
	o.PutTaskReport(reported("late", running))
	if m := o.TakeReports(); m != nil {
		t.Fatalf("%d messages are on their way", maxUnackedMessages+1)
	}
	select {
	case <-o.ready:
	default:
	}
	o.Acknowledge(1)
	select {
	case <-o.ready:
	default:
		t.Fatal("an acknowledgement makes room and wakes nobody")
	}
	if got := shown(o.TakeReports()); got != fmt.Sprintf("%d late:2", maxUnackedMessages+1) {
		t.Fatalf("then %s", got)
	}
	// An acknowledgment of a sequence number that was never sent must not confirm later reports.
	o.Acknowledge(1 << 40)
	o.PutTaskReport(reported("later", running))
	if o.TakeReports() == nil || o.UnackedCount() != 1 {
		t.Fatal("the sequence has been upset")
	}
}

func TestOutboxReportsSameCheckpointStepOncePerAttempt(t *testing.T) {
	o := NewOutbox()
	for epoch := range uint64(2) {
		o.PutCheckpointReport(&pb.CheckpointReport{Checkpoint: &pb.Checkpoint{JobId: "train-1", Epoch: epoch + 1, Step: 100, ManifestSha256: []byte{1}}})
	}
	if got := o.TakeReports().GetCheckpoints(); len(got) != 2 {
		t.Errorf("got the reports %v, want one for each attempt", got)
	}
}

func TestOutboxKeepsFirstReasonForContentLoss(t *testing.T) {
	lost := func(digest, reason string) *pb.CheckpointReport {
		return &pb.CheckpointReport{Checkpoint: &pb.Checkpoint{JobId: "j-1", ManifestSha256: []byte(digest)}, Lost: true, Reason: reason}
	}
	first, again, otherContent := lost("a", "corrupt"), lost("a", "missing"), lost("b", "missing")
	repaired := &pb.CheckpointReport{Checkpoint: first.Checkpoint}
	for next, want := range map[*pb.CheckpointReport]*pb.CheckpointReport{again: first, otherContent: otherContent, repaired: repaired} {
		o := NewOutbox()
		o.PutCheckpointReport(first)
		o.PutCheckpointReport(next)
		if got := o.TakeReports().GetCheckpoints(); len(got) != 1 || got[0] != want {
			t.Errorf("after %v, the outbox has %v; want %v", next, got, want)
		}
	}
}
