package api

import (
	"context"
	"time"

	"llmos/fsm/rounds"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// This file serves the rounds of a job that trains across sites. A request names no run and no site. The
// calling task determines both.

// maxRoundWait limits one wait of GetRounds. It is below the time that a client allows for one attempt.
const maxRoundWait = 4 * time.Second

// ChangeRounds applies the request of the calling task's site.
func (s *taskService) ChangeRounds(ctx context.Context, req *pb.ChangeRoundsRequest) (*pb.RoundsResponse, error) {
	caller, err := s.findSiteTask(ctx, req.GetTask())
	if err != nil {
		return nil, err
	}
	change := &pb.ChangeSite{TaskId: caller.task.Id, Change: req.Change}
	results, err := s.b.Propose(ctx, &pb.Command{Op: &pb.Command_ChangeSite{ChangeSite: change}})
	if err != nil {
		return nil, err
	}
	if err := fault.Of(results[0].GetFault()); err != nil {
		return nil, err
	}
	st := s.b.LocalState()
	resp := describeRounds(st, caller.job)
	if part := req.Change.GetAddPart(); part != nil {
		return &pb.RoundsResponse{Site: resp.Site, Part: st.ArtifactVersion(resp.Run.GetArtifact(), part.Version)}, nil
	}
	return resp, nil
}

// GetRounds returns the run of the calling task, or one of its parts.
func (s *taskService) GetRounds(ctx context.Context, req *pb.GetRoundsRequest) (*pb.RoundsResponse, error) {
	caller, err := s.findSiteTask(ctx, req.GetTask())
	if err != nil {
		return nil, err
	}
	if req.Part != 0 {
		return describeRoundPart(caller, req.Part)
	}
	ctx, cancel := context.WithTimeout(ctx, roundWaitLimit(ctx, time.Now()))
	defer cancel()
	for {
		changed := s.b.StateChanged()
		resp := describeRounds(s.b.LocalState(), caller.job)
		if !isBeforeRound(resp.Run, req.AwaitRound) {
			return resp, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return resp, nil
		case <-s.b.Stopping():
			return resp, nil
		}
	}
}

// roundWaitLimit returns how long a request may wait for a round. A third of the request's remaining time is left
// for the response, because a client treats a missed deadline as a failure of the server.
func roundWaitLimit(ctx context.Context, now time.Time) time.Duration {
	deadline, hasDeadline := ctx.Deadline()
	if !hasDeadline {
		return maxRoundWait
	}
	remaining := deadline.Sub(now)
	return min(remaining-remaining/3, maxRoundWait)
}

func (s *taskService) findSiteTask(ctx context.Context, of *pb.Attempted) (callingTask, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return callingTask{}, err
	}
	return findCallingTask(st, auth.FromContext(ctx).MemberID(), of)
}

func describeRounds(st *state.State, job *pb.Job) *pb.RoundsResponse {
	owner, site := state.SiteOf(st, job)
	return &pb.RoundsResponse{Run: st.SiteRun(owner.Id), Site: site}
}

// isBeforeRound reports whether a round has yet to open. The first round opens with the first snapshot. If no
// site stores that snapshot, the caller must do so and not wait.
func isBeforeRound(run *pb.SiteRun, number uint64) bool {
	if rounds.NewestSnapshot(run) == nil {
		return number > 0 && run.GetNextSnapshot() != nil
	}
	return run.ClosedRound+1 < number
}

func describeRoundPart(caller callingTask, number uint64) (*pb.RoundsResponse, error) {
	resp := describeRounds(caller.st, caller.job)
	run := resp.Run
	part := caller.st.ArtifactVersion(run.GetArtifact(), number)
	if part == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_OUTDATED, "the run has no part %d", number).Hint("start from the newest snapshot")
	}
	if len(part.NodeIds) > 0 {
		return &pb.RoundsResponse{Site: resp.Site, Part: part}, nil
	}
	if caller.st.CanReplaceLostPart(run, resp.Site, number) {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "a part of the rounds is lost, so the site waits for the next snapshot")
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the shared weights of %s are lost: no node has part %d of its rounds",
		run.JobId, number).Hint("submit a new job that loads the weights from a checkpoint")
}
