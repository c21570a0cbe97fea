package fsm

import (
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func init() {
	// The change command updates jobs. Its syntax is `change JOB,JOB priority= queue= limit=
	// deadline= after=JOB:KIND,... held=yes|no first=yes user=USER`.
	commandBuilders["change"] = func(_ *scenario, w scriptLine) *pb.Command {
		c := &pb.JobChange{First: w.set["first"] != ""}
		if _, input := w.set["priority"]; input {
			c.Priority = proto.Int32(w.int32Option("priority", 0))
		}
		if queue, input := w.set["queue"]; input {
			c.Queue = &queue
		}
		if _, input := w.set["limit"]; input {
			c.TimeLimitMs = proto.Int64(w.int64Option("limit", 0))
		}
		if _, input := w.set["deadline"]; input {
			c.DeadlineMs = proto.Int64(w.int64Option("deadline", 0))
		}
		if _, input := w.set["after"]; input {
			spec := &pb.JobSpec{}
			parseSchedulingOptions(w, spec)
			c.After = &pb.Dependencies{After: spec.After}
		}
		if held, input := w.set["held"]; input {
			c.Held = proto.Bool(held == "yes")
		}
		return &pb.Command{Op: &pb.Command_ChangeJob{ChangeJob: &pb.ChangeJob{JobId: w.arg(0), Change: c, User: w.set["user"]}}}
	}
	// The query `terms JOB...` prints the job fields that the change command can update.
	queries["terms"] = func(s *state.State, w scriptLine) string {
		var out strings.Builder
		for _, id := range w.args {
			j := s.FindJob(id)
			displayID := &pb.Job{Id: j.Id, State: j.State, SubmitIndex: j.SubmitIndex, BlockedBy: j.BlockedBy, Reason: j.Reason, Held: j.Held, FirstIndex: j.FirstIndex, ReadyMs: j.ReadyMs,
				Spec: &pb.JobSpec{Queue: j.Spec.Queue, Priority: j.Spec.Priority, TimeLimitMs: j.Spec.TimeLimitMs, DeadlineMs: j.Spec.DeadlineMs, After: j.Spec.After}}
			out.WriteString(formatRecord(displayID) + "\n")
		}
		return out.String()
	}
}
