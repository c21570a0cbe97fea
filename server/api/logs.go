package api

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/proto/util/humanize"
	"llmos/server/jobreport"
)

const (
	allRanks                = -1
	maxFollowedTasks        = 1024                   // tasks that one call follows concurrently
	agentIdleTimeout        = 5 * time.Second        // a read is canceled if expected data does not arrive in this time
	maxAgentRetries         = 3                      // retries for a task that has ended
	initialAgentBackoff     = 100 * time.Millisecond // before the first retry; doubles each time
	maxAgentBackoff         = time.Second
	followLeaderlessTimeout = 10 * time.Second       // then the stream fails, as another server may be more current
	replicationLagTimeout   = 300 * time.Millisecond // wait for a follower's state to catch up with the leader's
)

// ReadLogs streams the merged output of a job's tasks. It reads from each task's agent, or from a
// log replica if the agent is unreachable. Existing output is sent in timestamp order.
//
// With req.Follow set, new output is then sent as it arrives. The stream waits while the job is
// pending, continues with the next attempt after a restart, and ends when the job ends.
//
// Output that cannot be read is reported in the final error, after all readable output.
func (s *clusterService) ReadLogs(req *pb.ReadLogsRequest, stream grpc.ServerStreamingServer[pb.LogChunk]) error {
	b, job, err := s.waitForLogJob(stream.Context(), req)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)
	r := &jobLogReader{
		b: b, job: job.Id, rank: req.GetRank(), follow: req.GetFollow(), cancel: cancel, stream: stream,
		offset: req.GetOffset(), offsets: req.GetOffsets(), tail: req.GetTailLines(), since: req.GetSinceMs(), queue: job.GetSpec().GetQueue(),
	}
	epoch := requestedEpoch(b.LocalState(), job, req.GetEpoch())
	if epoch == 0 {
		epoch = job.Epoch
	}
	if err := r.run(ctx, epoch); err != nil {
		return err
	}
	return r.incompleteLogError()
}

// waitForLogJob looks up the requested job in the local state. A follower may lag, so a missing job
// is awaited briefly, and then the client is told to try another server. Only the leader returns
// NOT_FOUND. For an archived job, the returned Backend serves a state that contains the job.
func (s *clusterService) waitForLogJob(ctx context.Context, req *pb.ReadLogsRequest) (Backend, *pb.Job, error) {
	started := s.b.Now()
	for {
		st := s.b.LocalState()
		b, job, err := s.resolveLogRequest(ctx, st, req)
		if err == nil && st.Index() >= req.GetIndex() {
			return b, job, nil
		}
		if err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
			return nil, nil, err
		}
		leader, _, isSelf := s.b.Leader()
		if isSelf {
			if st, err = s.b.ConsistentState(ctx); err == nil {
				return s.resolveLogRequest(ctx, st, req)
			}
		}
		timeout := leaderWaitTimeout
		if leader != "" && !isSelf {
			timeout = replicationLagTimeout
		}
		if s.b.Now().Sub(started) >= timeout {
			f := fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "server %s has not caught up with the requested cluster state (the server is at index %d)", s.b.ServerID(), st.Index())
			return nil, nil, f.Hint("try another server")
		}
		if ctxtime.Sleep(ctx, leaderPollInterval) != nil {
			return nil, nil, fault.From(ctx.Err())
		}
	}
}

// archivedJobBackend is a Backend whose state contains a job loaded from the archive.
type archivedJobBackend struct {
	Backend
	st *state.State
}

func (b archivedJobBackend) LocalState() *state.State { return b.st }

// resolveLogRequest looks up the job named in req and validates req against the job.
func (s *clusterService) resolveLogRequest(ctx context.Context, now *state.State, req *pb.ReadLogsRequest) (Backend, *pb.Job, error) {
	st, job, err := s.findLiveOrArchivedJob(ctx, now, req.GetJobId(), access.ViewJobs)
	if err != nil {
		return nil, nil, err
	}
	b := s.b
	if st != now {
		b = archivedJobBackend{s.b, st}
	}
	if state.IsParentJob(job) {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s is a job array, cron job or service, and has no log of its own", job.Id).
			Hint("%s", childLogHint(st, job))
	}
	return b, job, validateLogsRequest(st, req, job)
}

// requestedEpoch returns the epoch of the attempt that a request names by its epoch or its number.
func requestedEpoch(st *state.State, job *pb.Job, n uint64) uint64 {
	if st.Attempt(job.Id, n) != nil {
		return n
	}
	return compat.AttemptEpoch(job, n)
}

// jobEpochs returns the epochs of the job's attempts, oldest first. Epochs skip ahead after a
// recovery.
func jobEpochs(st *state.State, jobID string) (epochs []uint64) {
	for a := range st.Attempts(jobID) {
		epochs = append(epochs, a.Epoch)
	}
	return epochs
}

func validateLogsRequest(st *state.State, req *pb.ReadLogsRequest, job *pb.Job) error {
	worldSize := int32(0)
	for _, role := range job.GetSpec().GetRoles() {
		worldSize += role.GetCount()
	}
	switch {
	case req.GetOffset() < 0 || req.GetTailLines() < 0 || req.GetRank() < allRanks || slices.ContainsFunc(req.GetOffsets(), func(n int64) bool { return n < 0 }):
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the offset, line count and rank must not be negative")
	case req.GetRank() == allRanks && req.GetOffset() > 0:
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "a log offset applies to a single task and requires a rank").At("offset", 0)
	case req.GetRank() >= worldSize:
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s has no rank %d", job.Id, req.GetRank()).
			Hint("use a rank from 0 to %d", worldSize-1).At("rank", 0)
	case requestedEpoch(st, job, req.GetEpoch()) > job.Epoch:
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s has no attempt %d yet", job.Id, req.GetEpoch()).At("epoch", 0)
	case req.GetFollow() && req.GetRank() == allRanks && worldSize > maxFollowedTasks:
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "cannot follow the logs of %d ranks at once; the limit is %d", worldSize, maxFollowedTasks).
			Hint("select one rank with --rank")
	}
	return nil
}

// jobLogReader holds the state of one ReadLogs call.
type jobLogReader struct {
	b       Backend
	job     string
	rank    int32
	follow  bool
	queue   string
	offset  int64   // applies only to the first attempt that is read
	offsets []int64 // per rank; overrides offset
	tail    int64   // applies only to the first attempt that is read
	since   int64   // Unix milliseconds
	cancel  context.CancelCauseFunc

	sendMu sync.Mutex // serializes sends on stream
	stream grpc.ServerStreamingServer[pb.LogChunk]

	mu   sync.Mutex
	gaps []logGap // tasks whose output is incomplete
}

// logGap records a task whose output could not be read completely.
type logGap struct {
	task   *pb.Task
	reason string
}

func (r *jobLogReader) run(ctx context.Context, epoch uint64) error {
	if !r.follow {
		for part := range slices.Chunk(r.taskReaders(epoch), maxFollowedTasks) {
			r.sendExistingLogs(ctx, part)
		}
		return context.Cause(ctx)
	}
	go r.cancelWhenLeaderless(ctx)
	for {
		if epoch > 0 {
			reads := r.taskReaders(epoch)
			if len(reads) > 1 {
				r.sendExistingLogs(ctx, reads)
			}
			r.followTasks(ctx, reads)
			if err := context.Cause(ctx); err != nil {
				return err
			}
		}
		r.offset, r.offsets, r.tail = 0, nil, 0 // read later attempts from the start
		next, err := r.waitForNextAttempt(ctx, epoch)
		if err != nil || next == 0 {
			return err
		}
		epoch = next
	}
}

// taskReaders returns a reader for each requested task of an attempt, in rank order.
func (r *jobLogReader) taskReaders(epoch uint64) (reads []*taskLogReader) {
	for t := range r.b.LocalState().JobTasks(r.job, epoch) {
		if r.rank != allRanks && r.rank != t.Rank {
			continue
		}
		read := &taskLogReader{r: r, task: t, nextOffset: r.offset, tail: r.tail, emit: r.sendChunk}
		if int(t.Rank) < len(r.offsets) {
			read.nextOffset = r.offsets[t.Rank]
		}
		if read.nextOffset > 0 {
			read.tail = 0
		}
		reads = append(reads, read)
	}
	return reads
}

// followTasks follows the logs of one attempt's tasks until each task has ended or become
// unreadable.
func (r *jobLogReader) followTasks(ctx context.Context, reads []*taskLogReader) {
	var wg sync.WaitGroup
	for _, t := range reads {
		if t.done {
			continue
		}
		wg.Go(func() {
			if why := t.followUntilEnd(ctx); why != "" {
				r.recordGap(t.task, why)
			}
		})
	}
	wg.Wait()
}

// sendChunk sends a chunk to the client. A failed send cancels the whole call.
func (r *jobLogReader) sendChunk(chunk *pb.LogChunk) error {
	r.sendMu.Lock()
	defer r.sendMu.Unlock()
	if err := r.stream.Send(chunk); err != nil {
		r.cancel(err)
		return err
	}
	return nil
}

// waitForNextAttempt waits for the attempt after epoch and returns the new epoch, or 0 if the job
// has ended.
func (r *jobLogReader) waitForNextAttempt(ctx context.Context, epoch uint64) (uint64, error) {
	reported := false
	for {
		st := r.b.LocalState()
		changed := st.WatchJob(r.job)
		job := st.Job(r.job)
		if a := st.Attempt(r.job, epoch); !reported && a.GetState() == pb.AttemptState_ATTEMPT_STATE_ENDED && job != nil && !state.IsJobFinished(job.State) {
			reported = true
			if err := r.sendChunk(&pb.LogChunk{Rank: allRanks, Note: attemptEndedNotice(job, a)}); err != nil {
				return 0, err
			}
		}
		switch {
		case job == nil:
			return 0, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the record of job %s no longer exists", r.job)
		case job.Epoch > epoch:
			for a := range st.Attempts(r.job) {
				if a.Epoch > epoch {
					return a.Epoch, nil
				}
			}
			return job.Epoch, nil
		case state.IsJobFinished(job.State):
			return 0, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		}
	}
}

// attemptEndedNotice returns the note that explains why an attempt ended, for a job that will be
// retried.
func attemptEndedNotice(job *pb.Job, a *pb.Attempt) string {
	return fmt.Sprintf("attempt %d %s (%s); the log continues with the next attempt", compat.AttemptNumber(job, a.Epoch), jobreport.DescribeAttemptEnd(a), a.Cause)
}

// cancelWhenLeaderless cancels the call when this server stops, or when no leader has been known
// for followLeaderlessTimeout. Without a leader, the local state would never show that the job has
// ended.
func (r *jobLogReader) cancelWhenLeaderless(ctx context.Context) {
	poll := time.NewTicker(leaderCheckInterval)
	defer poll.Stop()
	for leaderless := time.Duration(0); ; {
		select {
		case <-poll.C:
			if id, _, _ := r.b.Leader(); id != "" {
				leaderless = 0
			} else if leaderless += leaderCheckInterval; leaderless >= followLeaderlessTimeout {
				r.cancel(fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "server %s cannot determine whether the job is still running, because the server has no contact with a leader", r.b.ServerID()).
					Hint("to read the existing output, omit -f"))
				return
			}
		case <-r.b.Stopping():
			r.cancel(serverStoppingError())
			return
		case <-ctx.Done():
			return
		}
	}
}

func (r *jobLogReader) recordGap(task *pb.Task, why string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.gaps = append(r.gaps, logGap{task: task, reason: why})
}

// incompleteLogError returns an error that describes the recorded gaps, or nil if there are none.
// The error is NOT_FOUND instead of UNAVAILABLE, because the cluster is available and an immediate
// retry would not help.
func (r *jobLogReader) incompleteLogError() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.gaps) == 0 {
		return nil
	}
	first, more := r.gaps[0], ""
	if n := len(r.gaps) - 1; n > 0 {
		more = fmt.Sprintf(" (%s also incomplete)", humanize.AppendIsOrAre(humanize.Plural(n, "other rank")))
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the output of rank %d of attempt %d is incomplete: %s%s",
		first.task.Rank, compat.AttemptNumber(r.b.LocalState().Job(r.job), first.task.Epoch), first.reason, more).
		Hint("all other output was shown; try again when the node is back online")
}

// latestTaskRecord returns the current record of task, or task itself if the record has been
// removed from the state.
func latestTaskRecord(st *state.State, task *pb.Task) *pb.Task {
	if now := st.Task(task.Id); now != nil {
		return now
	}
	return task
}

func isTaskEnded(t *pb.Task) bool {
	return t.State != pb.TaskState_TASK_STATE_ASSIGNED && t.State != pb.TaskState_TASK_STATE_RUNNING
}
