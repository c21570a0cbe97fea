package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

// taskLogReader reads one task's log from the task's agent and reconnects as needed. While the
// agent is unreachable, it reads from log replicas.
type taskLogReader struct {
	r          *jobLogReader
	task       *pb.Task
	nextOffset int64 // offset of the first byte not yet sent
	tail       int64
	done       bool // the last chunk was sent
	emit       func(*pb.LogChunk) error

	lostEnd *pb.LogChunk // last chunk of a log whose end the task's node has lost; not sent yet

	progressOnly bool // read only the task's progress lines

	chunkCount atomic.Uint64 // chunks received
	sending    atomic.Bool   // a send to the client is in progress, so a pause is not the agent's fault
}

// followUntilEnd reads the log until the task has ended. It returns the reason why the log is
// incomplete, or "".
func (t *taskLogReader) followUntilEnd(ctx context.Context) string {
	end := t.taskEndedChan(ctx)
	retry := backoff.New(initialAgentBackoff, maxAgentBackoff)
	tries := 0
	for {
		before, taskEnded := t.chunkCount.Load(), isClosed(end)
		err := t.readFromOwnNode(ctx, end, true)
		copied := false
		if err != nil && !t.done && ctx.Err() == nil && t.mayHaveReplicas(err) {
			copied = t.readFromReplicas(ctx)
		}
		if t.done || ctx.Err() != nil {
			return ""
		}
		if t.chunkCount.Load() != before {
			retry.Reset()
			tries = 0
		}
		if taskEnded {
			if err == nil {
				return ""
			}
			tries++
			if tries > maxAgentRetries || t.isPermanentError(err) {
				return t.reportIncomplete(copied, err)
			}
		}
		_ = ctxtime.Sleep(ctx, retry.Next())
	}
}

// readExisting reads the output written so far. It returns the reason why that output is
// incomplete, or "".
func (t *taskLogReader) readExisting(ctx context.Context, armed <-chan struct{}) string {
	err := t.readFromOwnNode(ctx, armed, false)
	if err == nil || ctx.Err() != nil {
		return ""
	}
	copied := t.mayHaveReplicas(err) && t.readFromReplicas(ctx)
	if t.done || ctx.Err() != nil || t.r.follow { // when following, followUntilEnd reports any gap
		return ""
	}
	return t.reportIncomplete(copied, err)
}

// mayHaveReplicas reports whether log replicas may exist after the task's node returned err. A task
// that has not started has no replicas.
func (t *taskLogReader) mayHaveReplicas(err error) bool {
	return fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND || latestTaskRecord(t.r.b.LocalState(), t.task).StartedMs > 0
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// taskEndedChan returns a channel that is closed when the local state shows that the task has
// ended.
func (t *taskLogReader) taskEndedChan(ctx context.Context) <-chan struct{} {
	end := make(chan struct{})
	go func() {
		for {
			st := t.r.b.LocalState()
			changed := st.WatchJob(t.task.JobId)
			if isTaskEnded(latestTaskRecord(st, t.task)) || st.Job(t.task.JobId) == nil {
				close(end)
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
	}()
	return end
}

// isPermanentError reports whether retrying the read of an ended task is pointless after err.
func (t *taskLogReader) isPermanentError(err error) bool {
	n := t.r.b.LocalState().Node(t.task.NodeId)
	return n.GetState() != pb.NodeState_NODE_STATE_READY || errors.Is(err, errAgentIdle) || fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND
}

// describeReadError returns a user-facing reason why the log cannot be read, or "" if the task
// never started.
func (t *taskLogReader) describeReadError(err error) string {
	st := t.r.b.LocalState()
	node, now := st.Node(t.task.NodeId), latestTaskRecord(st, t.task)
	switch {
	case fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND && now.StartedMs == 0:
		return ""
	case node == nil:
		return fmt.Sprintf("node %s was removed from the cluster", t.task.NodeId)
	case fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND:
		return fmt.Sprintf("node %s no longer stores the log", node.Name)
	case errors.Is(err, errAgentIdle) || fault.Kind(err) == pb.ErrorKind_ERROR_KIND_UNAVAILABLE:
		return fmt.Sprintf("node %s (%s) is unreachable", node.Name, node.Addr)
	}
	return fmt.Sprintf("node %s: %s", node.Name, fault.From(err).Fault.Message)
}

var errAgentIdle = errors.New("the agent stopped responding")

// readFromOwnNode reads one stream from the agent that runs the task. The idle timeout applies once
// armed is closed, or while the node is not ready.
func (t *taskLogReader) readFromOwnNode(ctx context.Context, armed <-chan struct{}, follow bool) error {
	node := t.r.b.LocalState().Node(t.task.NodeId)
	if node == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "node %s is not registered", t.task.NodeId)
	}
	err := t.readFromNode(ctx, armed, node, &pb.ReadLogsRequest{
		JobId: t.task.JobId, Rank: t.task.Rank, TaskId: t.task.Id, Epoch: t.task.Epoch,
		Follow: follow, Offset: t.nextOffset, TailLines: t.tail, SinceMs: t.r.since, Progress: t.progressOnly,
	})
	if err == nil && t.lostEnd != nil {
		return t.finishShortLog(ctx)
	}
	return err
}

// readFromNode reads one stream from node's agent. It returns errAgentIdle after an idle timeout.
func (t *taskLogReader) readFromNode(ctx context.Context, armed <-chan struct{}, node *pb.Node, req *pb.ReadLogsRequest) error {
	conn, err := t.r.b.AgentConn(node)
	if err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot connect to node %s: %w", node.Name, err)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go t.cancelIfAgentIdle(ctx, cancel, armed, node.Id)
	err = t.receiveChunks(ctx, conn, req)
	if errors.Is(context.Cause(ctx), errAgentIdle) {
		return errAgentIdle
	}
	return fault.Crossed(err, false)
}

func (t *taskLogReader) receiveChunks(ctx context.Context, conn *grpc.ClientConn, req *pb.ReadLogsRequest) error {
	// Wait for the connection only if there are no replicas to fall back on.
	stream, err := pb.NewAgentServiceClient(conn).ReadLogs(ctx, req, grpc.WaitForReady(len(t.replicaNodes()) == 0))
	if err != nil {
		return err
	}
	for {
		chunk, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		t.chunkCount.Add(1)
		if chunk.End && chunk.Note != "" {
			t.lostEnd = chunk
			return nil
		}
		if err := t.forwardChunk(chunk); err != nil {
			return err
		}
		if chunk.End {
			t.done = true
			return nil
		}
	}
}

// forwardChunk sets the chunk's task and rank, drops the bytes that were already sent, and emits
// the rest.
func (t *taskLogReader) forwardChunk(chunk *pb.LogChunk) error {
	if old := t.nextOffset - chunk.Offset; old > 0 && t.tail == 0 {
		old = min(old, int64(len(chunk.Data)))
		chunk.Data, chunk.Offset = chunk.Data[old:], chunk.Offset+old
	}
	if len(chunk.Data) == 0 && !chunk.End {
		return nil
	}
	chunk.TaskId, chunk.Rank = t.task.Id, t.task.Rank
	if chunk.Offset > t.nextOffset && t.tail == 0 && !t.progressOnly && (t.nextOffset > 0 || t.r.since == 0) {
		if err := t.emit(truncationNotice(chunk, t.nextOffset)); err != nil {
			return err
		}
	}
	t.nextOffset, t.tail = chunk.Offset+int64(len(chunk.Data)), 0
	t.sending.Store(true)
	defer t.sending.Store(false)
	return t.emit(chunk)
}

// cancelIfAgentIdle cancels the stream if the agent sends nothing for agentIdleTimeout. The timeout
// applies only after armed is closed, or while the node is not ready.
func (t *taskLogReader) cancelIfAgentIdle(ctx context.Context, cancel context.CancelCauseFunc, armed <-chan struct{}, node string) {
	tick := time.NewTicker(agentIdleTimeout)
	defer tick.Stop()
	last := t.chunkCount.Load()
	suspect := false
	for {
		select {
		case <-armed:
			armed, suspect = nil, true
			tick.Reset(agentIdleTimeout)
			last = t.chunkCount.Load()
		case <-tick.C:
			now := t.chunkCount.Load()
			unreachable := t.r.b.LocalState().Node(node).GetState() != pb.NodeState_NODE_STATE_READY
			if now == last && !t.sending.Load() && (suspect || unreachable) {
				cancel(errAgentIdle)
				return
			}
			last = now
		case <-ctx.Done():
			return
		}
	}
}
