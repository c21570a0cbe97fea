package api

import (
	"bytes"
	"context"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobreport"
	"llmos/server/logview"
)

const (
	maxFailureLogs           = 200 // further failed elements are grouped without their logs
	maxConcurrentFailureLogs = 16
	failureLogTimeout        = 3 * time.Second // for all logs; a node can be unreachable
	failureSearchLines       = 80              // a launcher can print its own traceback after the error
	failureReadLines         = 1000            // buffered progress lines can follow an error on standard error
	maxFailureLogBytes       = 64 << 10
)

// explainFailures adds the causes of a failed job, or of an array's failed elements, to x. The caller
// must be allowed to view the job.
func (s *clusterService) explainFailures(ctx context.Context, st *state.State, job *pb.Job, x *pb.Explanation) {
	var failures []jobreport.Failure
	isArray := job.Spec.GetArray() != nil
	if isArray {
		for element := range jobreport.AllArrayTasks(s.b.Archive(), st, job.Id) {
			if element.State == pb.JobState_JOB_STATE_FAILED {
				failures = append(failures, jobreport.Failure{Job: element})
			}
		}
	} else if job.State == pb.JobState_JOB_STATE_FAILED && job.Epoch > 0 {
		failures = append(failures, jobreport.Failure{Job: job})
	}
	ctx, cancel := context.WithTimeout(ctx, failureLogTimeout)
	defer cancel()
	var reads errgroup.Group
	reads.SetLimit(maxConcurrentFailureLogs)
	for i := range failures[:min(len(failures), maxFailureLogs)] {
		reads.Go(func() error {
			s.readFailureLog(ctx, &failures[i])
			return nil
		})
	}
	_ = reads.Wait()
	x.Failures = jobreport.GroupFailures(failures, isArray)
	x.Warnings = append(x.Warnings, jobreport.MissingSDKWarnings(failures)...)
	if !isArray && len(failures) > 0 && job.Metrics == nil && jobreport.ShowsUnreachablePeer(failures[0].Log) {
		x.Remedy = jobreport.FirewallHint(st, job)
	}
}

// readFailureLog sets the rank that caused a failure and the end of that rank's log. Whatever arrives
// before an error is still worth showing.
func (s *clusterService) readFailureLog(ctx context.Context, f *jobreport.Failure) {
	b, job, err := s.resolveLogRequest(ctx, s.b.LocalState(), &pb.ReadLogsRequest{JobId: f.Job.Id, Rank: allRanks})
	if err != nil || ctx.Err() != nil {
		return
	}
	st := b.LocalState()
	f.Rank = st.Task(st.Attempt(job.Id, job.Epoch).GetCauseTask()).GetRank()
	r := &jobLogReader{b: b, job: job.Id, rank: f.Rank, tail: failureReadLines, queue: job.Spec.GetQueue()}
	var text bytes.Buffer
	printer := logview.NewTextPrinter(logview.Options{Out: &text, Err: &text})
	armed := make(chan struct{})
	close(armed)
	for _, t := range r.taskReaders(job.Epoch) {
		t.emit = func(c *pb.LogChunk) error {
			text.Next(max(text.Len()-maxFailureLogBytes, 0))
			return printer.Print("", c)
		}
		t.readExisting(ctx, armed)
	}
	_ = printer.Close() // writing to memory cannot fail
	f.Log = []string{}
	for line := range strings.Lines(text.String()) {
		if !strings.HasPrefix(line, "@llmos ") {
			f.Log = append(f.Log, strings.TrimSuffix(line, "\n"))
		}
	}
	f.Log = f.Log[max(len(f.Log)-failureSearchLines, 0):]
}
