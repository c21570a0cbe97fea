package runcmd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/cmd/llmos/cli/logscmd"
	"llmos/cmd/llmos/cli/servecmd"
	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

const waitLong = `Wait for jobs to finish. For a job array, the command waits for all jobs of the array. For a
service, the command waits until the service is ready. Ctrl-C stops waiting but leaves the jobs
running.

The exit code is 0 if all jobs succeeded. If a job failed, the command exits with the exit code of
the first job that failed. With --any, the command exits with the exit code of the first job that
finished. If --timeout expires, the exit code is 124.

Use -o json to print the final state of each job.`

// WaitCommand returns the `llmos wait` command, which does for existing jobs what `run --wait` does
// for new jobs.
func WaitCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	var first bool
	cmd := &cobra.Command{
		Use: "wait JOB...", Short: "Wait for jobs to finish", Args: clibase.RequireArgCount(1, -1, "the IDs or names of one or more jobs"), Long: waitLong,
		Example: "  llmos wait train-1\n  llmos wait prepare train evaluate\n  llmos wait --any --timeout 1h train-1 train-2",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.OpenSession(cmd.Context(), &c)
			if err != nil {
				return err
			}
			defer s.SaveAndClose()
			var views []*pb.JobView
			for _, job := range args {
				callCtx, cancel := context.WithTimeout(cmd.Context(), clibase.DefaultCallTimeout) // --timeout limits the wait, not this RPC
				view, err := s.GetJob(callCtx, &pb.GetJobRequest{JobId: job})
				cancel()
				if err != nil {
					return s.DiagnoseError(err)
				}
				if id := view.GetJob().GetId(); view.GetJob().GetState() == pb.JobState_JOB_STATE_SCHEDULED {
					return clibase.InvalidInputf("cannot wait for %s: a cron job stays scheduled until it is stopped", id).Hint("to see the time of the next run, use: llmos ps")
				}
				views = append(views, view)
			}
			ctx, cancel := context.WithCancel(cmd.Context())
			if cmd.Flags().Changed("timeout") {
				ctx, cancel = context.WithTimeout(cmd.Context(), c.Timeout)
			}
			defer cancel()
			if f.JSON {
				a.FollowOutput(ctx, false)
			}
			err = waitForJobs(ctx, a, s, views, first, f.JSON)
			if errors.Is(ctx.Err(), context.DeadlineExceeded) && cmd.Context().Err() == nil {
				return clibase.ExitStatus(clibase.ExitWaitTimeout)
			}
			return err
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	cmd.Flags().BoolVar(&first, "any", false, "stop waiting as soon as any one of the jobs finishes")
	cmd.Flags().Lookup("timeout").Usage = "stop waiting after `DURATION` and exit with code 124; by default, wait indefinitely"
	cmd.Flags().Lookup("timeout").DefValue = "0s"
	return cmd
}

func waitForJobs(ctx context.Context, a *clibase.App, s *clibase.Session, views []*pb.JobView, first, asJSON bool) error {
	if job := views[0].GetJob(); len(views) == 1 {
		if !jobview.IsService(job) || client.Finished(job.GetState()) {
			_, tasks := jobview.CountJobTasks(views[0])
			return waitForJob(ctx, a, s, job.GetId(), tasks > 1, false, asJSON)
		}
		if !asJSON {
			return servecmd.WaitForServiceReady(ctx, a, s, &pb.JobSpec{Service: &pb.ServiceSpec{}}, &pb.SubmitJobResponse{JobId: job.GetId()}, &servecmd.ServiceEndpoints{})
		}
	}
	watching, cancel := context.WithCancel(ctx)
	defer cancel()
	ends := make(chan waitResult, len(views))
	for _, v := range views {
		go func() { ends <- watchUntilDoneOrReady(watching, a, s, v.GetJob()) }()
	}
	var failed *waitResult
	for range views {
		e := <-ends
		switch {
		case ctx.Err() != nil:
			a.Eprintf("stopped waiting; unfinished jobs are not affected\n")
			return clibase.ExitStatus(clibase.ExitInterrupted)
		case e.err != nil:
			return s.DiagnoseError(e.err)
		}
		a.Eprintf("%s\n", e.text)
		if asJSON {
			if err := a.PrintJSON(e.view); err != nil {
				return err
			}
		}
		if e.code != clibase.ExitOK && (failed == nil || e.view.GetJob().GetFinishedMs() < failed.view.GetJob().GetFinishedMs()) {
			failed = &e
		}
		if first {
			break
		}
	}
	if failed != nil {
		return clibase.ExitStatus(failed.code)
	}
	return nil
}

// waitResult is the outcome of waiting for one of several jobs.
type waitResult struct {
	view *pb.JobView
	text string
	code int
	err  error // the watch failed, so the outcome is unknown
}

// watchUntilDoneOrReady blocks until a job has finished or a service is ready.
func watchUntilDoneOrReady(ctx context.Context, a *clibase.App, s *clibase.Session, job *pb.Job) (e waitResult) {
	n, u := &jobStatusFormatter{colors: a.StderrColorizer()}, &servecmd.RolloutStatusFormatter{}
	e.err = s.WatchJob(ctx, job.GetId(), func(v *pb.JobView) error {
		e.view = v
		n.Observe(v, time.Time{})
		if jobview.IsService(job) && !client.Finished(v.GetJob().GetState()) {
			if u.Observe(v, time.Time{}); u.Done {
				return servecmd.ErrServiceReady
			}
			return u.Err()
		}
		return nil
	})
	if errors.Is(e.err, servecmd.ErrServiceReady) {
		text := job.GetId() + " is ready"
		if ready, wanted := u.CountReadyReplicas(); ready < wanted {
			text += fmt.Sprintf(" with %d of %d replicas", ready, wanted)
		}
		return waitResult{view: e.view, text: text}
	}
	if e.err == nil {
		e.text, e.code = n.summaryLine(), jobview.JobExitCode(e.view.GetJob())
	}
	return e
}

const logDrainTimeout = 10 * time.Second // to read the remaining logs of a finished job

// jobWaiter prints the status of a job until the job finishes.
type jobWaiter struct {
	clibase.StatusPrinter
	status *jobStatusFormatter
}

// waitForJob waits for a job to finish and returns a nonzero exit code as an ExitStatus. If ctx is
// canceled first, the job keeps running and waitForJob prints how to stop it. labels prefixes each
// log line with the rank or array index.
func waitForJob(ctx context.Context, a *clibase.App, s *clibase.Session, job string, labels, follow, asJSON bool) error {
	n := &jobStatusFormatter{tty: a.ErrTTY, colors: a.StderrColorizer()}
	w := &jobWaiter{StatusPrinter: clibase.StatusPrinter{A: a, Formatter: n, UseStatusLine: a.ErrTTY && !follow}, status: n}
	a.Eprintf("%s\n", job)
	var logErr error
	logsDone := make(chan struct{})
	logCtx, stopLogs := context.WithCancel(ctx)
	defer stopLogs()
	if follow {
		to := *a
		if asJSON { // reserve standard output for the JSON
			to.Out, to.OutTTY = a.ErrOut, a.ErrTTY
		}
		w.Log = logscmd.NewLogView(&to, labels, true, false)
		go func() {
			defer close(logsDone)
			logErr = logscmd.FollowJobLogs(logCtx, a, s, job, w.Log)
		}()
	} else {
		close(logsDone)
	}
	stopDrawing := w.StartRedrawLoop()
	err := s.WatchJob(ctx, job, func(v *pb.JobView) error { w.Update(v); return nil })
	stopDrawing()
	if ctx.Err() != nil {
		<-logsDone
		return w.reportDetached(job)
	}
	if err != nil {
		return s.DiagnoseError(err)
	}
	select {
	case <-logsDone:
		if logErr != nil {
			a.Eprintf("llmos: cannot read some of the job's output: %v\n", logErr)
		}
	case <-time.After(logDrainTimeout):
		a.Eprintf("llmos: timed out waiting for the rest of the output; to see the full output, run: llmos logs %s\n", job)
	case <-ctx.Done():
		return w.reportDetached(job)
	}
	return w.reportResult(asJSON, follow)
}

func (w *jobWaiter) reportDetached(job string) error {
	if w.A.ErrTTY {
		w.A.Eprintf("\r\x1b[K")
	}
	if w.A.StopsOnInterrupt {
		return clibase.ExitStatus(clibase.ExitInterrupted)
	}
	w.A.Eprintf("detached; job %s was not stopped\n  llmos logs -f %s  # follow the output\n  llmos stop %s     # stop the job\n", job, job, job)
	return clibase.ExitStatus(clibase.ExitInterrupted)
}

// reportResult prints the job's summary and returns a nonzero exit code as an ExitStatus.
func (w *jobWaiter) reportResult(asJSON, follow bool) error {
	job := w.status.last.GetJob()
	w.A.Eprintf("%s\n", w.status.summaryLine())
	code := jobview.JobExitCode(job)
	if code != clibase.ExitOK && !follow && (job.GetEpoch() > 0 || len(jobspec.EnvironmentBuilds(job.GetSpec())) > 0) {
		w.A.Eprintf("%s to see the job's output, run: llmos logs %s\n", w.A.StderrColorizer().Colorize(clibase.StyleFaint, "hint:"),
			job.GetId())
	}
	if asJSON {
		if err := w.A.PrintJSON(w.status.last); err != nil {
			return err
		}
	}
	if code == clibase.ExitOK {
		return nil
	}
	return clibase.ExitStatus(code)
}
