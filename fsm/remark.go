package fsm

import (
	"slices"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// remarkEventKinds lists the event kinds that a Remark command may record. These events are
// informational and imply no state change.
var remarkEventKinds = []string{"lease.lapsed", "lease.regained", "task.stalled", "task.slow"}

// maxRemarkBytes is the maximum length of a remark's message.
const maxRemarkBytes = 1024

// recordRemark adds the leader's observation about a task, such as a stall, to the job's events.
func (a *applier) recordRemark(c *pb.Remark) *pb.Fault {
	txn := a.txn
	task := txn.Task(c.GetTaskId())
	switch {
	case c.GetKind() == divergedEventKind && task != nil:
		return a.recordObservedDivergence(task, c.Divergence)
	case !txn.Supports(stateversion.Remarks):
		return state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "upgrade every server, then run: llmos upgrade finish", "the cluster's state version does not support task remarks yet")
	case !slices.Contains(remarkEventKinds, c.GetKind()) || len(c.GetMessage()) > maxRemarkBytes:
		return state.NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "", "invalid task remark: the kind must be one of %v, and the message at most %d bytes long", remarkEventKinds, maxRemarkBytes)
	case task == nil:
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "", "the remark refers to an unknown task")
	}
	txn.AddEvent(&pb.Event{Kind: c.Kind, JobId: task.JobId, TaskId: task.Id, NodeId: task.NodeId, Message: c.Message})
	if c.Kind == "task.stalled" {
		return a.notifyJobWarning(txn.Job(task.JobId), pb.NotifyEvent_NOTIFY_EVENT_STALLED, pb.EndKind_END_KIND_UNSPECIFIED, c.Message)
	}
	return nil
}
