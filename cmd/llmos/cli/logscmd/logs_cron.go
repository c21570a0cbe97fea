package logscmd

import (
	"context"
	"errors"
	"fmt"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// errCronRunStarted stops the watch of a cron job when the first run starts.
var errCronRunStarted = errors.New("a run of the cron job has started")

// resolveLatestCronRun returns the latest run of a cron job, or view unchanged for any other job.
// If the cron job has not run yet, the function prints the time of the first run. It then waits for
// that run if follow is true, and otherwise returns nil.
func resolveLatestCronRun(ctx context.Context, a *clibase.App, s *clibase.Session, view *pb.JobView, follow bool) (*pb.JobView, error) {
	job := view.GetJob()
	if job.GetSpec().GetCron() == nil {
		return view, nil
	}
	if job.GetCopies() == 0 {
		if view.GetExpectedStartMs() > 0 {
			a.Eprintf("llmos: cron job %s has not run yet; first run: %s\n", job.GetId(), a.FormatFutureTime(view.ExpectedStartMs))
		} else {
			a.Eprintf("llmos: cron job %s has not run\n", job.GetId())
		}
		if !follow {
			return nil, nil
		}
		err := s.WatchJob(ctx, job.GetId(), func(v *pb.JobView) error {
			if job = v.GetJob(); job.GetCopies() > 0 {
				return errCronRunStarted
			}
			return nil
		})
		if ctx.Err() != nil {
			return nil, clibase.ExitStatus(clibase.ExitInterrupted)
		}
		if !errors.Is(err, errCronRunStarted) {
			return nil, s.DiagnoseError(err)
		}
	}
	newest, err := s.FindJob(ctx, fmt.Sprintf("%s_%d", job.GetId(), job.GetCopies()-1))
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND { // run numbers skip ahead after a restore
		req := &pb.ListJobsRequest{All: true, Newest: true, Brief: true, Name: job.GetSpec().GetName(), User: job.GetUser()}
		run, _ := client.FirstJob(ctx, s.ListJobs, req, func(j *pb.Job) bool { return j.GetParent() == job.GetId() })
		if run != nil {
			newest, err = s.FindJob(ctx, run.Id)
		}
	}
	return newest, s.DiagnoseError(err)
}
