package api

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/server/auth"
)

const (
	telemetryPollInterval = 100 * time.Millisecond // between progress checks of a running job
	leaderCheckInterval   = time.Second            // between checks of leadership and of a job's pending reason
	viewDelayPerTask      = 100 * time.Microsecond // delay between views, so large jobs are sent less often
	maxViewDelay          = time.Second
)

// WatchJob streams the job's view, once at first and again after each change, until the job
// finishes. Views are not queued: a slow client skips to the latest view.
func (s *clusterService) WatchJob(req *pb.WatchJobRequest, stream grpc.ServerStreamingServer[pb.JobView]) error {
	ctx := stream.Context()
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return err
	}
	st, job, err := s.findLiveOrArchivedJob(ctx, st, req.GetJobId(), access.ViewJobs)
	if err != nil {
		return err
	}
	w := &jobWatcher{s: s, id: job.Id, send: stream.Send, sentIndex: req.GetAfterIndex()}
	return w.run(ctx, st)
}

// WatchChanges streams notifications of the changes visible to the caller. Any server can serve the
// stream.
func (s *clusterService) WatchChanges(req *pb.WatchChangesRequest, stream grpc.ServerStreamingServer[pb.Changes]) error {
	return streamChanges(stream.Context(), s.b, req.GetAfterIndex(), stream.Send)
}

// jobWatcher holds the state of one WatchJob call.
type jobWatcher struct {
	s         *clusterService
	id        string
	send      func(*pb.JobView) error
	sentIndex uint64      // index of the latest view that the client has
	last      *pb.JobView // the last view built; nil before the first
}

func (w *jobWatcher) run(ctx context.Context, st *state.State) error {
	poll := time.NewTicker(telemetryPollInterval)
	defer poll.Stop()
	lead := time.NewTicker(leaderCheckInterval)
	defer lead.Stop()
	for {
		// Take the channel from the state being read, so that no change is missed.
		changed := st.WatchJob(w.id)
		done, err := w.sendViewIfChanged(ctx, st)
		if done || err != nil {
			return err
		}
		if err := w.waitForChange(ctx, changed, poll.C, lead.C); err != nil {
			return err
		}
		st = w.s.b.LocalState()
	}
}

// waitForChange returns when the job's view may have changed.
func (w *jobWatcher) waitForChange(ctx context.Context, changed <-chan struct{}, poll, lead <-chan time.Time) error {
	for {
		select {
		case <-changed:
			return nil
		case <-poll:
			if !w.isJobPending() && w.telemetryChanged() {
				return nil
			}
		case <-lead:
			if err := checkStillLeader(w.s.b); err != nil {
				return err
			}
			if w.isJobPending() && w.telemetryChanged() {
				return nil
			}
		case <-w.s.b.Stopping():
			return serverStoppingError()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// isJobPending reports whether the job was pending in the last view. A pending job is polled less
// often, because the controller has to compute the pending reason for each watcher.
func (w *jobWatcher) isJobPending() bool { return w.last.Job.State == pb.JobState_JOB_STATE_PENDING }

// telemetryChanged reports whether the data outside the job's record has changed since the last
// view.
func (w *jobWatcher) telemetryChanged() bool {
	fresh := &pb.JobView{Job: w.last.Job, Attempt: w.last.Attempt}
	w.s.addTelemetry(fresh)
	if state.IsService(fresh.Job) { // replicas are separate jobs, which WatchJob does not cover
		fresh.Replicas = w.s.replicaViews(w.s.b.LocalState(), fresh.Job)
	}
	return !sameTelemetry(fresh, w.last)
}

// sendViewIfChanged sends the job's view if the view has changed. done reports whether the stream
// should end.
func (w *jobWatcher) sendViewIfChanged(ctx context.Context, st *state.State) (done bool, err error) {
	st, job, err := w.s.findLiveOrArchivedJob(ctx, st, w.id, access.ViewJobs)
	if err != nil {
		return true, err
	}
	v := auth.RedactJobEnv(ctx, w.s.buildJobView(st, job))
	if w.hasChanged(v) {
		if err := w.send(v); err != nil {
			return true, err
		}
		w.sentIndex = v.Index
		if !state.IsJobFinished(job.State) {
			_ = ctxtime.Sleep(ctx, min(maxViewDelay, viewDelayPerTask*time.Duration(len(v.Tasks))))
		}
	}
	w.last = v
	return state.IsJobFinished(job.State), nil
}

func (w *jobWatcher) hasChanged(v *pb.JobView) bool {
	if lastModifyIndex(v) > w.sentIndex {
		return true
	}
	if w.last == nil { // first view: telemetry has no index, so assume that it is new
		return len(v.Progress) > 0 || v.WaitingReason != "" || state.IsService(v.Job)
	}
	return !sameTelemetry(v, w.last)
}

func sameTelemetry(a, b *pb.JobView) bool {
	return a.WaitingReason == b.WaitingReason && slices.EqualFunc(a.Progress, b.Progress, protoEqual) && slices.EqualFunc(a.Replicas, b.Replicas, protoEqual) &&
		proto.Equal(a.Service, b.Service) && a.Problem.GetKind() == b.Problem.GetKind()
}

func protoEqual[M proto.Message](a, b M) bool { return proto.Equal(a, b) }

// lastModifyIndex returns the Raft index of the latest change to the job, its tasks or its events.
func lastModifyIndex(v *pb.JobView) uint64 {
	newest := v.Job.ModifyIndex
	for _, t := range v.Tasks {
		newest = max(newest, t.ModifyIndex)
	}
	if n := len(v.Events); n > 0 {
		newest = max(newest, v.Events[n-1].Index)
	}
	return newest
}

// checkStillLeader returns NOT_LEADER if this server has lost leadership. A stream that started on
// the leader must then end, because the local state may have stopped advancing.
func checkStillLeader(b Backend) error {
	_, addr, isSelf := b.Leader()
	if isSelf {
		return nil
	}
	return notLeaderError(b.ServerID(), addr)
}
