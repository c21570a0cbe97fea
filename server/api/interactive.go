package api

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"google.golang.org/grpc"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/transport"
)

// taskWaitTimeout is how long exec and port forwarding wait for the local state to show the task as
// running.
const taskWaitTimeout = 3 * time.Second

// Exec runs a command in a task's environment and relays the command's input and output. The call
// is not forwarded to the leader, because an interactive session changes no replicated state.
func (s *clusterService) Exec(caller grpc.BidiStreamingServer[pb.ExecInput, pb.ExecOutput]) error {
	first, err := caller.Recv()
	if err != nil {
		return err
	}
	start := first.GetStart()
	if start == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the first message of the stream must specify a task and a command")
	}
	return proxyToTaskAgent(s, caller, first, start.JobId, start.Rank, func(ctx context.Context, agent pb.AgentServiceClient, taskID string) (grpc.BidiStreamingClient[pb.ExecInput, pb.ExecOutput], error) {
		start.TaskId = taskID
		context.AfterFunc(ctx, func() { endExecIfRevoked(ctx, agent, start) })
		return agent.Exec(ctx)
	})
}

// Forward connects the client to a port on which a task listens.
func (s *clusterService) Forward(caller grpc.BidiStreamingServer[pb.ForwardInput, pb.ForwardOutput]) error {
	first, err := caller.Recv()
	if err != nil {
		return err
	}
	start := first.GetStart()
	if start == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the first message of the stream must specify a job and a port")
	}
	return proxyToTaskAgent(s, caller, first, start.JobId, start.Rank, func(ctx context.Context, agent pb.AgentServiceClient, taskID string) (grpc.BidiStreamingClient[pb.ForwardInput, pb.ForwardOutput], error) {
		start.TaskId = taskID
		return agent.Forward(ctx)
	})
}

// SignalJob sends a signal to a job's running tasks. Like Exec, it is not forwarded to the leader.
func (s *clusterService) SignalJob(ctx context.Context, req *pb.SignalJobRequest) (*pb.SignalJobResponse, error) {
	return signalJobRanks(ctx, s.b, req)
}

// proxyToTaskAgent finds the task of a rank, opens a stream to the task's agent, and relays
// messages in both directions.
func proxyToTaskAgent[In, Out any](s *clusterService, caller grpc.BidiStreamingServer[In, Out], first *In, job string, rank int32,
	open func(ctx context.Context, agent pb.AgentServiceClient, taskID string) (grpc.BidiStreamingClient[In, Out], error)) error {
	ctx, cancel := s.cancelOnShutdown(caller.Context())
	defer cancel()
	conn, task, err := s.waitForTaskConn(ctx, job, rank)
	if err != nil {
		return err
	}
	transport.WaitUntilConnected(ctx, conn)
	agent, err := open(ctx, pb.NewAgentServiceClient(conn), task.Id)
	if err != nil {
		return fault.Crossed(err, false)
	}
	return relayBidiStream(caller, agent, first)
}

// cancelOnShutdown returns a context derived from ctx that is canceled when this server starts to
// shut down.
func (s *clusterService) cancelOnShutdown(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stopping := s.b.Stopping()
	go func() {
		select {
		case <-stopping:
			cancel(fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "server %s is stopping", s.b.ServerID()).Hint("run the command again to try another server"))
		case <-ctx.Done():
		}
	}()
	return ctx, func() { cancel(nil) }
}

// relayBidiStream relays messages in both directions until the agent's stream ends. first is the
// client's first message, which has already been received.
func relayBidiStream[In, Out any](caller grpc.BidiStreamingServer[In, Out], agent grpc.BidiStreamingClient[In, Out], first *In) error {
	if err := agent.Send(first); err != nil && !errors.Is(err, io.EOF) {
		return fault.Crossed(err, false)
	}
	go func() { // exits when the call ends, because Recv then fails
		for {
			in, err := caller.Recv()
			if err != nil {
				_ = agent.CloseSend()
				return
			}
			if agent.Send(in) != nil {
				return // agent.Recv below returns the error
			}
		}
	}()
	for {
		out, err := agent.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			if cause := context.Cause(agent.Context()); cause != nil && fault.Kind(cause) == pb.ErrorKind_ERROR_KIND_UNAVAILABLE {
				return cause
			}
			return fault.Crossed(err, false)
		}
		if err := caller.Send(out); err != nil {
			return err
		}
	}
}

// waitForTaskConn waits for the task of a rank to run. It returns a connection to the task's agent,
// and the task.
func (s *clusterService) waitForTaskConn(ctx context.Context, name string, rank int32) (*grpc.ClientConn, *pb.Task, error) {
	ctx, cancel := context.WithTimeout(ctx, taskWaitTimeout)
	defer cancel()
	for {
		changed := s.b.StateChanged()
		task, final, err := findRunningTask(ctx, s.b.LocalState(), name, rank)
		if err == nil {
			node := s.b.LocalState().Node(task.NodeId)
			conn, err := s.b.AgentConn(node)
			if err != nil {
				return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot connect to node %s: %w", node.GetName(), err)
			}
			return conn, task, nil
		}
		if final {
			return nil, nil, err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, nil, err
		}
	}
}

// findRunningTask returns the running task of a rank. On error, final reports whether waiting is
// pointless.
func findRunningTask(ctx context.Context, st *state.State, name string, rank int32) (task *pb.Task, final bool, err error) {
	job, err := auth.FindAuthorizedJob(ctx, st, name, access.ExecInTasks)
	if err != nil {
		return nil, fault.Kind(err) == pb.ErrorKind_ERROR_KIND_DENIED, err
	}
	if state.IsParentJob(job) {
		return nil, true, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s is a job array, cron job or service, and has no tasks of its own", job.Id).
			Hint("%s", runningChildHint(st, job))
	}
	worldSize := int32(0)
	for t := range st.JobTasks(job.Id, job.Epoch) {
		worldSize++
		if t.Rank == rank && t.State == pb.TaskState_TASK_STATE_RUNNING {
			return t, true, authorizeTaskAccess(ctx, st, job, t)
		}
	}
	if rank < 0 || worldSize > 0 && rank >= worldSize {
		return nil, true, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "job %s has no rank %d: its ranks are 0 to %d", job.Id, rank, max(0, worldSize-1)).At("rank", 0)
	}
	f := fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "rank %d of job %s is not running (job state: %s)", rank, job.Id,
		strings.ToLower(strings.TrimPrefix(job.State.String(), "JOB_STATE_")))
	if state.IsJobFinished(job.State) {
		return nil, true, f.Hint("to submit the job again, run: llmos run --again JOB")
	}
	return nil, false, f.Hint("to see what the job is waiting for, run: llmos why %s", job.Id)
}
