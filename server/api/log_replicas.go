package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// maxLogStoreReaders is the maximum number of agents that are tried for a log in the external log
// store. Any agent that uses the store can read any log in the store.
const maxLogStoreReaders = 3

// maxLogHeirReaders is the maximum number of nodes that are tried for a log that was handed over.
const maxLogHeirReaders = 32

// heirNodes returns the ready nodes to which a drained node may have handed over the task's log.
func (t *taskLogReader) heirNodes() (nodes []*pb.Node) {
	for n := range t.r.b.LocalState().Nodes() {
		isCandidate := n.LocalData.GetInheritedLogs() && n.State == pb.NodeState_NODE_STATE_READY && n.Id != t.task.NodeId
		if isCandidate && state.NodeAllowsQueue(n, cmp.Or(t.r.queue, state.DefaultQueue)) && len(nodes) < maxLogHeirReaders {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// replicaNodes returns the ready nodes that may be able to serve a replica of the task's log. These
// are the task's assigned log replicas or, if none were assigned, a few nodes with access to the
// external log store that allow the job's queue.
func (t *taskLogReader) replicaNodes() (nodes []*pb.Node) {
	st := t.r.b.LocalState()
	ids := slices.Concat(latestTaskRecord(st, t.task).LogKeepers, t.task.LogKeepers)
	for i, id := range ids {
		if n := st.Node(id); n.GetState() == pb.NodeState_NODE_STATE_READY && !slices.Contains(ids[:i], id) {
			nodes = append(nodes, n)
		}
	}
	if len(ids) > 0 {
		return nodes
	}
	for n := range st.Nodes() {
		if len(nodes) == maxLogStoreReaders {
			break
		}
		if n.LogStore && n.State == pb.NodeState_NODE_STATE_READY && n.Id != t.task.NodeId && state.NodeAllowsQueue(n, cmp.Or(t.r.queue, state.DefaultQueue)) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// readFromReplicas reads the task's log from its replicas. Each read continues at the offset where
// the previous read ended. It reports whether any replica was found.
func (t *taskLogReader) readFromReplicas(ctx context.Context) (found bool) {
	found = t.readFromEach(ctx, t.replicaNodes())
	if t.done || ctx.Err() != nil || !isTaskEnded(latestTaskRecord(t.r.b.LocalState(), t.task)) {
		return found
	}
	return t.readFromEach(ctx, t.heirNodes()) || found
}

func (t *taskLogReader) readFromEach(ctx context.Context, nodes []*pb.Node) (found bool) {
	armed := make(chan struct{})
	close(armed)
	for _, n := range nodes {
		err := t.readFromNode(ctx, armed, n, &pb.ReadLogsRequest{JobId: t.task.JobId, Rank: t.task.Rank, TaskId: t.task.Id, Epoch: t.task.Epoch,
			Offset: t.nextOffset, TailLines: t.tail, CopyOf: t.task.NodeId, Queue: t.r.queue, Progress: t.progressOnly})
		if t.done || ctx.Err() != nil {
			return true
		}
		found = found || err == nil
	}
	return found
}

// finishShortLog ends a log whose end the task's node has lost. A replica may have the missing
// output. If no replica is complete, the client receives the node's note.
func (t *taskLogReader) finishShortLog(ctx context.Context) error {
	end := t.lostEnd
	t.lostEnd = nil
	if t.readFromReplicas(ctx); t.done {
		return nil
	}
	t.done = true
	offset := max(t.nextOffset, end.Offset)
	if err := t.emit(&pb.LogChunk{TaskId: t.task.Id, Rank: t.task.Rank, Offset: offset, TimeMs: end.TimeMs, Note: end.Note}); err != nil {
		return err
	}
	return t.emit(&pb.LogChunk{TaskId: t.task.Id, Rank: t.task.Rank, Offset: offset, TimeMs: end.TimeMs, End: true})
}

// reportIncomplete handles a task log that could not be read completely from the task's node. If a
// replica was read (copied), at most a few seconds of output are missing, so it sends a note and
// returns "". Otherwise it returns the reason, which the caller records as a gap.
func (t *taskLogReader) reportIncomplete(copied bool, err error) string {
	why := t.describeReadError(err)
	if !copied || why == "" {
		return why
	}
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND && !isTaskEnded(latestTaskRecord(t.r.b.LocalState(), t.task)) {
		return "" // the task has not started on the node yet
	}
	_ = t.emit(&pb.LogChunk{TaskId: t.task.Id, Rank: t.task.Rank, Offset: t.nextOffset,
		Note: fmt.Sprintf("the log of rank %d was read from a replica, because %s; the last few seconds of output may be missing", t.task.Rank, why)})
	return ""
}
