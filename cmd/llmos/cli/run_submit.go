package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"llmos/cmd/llmos/submit"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// submitAll submits the jobs in order. It then prints their IDs, or waits for the jobs if --wait or
// --follow is set.
func submitAll(ctx context.Context, a *app, s *session, r *runFlags, b *submission) error {
	if slices.ContainsFunc(b.specs, isSweep) {
		if err := checkServerSupportsSweeps(ctx, s, r); err != nil {
			return err
		}
	}
	r.requestID = cmp.Or(r.requestID, newRequestID())
	jobs := &submit.Batcher{Specs: b.specs, Dependencies: b.dependencies, RequestID: r.requestID, InTask: s.taskSocket != "", Digests: b.digests}
	var ids []string // "" for a rejected job
	defer func() { stopIfInterrupted(ctx, a, s, ids) }()
	submitCtx := ctx
	if a.stopsOnInterrupt { // a canceled request could create a job whose ID stays unknown
		submitCtx = context.WithoutCancel(ctx)
	}
	for len(ids) < len(b.specs) {
		if ctx.Err() != nil && a.stopsOnInterrupt {
			return exitStatus(exitInterrupted)
		}
		within, cancel := context.WithTimeout(submitCtx, r.conn.timeout)
		answers, failedIndex, err := jobs.SubmitNextBatch(within, s, ids)
		cancel()
		for _, answer := range answers {
			ids = append(ids, answer.Job.GetJobId())
			if answer.Job == nil || r.wait || r.follow {
				a.printWarnings(answer.Job.GetWarnings())
				continue
			}
			if err := printSubmitResult(a, r, b.specs[len(ids)-1], answer.Job, len(ids) == len(b.specs)); err != nil {
				return err
			}
		}
		if err != nil {
			return appendSubmittedIDsToError(b.addErrorLocation(r.explainSubmitError(s, b.specs[failedIndex], err), failedIndex), slices.DeleteFunc(ids, func(id string) bool { return id == "" }))
		}
	}
	if !r.wait && !r.follow {
		return nil
	}
	return waitForSubmittedJobs(ctx, a, s, r, b, ids)
}

// printSubmitResult prints the ID and warnings of a submitted job. After the last job it also
// suggests follow-up commands.
func printSubmitResult(a *app, r *runFlags, spec *pb.JobSpec, resp *pb.SubmitJobResponse, last bool) error {
	if r.output.json {
		if resp.RepeatedRequest { // callers such as the Python SDK read only the job ID
			a.printWarnings(resp.Warnings)
		}
		return a.printJSON(resp)
	}
	a.printf("%s\n", resp.JobId)
	for _, warning := range resp.Warnings {
		a.eprintf("  %s\n", warning)
	}
	if resp.RepeatedRequest {
		a.eprintf("  this request ID was already submitted, so no new job was created\n")
	}
	if !last {
		return nil
	}
	t, first := a.stderrColorizer(), resp.JobId
	what := "# follow the job's output"
	if spec.Cron != nil {
		first, what = first+"_0", "# follow the output of the first run"
	}
	a.eprintf("  llmos logs -f %s  %s\n", first, t.colorize(styleFaint, what))
	a.eprintf("  llmos why %s%s      %s\n", resp.JobId, strings.Repeat(" ", len(first)-len(resp.JobId)), t.colorize(styleFaint, "# explain the job's current state"))
	if isSweep(spec) {
		a.eprintf("  llmos runs %s     %s\n", resp.JobId, t.colorize(styleFaint, "# compare the runs by their metrics"))
	}
	return nil
}

// waitForSubmittedJobs waits for all jobs to finish and returns the first nonzero exit status.
func waitForSubmittedJobs(ctx context.Context, a *app, s *session, r *runFlags, b *submission, ids []string) error {
	if r.follow || r.output.json {
		a.followOutput(ctx, r.follow)
	}
	var first error
	for i, spec := range b.specs {
		tasks := 0
		for _, role := range spec.Roles {
			tasks += int(role.Count)
		}
		if r.follow {
			printBuildLogs(ctx, a, s, spec, &pb.ReadLogsRequest{Follow: true})
		}
		err := waitForJob(ctx, a, s, ids[i], tasks > 1 || spec.Array != nil, r.follow, r.output.json)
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
	f.Fault.Message += fmt.Sprintf("; these jobs were already submitted: %s", joinWithAnd(ids))
	return f
}

// checkServerSupportsSweeps returns an error if a server of an earlier release answers. That server
// would run a sweep as an array without parameters. It also lacks ListRuns, which is a conflict.
func checkServerSupportsSweeps(ctx context.Context, s *session, r *runFlags) error {
	ctx, cancel := context.WithTimeout(ctx, r.conn.timeout)
	defer cancel()
	if _, err := s.ListRuns(ctx, &pb.ListRunsRequest{}); fault.Kind(err) == pb.ErrorKind_ERROR_KIND_CONFLICT {
		return err
	}
	return nil
}
