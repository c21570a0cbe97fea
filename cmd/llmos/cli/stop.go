package cli

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	pb "llmos/proto/llmos/v1"
)

func (a *app) stopCommand() *cobra.Command {
	var c connectionFlags
	var f outputFormat
	var reason string
	var orphans, runs bool
	cmd := &cobra.Command{
		Use: "stop JOB...", Short: "Stop jobs or services", Args: func(cmd *cobra.Command, args []string) error {
			if orphans {
				return requireArgCount(0, 0, "no job arguments when --stray is set")(cmd, args)
			}
			return requireArgCount(1, -1, "the IDs or names of one or more jobs")(cmd, args)
		},
		Long: `Stop jobs or services. A pending job is cancelled. The tasks of a running job receive their stop
signal (SIGTERM by default). Tasks that are still running after the grace period (10s by default)
receive SIGKILL.

Stopping a cron job ends its schedule. The runs that have already been created continue, and the
command lists them. Add --runs to stop them too.

Stopping a finished job has no effect.`,
		Example: "  llmos stop train-1\n  llmos stop first second --reason 'wrong data'",
		RunE: func(cmd *cobra.Command, args []string) error {
			if orphans {
				if err := rejectFlags(cmd.Flags(), "with --stray", "remove the flag", "reason", "output", "runs"); err != nil {
					return err
				}
			}
			if f.json && len(args) > 1 {
				return invalidInputf("-o json works with only one job, but %d jobs were specified", len(args)).Hint("stop the jobs one at a time")
			}
			return a.withSession(cmd, &c, func(ctx context.Context, s *session) error {
				if orphans {
					return a.stopOrphanTasks(ctx, s)
				}
				for _, job := range args {
					resp, err := stopJob(ctx, s, &pb.StopJobRequest{JobId: job, Reason: reason}, runs)
					if err != nil {
						return err
					}
					if err := a.printResult(&f, resp, func() { a.printStopResult(cmp.Or(resp.JobId, job), resp.ContinuingRuns) }); err != nil {
						return err
					}
				}
				return nil
			})
		},
	}
	c.addFlags(cmd)
	f.addFlag(cmd)
	cmd.Flags().StringVar(&reason, "reason", "", "record `TEXT` as the reason for stopping the job")
	cmd.Flags().BoolVar(&orphans, "stray", false, "after a restore from backup, stop the running tasks that are not in the backup")
	cmd.Flags().BoolVar(&runs, "runs", false, "also stop the unfinished runs of a cron job")
	return cmd
}

// stopJob stops a job. If runs is true, it also stops the unfinished runs of a cron job.
func stopJob(ctx context.Context, s *session, req *pb.StopJobRequest, runs bool) (*pb.StopJobResponse, error) {
	for {
		resp, err := s.StopJob(ctx, req)
		if err != nil || !runs || len(resp.ContinuingRuns) == 0 {
			return resp, err
		}
		// The list is bounded, so ask again afterwards. A stopped cron job creates no more runs.
		for _, id := range resp.ContinuingRuns {
			if _, err := s.StopJob(ctx, &pb.StopJobRequest{JobId: id, Reason: req.Reason}); err != nil {
				return nil, err
			}
		}
		req.JobId = resp.JobId
	}
}

func (a *app) printStopResult(job string, continuingRuns []string) {
	a.printf("stop requested for %s\n", job)
	if len(continuingRuns) > 0 {
		a.printf("these runs continue: %s\nto stop them, run: llmos stop --runs %s\n", strings.Join(continuingRuns, ", "), job)
	}
}

// stopOrphanTasks stops the running tasks that are missing from a restored cluster's state.
func (a *app) stopOrphanTasks(ctx context.Context, s *session) error {
	found, err := pb.NewRecoveryServiceClient(s).Resume(ctx, &pb.ResumeRequest{StopStrays: true})
	if err != nil {
		return err
	}
	for _, orphan := range found.Strays {
		a.printf("stop requested for task %s on node %s\n", orphan.TaskId, orphan.Node)
	}
	if len(found.Strays) == 0 {
		a.printf("no stray tasks found; stray tasks on nodes that reconnect later will be stopped\n")
	}
	return nil
}
