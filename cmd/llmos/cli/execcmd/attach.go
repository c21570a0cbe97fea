package execcmd

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/taskattach"
	pb "llmos/proto/llmos/v1"
)

// AttachCommand returns the `llmos attach` command, which reconnects to a detached terminal.
func AttachCommand(a *clibase.App) *cobra.Command {
	c := &clibase.ConnectionFlags{}
	cmd := &cobra.Command{Use: "attach [JOB[.RANK]]", Short: "Reconnect to a detached shell session", Args: clibase.RequireArgCount(0, 1, "at most one job (default: your most recent shell)"),
		Long: `Reconnect to a terminal session that "llmos shell" or "llmos exec" started. A terminal session keeps
running after you close the window or lose the connection. Without JOB, the command reconnects to
your most recent "llmos shell" job.

If another client is attached to the session, llmos disconnects that client. To open an additional
terminal without disconnecting another client, run "llmos exec JOB".`,
		Example: "  llmos attach\n  llmos attach train-1.3",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.OpenSession(cmd.Context(), c)
			if err != nil {
				return err
			}
			defer s.SaveAndClose()
			start := &pb.ExecStart{Return: &pb.ExecReturn{Take: true}}
			if len(args) == 0 {
				start.JobId, err = taskattach.FindLatestShellJob(cmd.Context(), s.ClusterServiceClient, s.Creds.Identity().MemberID)
			} else if start.JobId, start.Rank, err = parseJobAndRank(args[0]); err == nil {
				start.JobId, err = clibase.ResolveJobID(cmd.Context(), s, c, start.JobId)
			}
			if err != nil {
				return err
			}
			t, err := attachTerminal(cmd.Context(), a, s, start)
			if t.EndsJob && !taskattach.IsJobEnding(err) {
				StopOrDetachShellJob(a, s, start.JobId, ExecExitedOnItsOwn(cmd.Context(), err))
			}
			return err
		}}
	c.AddFlags(cmd)
	return cmd
}

// ExecExitedOnItsOwn reports whether err means that the remote command exited, as opposed to being
// interrupted or disconnected.
func ExecExitedOnItsOwn(ctx context.Context, err error) bool {
	var status clibase.ExitStatus
	var cut taskattach.InterruptedError
	return err == nil || errors.As(err, &status) && !errors.As(err, &cut) && ctx.Err() == nil
}

// StopOrDetachShellJob stops the job if end is true, and otherwise prints how to reattach.
func StopOrDetachShellJob(a *clibase.App, s *clibase.Session, job string, end bool) {
	if !end {
		a.Eprintf("%s is still running\n  llmos attach %s  # reconnect to the shell\n  llmos exec %s    # open another shell\n  llmos stop %s    # stop the job\n", job, job, job, job)
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), clibase.DefaultCallTimeout)
	defer cancel()
	if _, err := s.StopJob(ctx, &pb.StopJobRequest{JobId: job, Reason: "the shell exited"}); err != nil {
		a.Eprintf("llmos: cannot stop job %s: %v\n", job, err)
	}
}
