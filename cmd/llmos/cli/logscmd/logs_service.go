package logscmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/server/logview"
)

// replicaLogReader prints the logs of a service's replicas, prefixing each line with the replica
// number.
type replicaLogReader struct {
	session  *clibase.Session
	req      *pb.ReadLogsRequest
	mu       sync.Mutex // guards started and firstErr
	named    bool       // the prefix includes the name of the service
	view     *logview.TextPrinter
	readers  sync.WaitGroup
	started  map[string]bool
	firstErr error
}

// printServiceLogs prints the logs of a service's replicas. With req.Follow, it also follows
// new replicas until the service ends.
func printServiceLogs(ctx context.Context, a *clibase.App, s *clibase.Session, view *pb.JobView, req *pb.ReadLogsRequest,
	asJSON bool) error {
	id := view.GetJob().GetId()
	switch {
	case asJSON:
		return clibase.InvalidInputf("-o json prints the logs of a single job, but %s is a service with replicas", id).Hint("list the replicas with llmos ps --copies, and then name one replica, as in: llmos logs -o json %s_0", id)
	case len(view.Replicas) == 0 && !showsFinishedReplicas(view) && !req.Follow:
		a.Eprintf("service %s currently has no replicas; to see the reason, run: llmos why %s\n", id, id)
		return nil
	}
	l := &replicaLogReader{session: s, req: req, view: NewLogView(a, true, req.Follow, false), started: map[string]bool{}}
	if req.Follow {
		defer l.view.StartAutoRefresh()()
	}
	reading, stop := context.WithCancel(ctx)
	defer stop()
	noteOmittedReplicas(a, view)
	first := firstFinishedReplica(view)
	l.startNewReaders(reading, view, first)
	var err error
	if req.Follow {
		err = s.WatchJob(ctx, id, func(v *pb.JobView) error {
			l.startNewReaders(reading, v, first)
			return nil
		})
		if ctx.Err() != nil {
			stop()
		}
	}
	l.readers.Wait()
	if closed := l.view.Close(); err == nil {
		err = closed
	}
	if ctx.Err() != nil {
		return clibase.ExitStatus(clibase.ExitInterrupted)
	}
	if err == nil {
		err = l.firstErr
	}
	return s.DiagnoseError(err)
}

// printRunLogs prints the logs of a job and of the replicas of the job's services.
func printRunLogs(ctx context.Context, a *clibase.App, s *clibase.Session, job *pb.JobView, req *pb.ReadLogsRequest) error {
	if job.Job.State == pb.JobState_JOB_STATE_PENDING && job.Job.Epoch == 0 {
		explainEmptyLog(ctx, a, s, job.Job, AllRanks)
	}
	l := &replicaLogReader{session: s, req: req, named: true, view: NewLogView(a, true, req.Follow, false), started: map[string]bool{}}
	if req.Follow {
		defer l.view.StartAutoRefresh()()
	}
	var services []*pb.JobView
	for _, id := range job.ServiceIds {
		service, err := s.FindJob(ctx, id)
		if err != nil {
			l.recordError(ctx, err)
			continue
		}
		noteOmittedReplicas(a, service)
		services = append(services, service)
	}
	for _, service := range services {
		first := firstFinishedReplica(service)
		l.startNewReaders(ctx, service, first)
		if !req.Follow {
			continue
		}
		l.readers.Go(func() { // a service finishes with its job
			err := s.WatchJob(ctx, service.Job.Id, func(v *pb.JobView) error {
				l.startNewReaders(ctx, v, first)
				return nil
			})
			l.recordError(ctx, err)
		})
	}
	l.startReader(ctx, job.Job.Id, "")
	l.readers.Wait()
	return cmp.Or(ctx.Err(), l.firstErr, l.view.Close())
}

// startNewReaders starts a log reader for each unfinished replica, and for each replica whose
// number is at least first.
func (l *replicaLogReader) startNewReaders(ctx context.Context, v *pb.JobView, first int32) {
	var ids []string
	for _, r := range v.GetReplicas() {
		ids = append(ids, r.JobId)
	}
	for n := first; n < v.Job.Copies; n++ {
		ids = append(ids, fmt.Sprintf("%s_%d", v.Job.Id, n))
	}
	prefix := ""
	if l.named {
		prefix = v.Job.Serving.GetOwner().GetName() + "."
	}
	for _, id := range ids {
		l.startReader(ctx, id, prefix+id[strings.LastIndexByte(id, '_')+1:]+".")
	}
}

// maxFinishedReplicasRead limits the streams for a service that has replaced many replicas.
const maxFinishedReplicasRead = 64

// showsFinishedReplicas reports whether a service's logs include its finished replicas. They do
// once the service stops, and while a job's service has no other replicas.
func showsFinishedReplicas(v *pb.JobView) bool {
	isStopped := v.Job.State != pb.JobState_JOB_STATE_RUNNING
	isOwned := v.Job.Serving.GetOwner() != nil
	return v.Job.Copies > 0 && (isStopped || isOwned && len(v.Replicas) == 0)
}

// firstFinishedReplica returns the number from which replicas are read even if they have finished.
func firstFinishedReplica(v *pb.JobView) int32 {
	if !showsFinishedReplicas(v) {
		return v.Job.Copies
	}
	return max(v.Job.Copies-maxFinishedReplicasRead, 0)
}

func noteOmittedReplicas(a *clibase.App, v *pb.JobView) {
	if showsFinishedReplicas(v) && v.Job.Copies > maxFinishedReplicasRead {
		a.Eprintf("note: showing the last %d of %d replicas; to see an earlier replica, run: llmos logs %s_0\n", maxFinishedReplicasRead, v.Job.Copies, v.Job.Id)
	}
}

// startReader prints the log of a job in the background, unless the job has a reader already.
func (l *replicaLogReader) startReader(ctx context.Context, jobID, prefix string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.started[jobID] {
		return
	}
	l.started[jobID] = true
	req := &pb.ReadLogsRequest{JobId: jobID, Rank: l.req.Rank, Follow: l.req.Follow, TailLines: l.req.TailLines, Epoch: l.req.Epoch, SinceMs: l.req.SinceMs}
	l.readers.Go(func() {
		l.recordError(ctx, l.session.ReadLogs(ctx, req, func(c *pb.LogChunk) error { return l.view.Print(prefix, c) }))
	})
}

func (l *replicaLogReader) recordError(ctx context.Context, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.firstErr == nil && ctx.Err() == nil {
		l.firstErr = err
	}
}
