package runcmd

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/cmd/llmos/cmdutil"
	"llmos/proto/client"
	"llmos/proto/fault"
	"llmos/proto/joblabels"
	pb "llmos/proto/llmos/v1"
)

// stopFlags holds the flags of `llmos stop`.
type stopFlags struct {
	conn          clibase.ConnectionFlags
	output        clibase.OutputFormat
	reason, user  string
	labels        []string
	orphans, runs bool
	all           bool
}

// StopCommand returns the command llmos stop.
func StopCommand(a *clibase.App) *cobra.Command {
	o := &stopFlags{}
	cmd := &cobra.Command{
		Use: "stop JOB...", Short: "Stop jobs or services", Args: func(cmd *cobra.Command, args []string) error {
			if o.orphans {
				return clibase.RequireArgCount(0, 0, "no job arguments when --stray is set")(cmd, args)
			}
			if o.all {
				return clibase.RequireArgCount(0, 0, "no job arguments when --all is set")(cmd, args)
			}
			if len(o.labels) > 0 {
				return clibase.RequireArgCount(0, 0, "no job arguments when --label is set")(cmd, args)
			}
			return clibase.RequireArgCount(1, -1, "the IDs or names of one or more jobs")(cmd, args)
		},
		Long: `Stop jobs or services. A pending job is cancelled. The tasks of a running job receive their stop
signal (SIGTERM by default). Tasks that are still running after the grace period (10s by default)
receive SIGKILL.

Stopping a cron job ends its schedule. The runs that have already been created continue, and the
command lists them. Add --runs to stop them too.

With --all, the command stops all of your unfinished jobs, services and cron runs. With --label, it
stops those that have the label. To select another user's jobs instead, add --user.

Stopping a finished job has no effect.`,
		Example: "  llmos stop train-1\n  llmos stop first second --reason 'wrong data'\n  llmos stop --label study=lr",
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.validate(cmd, args); err != nil {
				return err
			}
			return a.WithSession(cmd, &o.conn, func(ctx context.Context, s *clibase.Session) error {
				if o.orphans {
					return stopOrphanTasks(ctx, a, s)
				}
				// The number of jobs is unlimited, so --timeout applies to each request.
				if o.all || len(o.labels) > 0 {
					return stopSelectedJobs(cmd.Context(), a, s, o)
				}
				return stopNamedJobs(cmd.Context(), a, s, o, args)
			})
		},
	}
	o.conn.AddFlags(cmd)
	o.output.AddFlag(cmd)
	f := cmd.Flags()
	f.StringVar(&o.reason, "reason", "", "record `TEXT` as the reason for stopping the job")
	f.BoolVar(&o.orphans, "stray", false, "after a restore from backup, stop the running tasks that are not in the backup")
	f.BoolVar(&o.runs, "runs", false, "also stop the unfinished runs of a cron job")
	f.StringArrayVar(&o.labels, "label", nil, "stop your jobs that have the label `NAME=VALUE` (repeatable; a job must have every label)")
	f.BoolVar(&o.all, "all", false, "stop all of your jobs and services")
	f.StringVar(&o.user, "user", "", "with --all or --label, stop the jobs of `USER` instead of your own")
	return cmd
}

func (f *stopFlags) validate(cmd *cobra.Command, args []string) error {
	switch {
	case f.orphans:
		return cmdutil.RejectFlags(cmd.Flags(), "with --stray", "remove the flag", "reason", "output", "runs", "label", "user", "all")
	case f.user == "" && cmd.Flags().Changed("user"):
		return clibase.InvalidInputf("--user is empty").Hint("specify a user, or omit --user to stop your own jobs")
	case f.all:
		return cmdutil.RejectFlags(cmd.Flags(), "with --all", "remove one of the flags", "label")
	case len(f.labels) > 0:
		return joblabels.Validate(f.labels, "--label")
	case f.output.JSON && len(args) > 1:
		return clibase.InvalidInputf("-o json works with only one job, but %d jobs were specified", len(args)).
			Hint("stop the jobs one at a time")
	}
	return cmdutil.RejectFlags(cmd.Flags(), "without --label", "remove the flag", "user")
}

// stopNamedJobs stops jobs in order, up to the first job that cannot be stopped.
func stopNamedJobs(ctx context.Context, a *clibase.App, s *clibase.Session, f *stopFlags, jobs []string) error {
	for i, result := range s.StopEach(ctx, jobs, f.reason, f.conn.Timeout) {
		resp, err := f.finishStop(ctx, s, result)
		if err != nil {
			return err
		}
		show := func() { printStopResult(a, cmp.Or(resp.JobId, jobs[i]), resp.ContinuingRuns) }
		if err := a.PrintResult(&f.output, resp, show); err != nil {
			return err
		}
	}
	return nil
}

// stopSelectedJobs stops the jobs that --all or --label selects. It continues after a job that cannot be
// stopped, because the user cannot exclude that job from the selection.
func stopSelectedJobs(ctx context.Context, a *clibase.App, s *clibase.Session, f *stopFlags) error {
	ids, err := selectJobsToStop(ctx, a, s, f)
	if err != nil {
		return err
	}
	if len(ids) == 0 && f.all {
		a.Eprintf("there are no unfinished jobs to stop\n")
	} else if len(ids) == 0 && f.user == "" {
		a.Eprintf("none of your unfinished jobs match the labels; to select another user's jobs, add --user\n")
	} else if len(ids) == 0 {
		a.Eprintf("no unfinished jobs of %s match the labels\n", f.user)
	}
	stopped := &pb.StopJobsResponse{}
	var lastErr error
	for i, result := range s.StopEach(ctx, ids, f.reason, f.conn.Timeout) {
		resp, err := f.finishStop(ctx, s, result)
		if err != nil {
			if ctx.Err() != nil {
				return err
			}
			a.Eprintf("llmos: cannot stop job %s: %s\n", ids[i], fault.From(err).Fault.Message)
			lastErr = err
			continue
		}
		stopped.Jobs = append(stopped.Jobs, resp)
		if !f.output.JSON {
			printStopResult(a, resp.JobId, resp.ContinuingRuns)
		}
	}
	if f.output.JSON {
		if err := a.PrintJSON(stopped); err != nil {
			return err
		}
	}
	if lastErr != nil {
		last := fault.From(lastErr).Fault
		return fault.New(last.Kind, "cannot stop %d of the %d selected jobs", len(ids)-len(stopped.Jobs), len(ids)).Hint("%s", last.Hint)
	}
	return nil
}

// selectJobsToStop returns the IDs of the jobs that --label and --user select.
func selectJobsToStop(ctx context.Context, a *clibase.App, s *clibase.Session, f *stopFlags) ([]string, error) {
	req := &pb.ListJobsRequest{Label: f.labels, User: f.user, StoredOnly: true, Brief: true}
	if req.User == "" {
		callCtx, cancel := context.WithTimeout(ctx, f.conn.Timeout)
		defer cancel()
		caller, err := a.CallerID(callCtx, s)
		if err != nil {
			return nil, err
		}
		req.User = caller
	}
	jobs, err := client.AllJobs(ctx, s.ListJobsWithin(f.conn.Timeout), req)
	if err != nil {
		return nil, err
	}
	return JobIDsInStopOrder(jobs), nil
}

// JobIDsInStopOrder returns the IDs to stop for jobs, which are in submission order. It omits the
// jobs that stop with their array, service or owner. Pending jobs come first, so that none starts
// in the place of a stopped job. Dependents come before their dependencies.
func JobIDsInStopOrder(jobs []*pb.JobView) []string {
	var pending, others []string
	for _, row := range slices.Backward(jobview.GroupJobsIntoRows(jobs, false)) {
		switch job := row.View.GetJob(); {
		case jobview.IsReplica(job) || job.GetServing().GetOwner() != nil:
		case job.GetState() == pb.JobState_JOB_STATE_PENDING:
			pending = append(pending, job.GetId())
		default:
			others = append(others, job.GetId())
		}
	}
	return slices.Concat(pending, others)
}

// finishStop returns the outcome of a stop. With --runs, it first stops the runs of a cron job.
func (f *stopFlags) finishStop(ctx context.Context, s *clibase.Session, result client.StopResult) (*pb.StopJobResponse, error) {
	resp := result.Response
	for f.runs && len(resp.GetContinuingRuns()) > 0 {
		// The list of runs is bounded, so stop the cron job again to get the remaining runs. A
		// stopped cron job creates no more runs.
		ids := append(slices.Clone(resp.ContinuingRuns), resp.JobId)
		for _, next := range s.StopEach(ctx, ids, f.reason, f.conn.Timeout) {
			if next.Err != nil {
				return nil, next.Err
			}
			resp = next.Response
		}
	}
	return resp, result.Err
}

func printStopResult(a *clibase.App, job string, continuingRuns []string) {
	a.Printf("stop requested for %s\n", job)
	if len(continuingRuns) > 0 {
		a.Printf("these runs continue: %s\nto stop them, run: llmos stop --runs %s\n", strings.Join(continuingRuns, ", "), job)
	}
}

// stopOrphanTasks stops the running tasks that are missing from a restored cluster's state.
func stopOrphanTasks(ctx context.Context, a *clibase.App, s *clibase.Session) error {
	found, err := pb.NewRecoveryServiceClient(s).Resume(ctx, &pb.ResumeRequest{StopStrays: true})
	if err != nil {
		return err
	}
	for _, orphan := range found.Strays {
		a.Printf("stop requested for task %s on node %s\n", orphan.TaskId, orphan.Node)
	}
	if len(found.Strays) == 0 {
		a.Printf("no stray tasks found; stray tasks on nodes that reconnect later will be stopped\n")
	}
	return nil
}
