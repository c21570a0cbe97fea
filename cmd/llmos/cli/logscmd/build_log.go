package logscmd

import (
	"context"
	"io"
	"sync"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// This file shows the progress of the jobs that build environments.

// FollowBuild copies the log of a build job to standard error, and returns the job once it has finished.
func FollowBuild(ctx context.Context, a *clibase.App, s *clibase.Session, id string) (*pb.Job, error) {
	job, err := streamBuild(ctx, a, s, &pb.ReadLogsRequest{JobId: id, Rank: AllRanks, Follow: true})
	if ctx.Err() != nil {
		a.Eprintf("detached; job %s continues to install the dependencies\n", id)
		return nil, clibase.ExitStatus(clibase.ExitInterrupted)
	}
	return job, s.DiagnoseError(err)
}

// PrintBuildLogs copies the logs of the jobs that build a job's environments to standard error.
func PrintBuildLogs(ctx context.Context, a *clibase.App, s *clibase.Session, spec *pb.JobSpec, req *pb.ReadLogsRequest) {
	for _, id := range jobspec.EnvironmentBuilds(spec) {
		// The job's own log matters more, and the build may have been deleted.
		_, _ = streamBuild(ctx, a, s, &pb.ReadLogsRequest{JobId: id, Rank: AllRanks, Follow: req.Follow, TailLines: req.TailLines, SinceMs: req.SinceMs})
	}
}

// streamBuild prints the log of a build job. If req follows the log, streamBuild also reports what the
// build does outside its log, and returns the finished job.
func streamBuild(ctx context.Context, a *clibase.App, s *clibase.Session, req *pb.ReadLogsRequest) (job *pb.Job, err error) {
	to := *a
	to.ErrOut = &lockedWriter{w: a.ErrOut}
	to.Out, to.OutTTY = to.ErrOut, a.ErrTTY
	var watching sync.WaitGroup
	if req.Follow {
		watching.Go(func() { job, err = reportBuildProgress(ctx, &to, s, req.JobId) })
	}
	_, _ = printJobLogs(ctx, &to, s, req, false, false, false) // the result is needed even if the log is unavailable
	watching.Wait()
	return job, err
}

// reportBuildProgress prints why a build is pending and how much of its result is stored, until the build
// has finished.
func reportBuildProgress(ctx context.Context, a *clibase.App, s *clibase.Session, id string) (job *pb.Job, err error) {
	var mu sync.Mutex
	var status string
	ctx, cancel := context.WithCancel(ctx)
	var printing sync.WaitGroup
	printing.Go(func() {
		ticker := time.NewTicker(clibase.PendingReasonDelay)
		defer ticker.Stop()
		var previous, printed string
		var printedAt time.Time
		for {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
			}
			mu.Lock()
			current := status
			mu.Unlock()
			isNew := clibase.MaskDigits(current) != clibase.MaskDigits(printed) || current != printed &&
				time.Since(printedAt) >= clibase.PlainProgressInterval
			if current != "" && current == previous && isNew {
				a.Eprintf("%s\n", current)
				printed, printedAt = current, time.Now()
			}
			previous = current
		}
	})
	defer printing.Wait()
	defer cancel()
	err = s.WatchJob(ctx, id, func(v *pb.JobView) error {
		mu.Lock()
		defer mu.Unlock()
		job, status = v.GetJob(), buildStatus(v)
		return nil
	})
	return job, err
}

// buildStatus describes a phase in which a build writes nothing to its log, or returns "".
func buildStatus(v *pb.JobView) string {
	if v.GetWaitingReason() != "" {
		return v.Job.GetId() + " is " + jobview.JobStateName(v.Job) + ": " + clibase.SanitizeLine(v.WaitingReason)
	}
	for _, p := range v.GetProgress() {
		if !client.Finished(v.Job.GetState()) {
			return clibase.SanitizeLine(p.GetWarning())
		}
	}
	return ""
}

// lockedWriter makes a writer safe for concurrent use.
type lockedWriter struct {
	mu sync.Mutex
	w  io.Writer
}

func (l *lockedWriter) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(p)
}
