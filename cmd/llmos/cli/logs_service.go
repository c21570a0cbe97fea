package cli

import (
	"context"
	"strings"
	"sync"

	pb "llmos/proto/llmos/v1"
	"llmos/server/logview"
)

// replicaLogReader prints the logs of a service's replicas, prefixing each line with the replica
// number.
type replicaLogReader struct {
	session  *session
	req      *pb.ReadLogsRequest
	mu       sync.Mutex // guards firstErr
	view     *logview.TextPrinter
	readers  sync.WaitGroup
	started  map[string]bool
	firstErr error
}

// printServiceLogs prints the logs of a service's current replicas. With req.Follow, it also
// follows new replicas until the service ends.
func (a *app) printServiceLogs(ctx context.Context, s *session, view *pb.JobView, req *pb.ReadLogsRequest, asJSON bool) error {
	id := view.GetJob().GetId()
	switch {
	case asJSON:
		return invalidInputf("-o json prints the logs of a single job, but %s is a service with replicas", id).Hint("list the replicas with llmos ps --copies, and then name one replica, as in: llmos logs -o json %s_0", id)
	case len(view.Replicas) == 0 && !req.Follow:
		a.eprintf("service %s currently has no replicas; to see the reason, run: llmos why %s\n", id, id)
		return nil
	}
	l := &replicaLogReader{session: s, req: req, view: a.newLogView(true, req.Follow, false), started: map[string]bool{}}
	if req.Follow {
		defer l.view.StartAutoRefresh()()
	}
	reading, stop := context.WithCancel(ctx)
	defer stop()
	l.startNewReaders(reading, view)
	var err error
	if req.Follow {
		err = s.WatchJob(ctx, id, func(v *pb.JobView) error { l.startNewReaders(reading, v); return nil })
		if ctx.Err() != nil {
			stop()
		}
	}
	l.readers.Wait()
	if closed := l.view.Close(); err == nil {
		err = closed
	}
	if ctx.Err() != nil {
		return exitStatus(exitInterrupted)
	}
	if err == nil {
		err = l.firstErr
	}
	return s.diagnoseError(err)
}

// startNewReaders starts a log reader for each replica that has none yet.
func (l *replicaLogReader) startNewReaders(ctx context.Context, v *pb.JobView) {
	for _, r := range v.GetReplicas() {
		if l.started[r.JobId] {
			continue
		}
		l.started[r.JobId] = true
		req := &pb.ReadLogsRequest{JobId: r.JobId, Rank: l.req.Rank, Follow: l.req.Follow, TailLines: l.req.TailLines, Epoch: l.req.Epoch, SinceMs: l.req.SinceMs}
		number := r.JobId[strings.LastIndexByte(r.JobId, '_')+1:] + "."
		l.readers.Go(func() {
			err := l.session.ReadLogs(ctx, req, func(c *pb.LogChunk) error { return l.view.Print(number, c) })
			l.mu.Lock()
			defer l.mu.Unlock()
			if l.firstErr == nil && ctx.Err() == nil {
				l.firstErr = err
			}
		})
	}
}
