package runcmd

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/cmd/llmos/cmdutil"
	"llmos/proto/client"
	"llmos/proto/fault"
	"llmos/proto/joblabels"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// removeFlags holds the flags of `llmos rm`.
type removeFlags struct {
	conn      clibase.ConnectionFlags
	output    clibase.OutputFormat
	labels    []string
	olderThan clibase.AgeFlag
	user      string
	all       bool
	dryRun    bool
	yes       bool
}

// RemoveCommand returns the command llmos rm.
func RemoveCommand(a *clibase.App) *cobra.Command {
	o := &removeFlags{}
	cmd := &cobra.Command{
		Use:   "rm JOB...",
		Short: "Delete finished jobs with their logs and files",
		Long: `Delete finished jobs with their logs, metrics, checkpoints and written files. You cannot undo a
deletion. Published artifacts, pinned or tagged files, volumes, files in shared directories and copies
in a checkpoint store are kept.

Deleting an array, a service or a cron job also deletes its elements, replicas or runs. You cannot
delete a job while an unfinished job depends on the job or reads its checkpoints or files.

With --all, --label or --older-than, the command selects among your finished jobs. To select another
user's jobs instead, add --user. On a terminal, the command asks before it deletes a selection.`,
		Example: "  llmos rm train-1 train-2\n  llmos rm --older-than 30d --dry-run\n  llmos rm --label study=lr",
		Args: func(cmd *cobra.Command, args []string) error {
			if o.selects() {
				return clibase.RequireArgCount(0, 0, "no job arguments when --all, --label or --older-than is set")(cmd, args)
			}
			return clibase.RequireArgCount(1, -1, "the IDs or names of one or more jobs, or --all, --label or --older-than")(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := o.validate(cmd); err != nil {
				return err
			}
			return a.WithUntimedSession(cmd, &o.conn, func(ctx context.Context, s *clibase.Session) error {
				return removeJobs(ctx, a, s, o, args)
			})
		},
	}
	o.conn.AddFlags(cmd)
	o.output.AddFlag(cmd)
	f := cmd.Flags()
	f.BoolVar(&o.all, "all", false, "delete all of your finished jobs")
	f.StringArrayVar(&o.labels, "label", nil, "delete your jobs that have the label `NAME=VALUE` (repeatable; a job must have every label)")
	f.StringVar(&o.olderThan.Text, "older-than", "", "delete your jobs that finished more than `DURATION` ago, such as 30d or 12h")
	f.StringVar(&o.user, "user", "", "with --all, --label or --older-than, delete the jobs of `USER` instead of your own")
	f.BoolVar(&o.dryRun, "dry-run", false, "print the jobs without deleting them")
	f.BoolVarP(&o.yes, "yes", "y", false, "do not ask for confirmation")
	return cmd
}

func (f *removeFlags) selects() bool { return f.all || len(f.labels) > 0 || f.olderThan.Text != "" }

func (f *removeFlags) validate(cmd *cobra.Command) error {
	if err := f.olderThan.Parse(cmd); err != nil {
		return err
	}
	switch {
	case !f.selects():
		return cmdutil.RejectFlags(cmd.Flags(), "with job arguments", "remove the flag", "user")
	case f.user == "" && cmd.Flags().Changed("user"):
		return clibase.InvalidInputf("--user is empty").Hint("specify a user, or omit --user to delete your own jobs")
	case f.all:
		return cmdutil.RejectFlags(cmd.Flags(), "with --all", "remove one of the flags", "label", "older-than")
	}
	return joblabels.Validate(f.labels, "--label")
}

func removeJobs(ctx context.Context, a *clibase.App, s *clibase.Session, f *removeFlags, names []string) (err error) {
	if f.selects() {
		if names, err = selectJobsToRemove(ctx, a, s, f); err != nil {
			return err
		}
		if len(names) == 0 {
			a.Eprintf("no finished jobs match the selection\n")
		}
	}
	// The dry run resolves names. A retry of a request with a name could delete an older job of that name.
	results, err := f.deleteJobs(ctx, s, names, true)
	if err != nil {
		return err
	}
	var ids []string
	var rejected []*pb.JobDeletion
	seen := map[string]bool{}
	results = slices.DeleteFunc(results, func(result *pb.JobDeletion) bool {
		isRepeated := seen[result.JobId]
		seen[result.JobId] = true
		return isRepeated
	})
	for _, result := range results {
		if result.Fault == nil {
			ids = append(ids, result.JobId)
		} else {
			rejected = append(rejected, result)
		}
	}
	if !f.dryRun && len(ids) > 0 {
		cost := fmt.Sprintf("This deletes the logs, checkpoints and files of %s", clibase.SummarizeNames(ids))
		if f.selects() && !a.ConfirmDeletion(f.yes, cost) {
			return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "no jobs were deleted")
		}
		results, err = f.deleteJobs(ctx, s, ids, false)
		results = append(results, rejected...)
	}
	reportErr := reportJobDeletions(a, f, results)
	if err != nil {
		return err
	}
	return reportErr
}

// deleteJobs calls DeleteJobs in batches. After an error, it returns the results of the earlier batches.
func (f *removeFlags) deleteJobs(ctx context.Context, s *clibase.Session, names []string,
	dryRun bool) (results []*pb.JobDeletion, _ error) {
	for batch := range slices.Chunk(names, limits.JobsPerDelete) {
		ctx, cancel := context.WithTimeout(ctx, f.conn.Timeout)
		resp, err := s.DeleteJobs(ctx, &pb.DeleteJobsRequest{JobIds: batch, DryRun: dryRun})
		cancel()
		if err != nil {
			return results, err
		}
		results = append(results, resp.Jobs...)
	}
	return results, nil
}

// reportJobDeletions prints the results, and returns an error if any job was rejected.
func reportJobDeletions(a *clibase.App, f *removeFlags, results []*pb.JobDeletion) error {
	var faults []*pb.Fault
	for _, result := range results {
		if result.Fault != nil {
			faults = append(faults, result.Fault)
		}
	}
	err := a.PrintResult(&f.output, &pb.DeleteJobsResponse{Jobs: results}, func() {
		for _, result := range results {
			if result.Fault == nil {
				a.Printf("%s %s\n", clibase.DeletedVerb(f.dryRun), result.JobId)
			}
			for _, version := range result.KeptVersions {
				a.Printf("  the written files in %s are kept, because the version is pinned or tagged\n", version)
			}
		}
	})
	switch {
	case err != nil || len(faults) == 0:
		return err
	case len(results) == 1:
		return fault.Of(faults[0])
	}
	for _, one := range faults {
		a.Eprintf("llmos: %s\n", one.Message)
	}
	return fault.New(faults[0].Kind, "cannot delete %d of the %d jobs", len(faults), len(results)).Hint("%s", faults[0].Hint)
}

// selectJobsToRemove returns the IDs of the finished jobs that the flags select. It omits the jobs that
// are deleted with their parent.
func selectJobsToRemove(ctx context.Context, a *clibase.App, s *clibase.Session, f *removeFlags) (ids []string, err error) {
	owner := f.user
	if owner == "" {
		ctx, cancel := context.WithTimeout(ctx, f.conn.Timeout)
		defer cancel()
		if owner, err = a.CallerID(ctx, s); err != nil {
			return nil, err
		}
	}
	req := &pb.ListJobsRequest{All: true, Gathered: true, Label: f.labels, User: owner, StoredOnly: true, Brief: true}
	views, err := client.AllJobs(ctx, s.ListJobsWithin(f.conn.Timeout), req)
	if err != nil {
		return nil, err
	}
	selected := map[string]bool{}
	for _, view := range views {
		job := view.Job
		isOwned := f.user != "" || job.User == owner // an empty user filter would match every job
		isOld := client.Finished(job.State) && f.olderThan.Accepts(a.SinceUnixMilli(job.FinishedMs))
		if isOwned && isOld && !jobview.IsReplica(job) {
			selected[job.Id] = true
		} else if job.Parent != "" && !jobview.IsReplica(job) {
			delete(selected, job.Parent) // the deletion of a cron job would include this run
		}
	}
	for _, view := range views {
		if selected[view.Job.Id] && !selected[view.Job.Parent] {
			ids = append(ids, view.Job.Id)
		}
	}
	return ids, nil
}
