package serverconn

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

const taskRunning, taskFailed = pb.TaskState_TASK_STATE_RUNNING, pb.TaskState_TASK_STATE_FAILED

func newTaskReport(id string, state pb.TaskState) *pb.TaskReport {
	return &pb.TaskReport{TaskId: id, State: state}
}

func formatReports(m *pb.Reports) string {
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
	checkNextMessage := func(what, want string) {
		t.Helper()
		if got := formatReports(o.TakeReports()); got != want {
			t.Fatalf("%s: TakeReports() = %q, want %q", what, got, want)
		}
	}
	checkNextMessage("empty", "none")
	o.PutTaskReport(newTaskReport("b", taskRunning))
	o.PutTaskReport(newTaskReport("a", taskRunning))
	checkNextMessage("both at once", "1 a:2 b:2")
	checkNextMessage("sent once", "none")
	o.PutTaskReport(newTaskReport("a", taskFailed))
	checkNextMessage("newer", "2 a:4")
	if done, _ := o.Acknowledge(1); len(done) != 1 || done[0].GetTaskId() != "b" {
		t.Fatalf("Acknowledge(1) = %v, want only task b, because the other task has a newer report", done)
	}
	o.ResetForNewSession()
	checkNextMessage("again after a reconnect, counted from 1", "1 a:4")
	if done, _ := o.Acknowledge(1); len(done) != 1 || done[0].GetState() != taskFailed {
		t.Fatalf("Acknowledge(1) = %v, want only the report of the failed task", done)
	}
	o.ResetForNewSession()
	checkNextMessage("nothing left", "none")
	for i := range maxReportsPerMessage + 1 {
		o.PutTaskReport(newTaskReport(fmt.Sprintf("t%05d", i), taskRunning))
	}
	if n := len(o.TakeReports().GetReports()); n != maxReportsPerMessage {
		t.Fatalf("the first message has %d reports, want %d", n, maxReportsPerMessage)
	}
	<-o.ready
	if n := len(o.TakeReports().GetReports()); n != 1 {
		t.Fatalf("the second message has %d reports, want 1", n)
	}
}

func TestOutboxLimitsUnacknowledgedMessages(t *testing.T) {
	o := NewOutbox()
	for i := range maxUnackedMessages {
		o.PutTaskReport(newTaskReport(fmt.Sprint("t", i), taskRunning))
		if o.TakeReports() == nil {
			t.Fatalf("TakeReports() = nil for message %d, want a message below the limit of unacknowledged messages", i)
		}
	}
	o.PutTaskReport(newTaskReport("late", taskRunning))
	if m := o.TakeReports(); m != nil {
		t.Fatalf("TakeReports() returned message %d, want nil at the limit of unacknowledged messages", maxUnackedMessages+1)
	}
	select {
	case <-o.ready:
	default:
	}
	o.Acknowledge(1)
	select {
	case <-o.ready:
	default:
		t.Fatal("the outbox did not signal ready after an acknowledgment, want a signal")
	}
	if got := formatReports(o.TakeReports()); got != fmt.Sprintf("%d late:2", maxUnackedMessages+1) {
		t.Fatalf("TakeReports() after an acknowledgment = %q, want the delayed report with sequence number %d", got, maxUnackedMessages+1)
	}
	// An acknowledgment of a sequence number that was never sent must not confirm later reports.
	o.Acknowledge(1 << 40)
	o.PutTaskReport(newTaskReport("later", taskRunning))
	if o.TakeReports() == nil || o.UnackedCount() != 1 {
		t.Fatalf("the outbox has %d unacknowledged messages after a new report, want that report sent as the only one", o.UnackedCount())
	}
}

func TestOutboxReportsSameCheckpointStepOncePerAttempt(t *testing.T) {
	o := NewOutbox()
	for epoch := range uint64(2) {
		o.PutCheckpointReport(&pb.CheckpointReport{Checkpoint: &pb.Checkpoint{JobId: "train-1", Epoch: epoch + 1, Step: 100, ManifestSha256: []byte{1}}})
	}
	if got := o.TakeReports().GetCheckpoints(); len(got) != 2 {
		t.Errorf("TakeReports() returned the checkpoints %v, want one for each of 2 attempts", got)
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
