package runcmd

import (
	"context"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// This file implements `llmos update`, which changes jobs after submission. The servers validate
// and apply the change.

const clearFlagValue = "none" // flag value that clears a setting

// updateFlags holds the flags of `llmos update`, which are named after the job file fields.
type updateFlags struct {
	priority, queue, timeLimit, deadline  string
	after                                 []string
	hold, release, requeue, first, dryRun bool
}

// UpdateCommand returns the `llmos update` command.
func UpdateCommand(a *clibase.App) *cobra.Command {
	t := &updateFlags{}
	cmd := &cobra.Command{Use: "update JOB...", Short: "Change the priority, queue or limits of submitted jobs", Args: clibase.RequireArgCount(1, -1, "one or more jobs"),
		Long: `Change the scheduling settings of submitted jobs. The jobs keep their queue position and their
progress. If any of the named jobs cannot be changed, no job changes.

For a running job, you can change only the priority, the time limit and the deadline. For a job
array, the change applies to all unfinished jobs of the array. To update a service, use
"llmos serve".

You must be the job's owner or an operator of the job's queue.`,
		Example: "  llmos update train --priority high\n  llmos update sweep eval --queue vision --time-limit 2h --dry-run\n" +
			"  llmos update train --hold\n  llmos update train --release --first"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	f := cmd.Flags()
	f.SortFlags = false
	f.StringVar(&t.priority, "priority", "", "change the job's priority to `PRIORITY`: low, normal, high, urgent, or a number from 0 to 100")
	f.StringVar(&t.queue, "queue", "", "move a pending job to `QUEUE`")
	f.StringVar(&t.timeLimit, "time-limit", "", "change the time limit to `DURATION`, such as 2h, counted from the job's start; to remove the limit, use --time-limit none")
	f.StringVar(&t.deadline, "deadline", "", "change the job's deadline to `TIME`, such as 2026-12-01T08:00; to remove the deadline, use --deadline none")
	f.StringArrayVar(&t.after, "after", nil, "replace the job's dependencies with `JOB`, in the format of \"llmos run --after\" (repeatable); to remove all dependencies, use --after none")
	f.BoolVar(&t.hold, "hold", false, "hold a pending job, so that the job does not start until you use --release")
	f.BoolVar(&t.release, "release", false, "release a held job, so that the scheduler can start the job")
	f.BoolVar(&t.requeue, "requeue", false, "stop the tasks of a running job and queue the job again, without using a retry")
	f.BoolVar(&t.first, "first", false, "move the job ahead of your other pending jobs that have the same queue and priority")
	f.BoolVar(&t.dryRun, "dry-run", false, "print the effects of the update without applying it")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		change, err := t.buildJobChange(cmd.Flags().Changed, a.Location)
		if err != nil {
			return err
		}
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := s.UpdateJobs(ctx, &pb.UpdateJobsRequest{JobIds: args, Change: change, DryRun: t.dryRun})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() {
				for _, effect := range resp.Effects {
					a.Printf("%s\n", effect)
				}
				if t.dryRun {
					a.Eprintf("dry run: no changes were applied\n")
				}
			})
		})
	}
	return cmd
}

// buildJobChange builds the change from the flags that the user set.
func (f *updateFlags) buildJobChange(given func(string) bool, zone *time.Location) (*pb.JobChange, error) {
	c := &pb.JobChange{First: f.first, Requeue: f.requeue}
	if f.hold && f.release {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "a job cannot be held and released at the same time").Hint("omit either --hold or --release").At("--hold", 0)
	}
	if f.hold || f.release {
		c.Held = proto.Bool(f.hold)
	}
	if given("priority") {
		priority, err := jobspec.ParsePriority(f.priority)
		if err != nil {
			return nil, fault.From(err).At("--priority", 0)
		}
		c.Priority = &priority
	}
	if given("queue") {
		c.Queue = &f.queue
	}
	for _, flag := range []struct {
		name, text string
		parse      func(string) (int64, error)
		into       **int64
	}{
		{"time-limit", f.timeLimit, jobspec.ParseDuration, &c.TimeLimitMs},
		{"deadline", f.deadline, func(text string) (int64, error) { return jobspec.ParseTime(text, zone) }, &c.DeadlineMs},
	} {
		if !given(flag.name) {
			continue
		}
		*flag.into = proto.Int64(0)
		if flag.text == clearFlagValue {
			continue
		}
		ms, err := flag.parse(flag.text)
		if err != nil {
			return nil, fault.From(err).At("--"+flag.name, 0)
		}
		*flag.into = &ms
	}
	if given("after") {
		c.After = &pb.Dependencies{}
		for _, text := range f.after {
			if text == clearFlagValue && len(f.after) == 1 {
				break
			}
			dep, err := jobspec.ParseDependency(text)
			if err != nil {
				return nil, fault.From(err).At("--after", 0)
			}
			c.After.After = append(c.After.After, dep)
		}
	}
	if proto.Equal(c, &pb.JobChange{}) {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "no change was specified").Hint("add a flag such as --priority high; to list the flags, run: llmos update --help")
	}
	return c, nil
}
