package runcmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/cmd/llmos/cli/logscmd"
	"llmos/cmd/llmos/submit"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// submitAll submits the jobs in order. It then prints their IDs, or waits for the jobs if --wait or
// --follow is set.
func submitAll(ctx context.Context, a *clibase.App, s *clibase.Session, r *RunFlags, b *jobsubmit.Submission) error {
	r.RequestID = cmp.Or(r.RequestID, clibase.NewRequestID())
	jobs := &submit.Batcher{Specs: b.Specs, Dependencies: b.Dependencies, RequestID: r.RequestID, InTask: s.TaskSocket != "", Digests: b.Digests}
	var ids []string // "" for a rejected job
	defer func() { stopIfInterrupted(ctx, a, s, ids) }()
	submitCtx := ctx
	if a.StopsOnInterrupt { // a canceled request could create a job whose ID stays unknown
		submitCtx = context.WithoutCancel(ctx)
	}
	for len(ids) < len(b.Specs) {
		if ctx.Err() != nil && a.StopsOnInterrupt {
			return clibase.ExitStatus(clibase.ExitInterrupted)
		}
		within, cancel := context.WithTimeout(submitCtx, r.Conn.Timeout)
		answers, failedIndex, err := jobs.SubmitNextBatch(within, s, ids)
		cancel()
		for _, answer := range answers {
			ids = append(ids, answer.Job.GetJobId())
			if answer.Job == nil || r.wait || r.follow {
				a.PrintWarnings(answer.Job.GetWarnings())
				continue
			}
			if err := printSubmitResult(a, r, b.Specs[len(ids)-1], answer.Job, len(ids) == len(b.Specs)); err != nil {
				return err
			}
		}
		if err != nil {
			return appendSubmittedIDsToError(b.AddErrorLocation(r.explainSubmitError(s, b.Specs[failedIndex], err), failedIndex), slices.DeleteFunc(ids, func(id string) bool { return id == "" }))
		}
	}
	if !r.wait && !r.follow {
		return nil
	}
	return waitForSubmittedJobs(ctx, a, s, r, b, ids)
}

// checkRetries returns an error if --request-id has already submitted a job whose files the user has since edited.
func (r *RunFlags) checkRetries(ctx context.Context, s *clibase.Session, p *submit.Preparer, b *jobsubmit.Submission) error {
	if r.RequestID == "" {
		return nil
	}
	for i, spec := range b.Specs {
		if err := p.CheckRetry(ctx, submit.JobRequestID(r.RequestID, i, s.TaskSocket != ""), spec, b.Digests[spec]); err != nil {
			return err
		}
	}
	return nil
}

// printSubmitResult prints the ID and warnings of a submitted job. After the last job it also
// suggests follow-up commands.
func printSubmitResult(a *clibase.App, r *RunFlags, spec *pb.JobSpec, resp *pb.SubmitJobResponse, last bool) error {
	if r.output.JSON {
		return a.PrintJSON(resp)
	}
	a.Printf("%s\n", resp.JobId)
	for _, warning := range resp.Warnings {
		a.Eprintf("  %s\n", warning)
	}
	if resp.RepeatedRequest {
		a.Eprintf("  this request ID was already submitted, so no new job was created\n")
	}
	if !last {
		return nil
	}
	t, first := a.StderrColorizer(), resp.JobId
	what := "# follow the job's output"
	if spec.Cron != nil {
		first, what = first+"_0", "# follow the output of the first run"
	}
	a.Eprintf("  llmos logs -f %s  %s\n", first, t.Colorize(clibase.StyleFaint, what))
	a.Eprintf("  llmos why %s%s      %s\n", resp.JobId, strings.Repeat(" ", len(first)-len(resp.JobId)), t.Colorize(clibase.StyleFaint, "# explain the job's current state"))
	if jobview.IsSweep(spec) {
		a.Eprintf("  llmos runs %s     %s\n", resp.JobId, t.Colorize(clibase.StyleFaint, "# compare the runs by their metrics"))
	}
	return nil
}

// waitForSubmittedJobs waits for all jobs to finish and returns the first nonzero exit status.
func waitForSubmittedJobs(ctx context.Context, a *clibase.App, s *clibase.Session, r *RunFlags, b *jobsubmit.Submission,
	ids []string) error {
	if r.follow || r.output.JSON {
		a.FollowOutput(ctx, r.follow)
	}
	var first error
	for i, spec := range b.Specs {
		tasks := 0
		for _, role := range spec.Roles {
			tasks += int(role.Count)
		}
		if r.follow {
			logscmd.PrintBuildLogs(ctx, a, s, spec, &pb.ReadLogsRequest{Follow: true})
		}
		err := waitForJob(ctx, a, s, ids[i], tasks > 1 || spec.Array != nil, r.follow, r.output.JSON)
		if first == nil {
			first = err
		}
		if ctx.Err() != nil {
			return err
		}
	}
	return first
}

// appendSubmittedIDsToError adds the IDs of the successfully submitted jobs to err.
func appendSubmittedIDsToError(err error, ids []string) error {
	if len(ids) == 0 {
		return err
	}
	f := fault.From(err)
	f.Fault.Message += fmt.Sprintf("; these jobs were already submitted: %s", humanize.JoinWithAnd(ids))
	return f
}
