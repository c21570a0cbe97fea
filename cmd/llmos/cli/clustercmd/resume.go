package clustercmd

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/datacmd"
	pb "llmos/proto/llmos/v1"
)

const resumeLong = `Resume scheduling after you restore a cluster with "llmos server restore".

A restored cluster starts with scheduling paused, because the cluster has no record of jobs that
finished after the backup. Run "llmos resume --look" first to compare the jobs in the backup with
the tasks that are running now. "llmos resume" restarts every job that was running at the time of
the backup and is no longer running. Stop any job that must not run again before you resume.

The cluster adopts the checkpoints and artifact versions that the nodes stored after the backup.
"llmos resume --look" shows each job's newest checkpoint, the adopted artifact versions and the
quarantined content.

Tasks that started after the backup keep running, and their GPUs stay allocated. To stop the tasks
that are not in the backup, run "llmos stop --stray".`

// ResumeCommand returns the `llmos resume` command.
func ResumeCommand(a *clibase.App) *cobra.Command {
	var dryRun bool
	cmd := &cobra.Command{Use: "resume", Short: "Resume scheduling after restoring from a backup", Long: resumeLong, Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Example: "  llmos resume --look\n  llmos resume"}
	var c clibase.ConnectionFlags
	c.AddFlags(cmd)
	cmd.Flags().BoolVar(&dryRun, "look", false, "show which jobs would restart, without resuming scheduling")
	cmd.RunE = func(*cobra.Command, []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			found, err := pb.NewRecoveryServiceClient(s).Resume(ctx, &pb.ResumeRequest{Look: dryRun})
			if err == nil {
				a.Printf("%s", formatResumeResult(found, dryRun))
			}
			return err
		})
	}
	return cmd
}

// formatResumeResult describes the jobs, orphan tasks and unreachable nodes of a restored cluster.
func formatResumeResult(f *pb.ResumeResponse, dryRun bool) string {
	var b strings.Builder
	for _, j := range f.Jobs {
		state := "is running"
		switch {
		case j.Running < j.Tasks && j.Unknown > 0:
			state = fmt.Sprintf("unknown: %d tasks are on nodes that have not reconnected", j.Unknown)
		case j.Running == 0:
			state = "is no longer running and will restart"
		case j.Running < j.Tasks:
			state = fmt.Sprintf("is running with %d of %d tasks", j.Running, j.Tasks)
		}
		if j.SavedStep != nil {
			state += fmt.Sprintf("; its newest checkpoint is step %d", *j.SavedStep)
		}
		fmt.Fprintf(&b, "%s  %s\n", j.JobId, state)
	}
	for _, version := range f.AdoptedArtifacts {
		fmt.Fprintf(&b, "artifact %s  was missing from the backup and was adopted from a node\n", version)
	}
	for _, q := range f.Quarantined {
		fmt.Fprintf(&b, "%s  is quarantined on node %s; for details, run: llmos data quarantine\n", datacmd.DescribeQuarantined(q.Content),
			q.Node)
	}
	if len(f.QuarantineUnlisted) > 0 {
		fmt.Fprintf(&b, "the list of quarantined content is incomplete for these nodes: %s\n", strings.Join(f.QuarantineUnlisted, ", "))
	}
	for _, s := range f.Strays {
		fmt.Fprintf(&b, "%s  is not in the backup but is still running on node %s with %d devices\n", s.TaskId, s.Node, len(s.Devices))
	}
	if len(f.Silent) > 0 {
		fmt.Fprintf(&b, "nodes that have not reconnected yet: %s\n", strings.Join(f.Silent, ", "))
	}
	switch {
	case !f.Paused:
		b.WriteString("scheduling is not paused\n")
	case dryRun:
		b.WriteString("scheduling is paused; to resume scheduling, run: llmos resume\n")
	default:
		b.WriteString("scheduling has resumed\n")
	}
	return b.String()
}
