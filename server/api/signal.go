package api

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/auth"
)

// This file makes the agent calls that signal tasks and that end the exec sessions of revoked
// users.

// agentCallTimeout is the timeout for one call to an agent.
const agentCallTimeout = 5 * time.Second

// endExecIfRevoked ends a terminal session if ctx was canceled because the user's access was
// revoked. Such a session would otherwise outlive the call.
func endExecIfRevoked(ctx context.Context, agent pb.AgentServiceClient, start *pb.ExecStart) {
	if start.Visitor == "" || fault.Kind(context.Cause(ctx)) != pb.ErrorKind_ERROR_KIND_DENIED {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), agentCallTimeout)
	defer cancel()
	stream, err := agent.Exec(ctx)
	if err != nil {
		return // the node is unreachable, so the user cannot reach it either
	}
	end := &pb.ExecStart{TaskId: start.TaskId, Visitor: start.Visitor, Return: &pb.ExecReturn{End: true}}
	if stream.Send(&pb.ExecInput{Input: &pb.ExecInput_Start{Start: end}}) == nil {
		_, _ = stream.Recv()
	}
}

// maxConcurrentSignals is the number of agent calls that signalJobRanks makes concurrently.
const maxConcurrentSignals = 32

// signalJobRanks sends a signal to all running ranks of a job, or only to req.Rank, and returns the
// result per rank. It returns an error if no rank received the signal.
func signalJobRanks(ctx context.Context, c Backend, req *pb.SignalJobRequest) (*pb.SignalJobResponse, error) {
	st := c.LocalState()
	job, err := auth.FindAuthorizedJob(ctx, st, req.JobId, access.ManageJobs)
	if err != nil {
		return nil, err
	}
	if taskconventions.ParseSignal(req.Signal) == 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "unknown signal %s", fault.Quoted(req.Signal)).Hint("use a signal name such as USR1").At("signal", 0)
	}
	resp := &pb.SignalJobResponse{JobId: job.Id}
	var all sync.WaitGroup
	slots := make(chan struct{}, maxConcurrentSignals)
	for t := range st.JobTasks(job.Id, job.Epoch) {
		if t.State != pb.TaskState_TASK_STATE_RUNNING || req.Rank != nil && t.Rank != *req.Rank {
			continue
		}
		rank := &pb.SignalledRank{Rank: t.Rank}
		resp.Ranks = append(resp.Ranks, rank)
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			var err error
			if rank.Processes, err = signalTask(ctx, c, st.Node(t.NodeId), &pb.SignalTaskRequest{TaskId: t.Id, Signal: req.Signal, Force: req.Force}); err != nil {
				rank.Problem = fault.From(err).Fault.Message
			} else if rank.Processes == 0 {
				rank.Problem = "no process of the task handles " + taskconventions.CanonicalSignalName(req.Signal)
			}
		})
	}
	all.Wait()
	slices.SortFunc(resp.Ranks, func(a, b *pb.SignalledRank) int { return int(a.Rank - b.Rank) })
	return resp, undeliveredSignalError(st, job, resp, req)
}

func signalTask(ctx context.Context, c Backend, node *pb.Node, req *pb.SignalTaskRequest) (processes int32, err error) {
	conn, err := c.AgentConn(node)
	if err != nil {
		return 0, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot connect to node %s: %w", node.GetName(), err)
	}
	ctx, cancel := context.WithTimeout(ctx, agentCallTimeout)
	defer cancel()
	resp, err := pb.NewAgentServiceClient(conn).SignalTask(ctx, req)
	return resp.GetProcesses(), fault.Crossed(err, true)
}

// undeliveredSignalError explains why no rank received the signal. It returns nil if any rank did.
func undeliveredSignalError(st *state.State, job *pb.Job, resp *pb.SignalJobResponse, req *pb.SignalJobRequest) error {
	if slices.ContainsFunc(resp.Ranks, func(r *pb.SignalledRank) bool { return r.Processes > 0 }) {
		return nil
	}
	if len(resp.Ranks) == 0 {
		which := "job " + resp.JobId
		if req.Rank != nil {
			which = fmt.Sprintf("rank %d of job %s", *req.Rank, resp.JobId)
		}
		hint := "to see the job's state, run: llmos ps " + job.Id
		if state.IsParentJob(job) {
			hint = runningChildHint(st, job)
		}
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the signal was not delivered: %s has no running task", which).Hint("%s", hint)
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the signal was not delivered to job %s: rank %d: %s", resp.JobId, resp.Ranks[0].Rank, resp.Ranks[0].Problem).
		Hint("an unhandled signal terminates the process; to send the signal anyway, add --force")
}
