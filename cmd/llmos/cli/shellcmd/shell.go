package shellcmd

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/execcmd"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/cmd/llmos/cli/runcmd"
	"llmos/cmd/llmos/taskattach"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// defaultShellIdleTimeout is the default of --idle, after which an unused shell job is stopped.
const defaultShellIdleTimeout = 30 * time.Minute

// shellFlags holds the flags of `llmos shell`.
type shellFlags struct {
	run  runcmd.RunFlags
	idle time.Duration
	keep bool
}

// ShellCommand returns the command llmos shell.
func ShellCommand(a *clibase.App) *cobra.Command {
	f := &shellFlags{}
	cmd := &cobra.Command{
		Use: "shell [-- COMMAND [ARGUMENT...]]", Short: "Start an interactive shell on a cluster node",
		Long: `Start a job with the requested resources, and open an interactive shell in the job. If you pass a
command after "--", llmos runs that command instead of a shell.

The job keeps its GPUs until you exit the shell. llmos stops the shell's job after the --idle period
passes with no user, CPU or GPU activity.

If you close the window or lose the connection, the shell keeps running. Reconnect with
"llmos attach".`,
		Example: "  llmos shell --gpus 1\n  llmos shell --gpus 1 --memory 32Gi -- python\n  llmos shell --keep --gpus 1",
		Args: func(cmd *cobra.Command, args []string) error {
			if dash := cmd.ArgsLenAtDash(); len(args) > 0 && dash != 0 {
				return clibase.InvalidInputf("%s requires -- before the command", cmd.CommandPath()).Hint("run: llmos shell -- %s", strings.Join(args, " "))
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error { return runShell(a, cmd, f, args) },
	}
	f.addFlags(cmd)
	f.run.AddContinueFlag(cmd)
	f.run.Spec.AddInteractiveFlags(cmd.Flags())
	return cmd
}

func (f *shellFlags) addFlags(cmd *cobra.Command) {
	f.run.Conn.AddFlags(cmd)
	flags := cmd.Flags()
	flags.SortFlags = false
	cmd.SetUsageFunc(jobsubmit.PrintJobCommandUsage)
	flags.DurationVar(&f.idle, "idle", defaultShellIdleTimeout, "stop the shell's job after `DURATION` with no user, CPU or GPU activity")
	flags.BoolVar(&f.keep, "keep", false, "keep the job running after the shell exits")
}

func (f *shellFlags) checkIdleTimeout() error {
	if f.idle < time.Second {
		return clibase.InvalidInputf("invalid --idle %s: must be at least 1s", f.idle).
			Hint("use a longer duration, or omit --idle for the default of %s", defaultShellIdleTimeout)
	}
	return nil
}

func runShell(a *clibase.App, cmd *cobra.Command, f *shellFlags, args []string) error {
	spec, err := jobsubmit.SpecForInteractiveJob(a, cmd.Flags(), &f.run.Spec, "shell", taskconventions.ShellCommand())
	if err != nil {
		return err
	}
	if err := f.checkIdleTimeout(); err != nil {
		return err
	}
	spec.Roles[0].IdleAfterMs = f.idle.Milliseconds()
	ctx := cmd.Context()
	s, err := a.OpenSession(ctx, &f.run.Conn)
	if err != nil {
		return err
	}
	defer s.SaveAndClose()
	if spec, err = runcmd.PrepareInteractiveJob(a, cmd, s, &f.run, spec); err != nil {
		return err
	}
	return startShell(ctx, a, s, f, spec, args)
}

// startShell submits a shell job, and runs a shell or the command args in the job.
func startShell(ctx context.Context, a *clibase.App, s *clibase.Session, f *shellFlags, spec *pb.JobSpec, args []string) error {
	f.run.RequestID = clibase.NewRequestID()
	resp, err := runcmd.SubmitJob(ctx, a, s, &f.run, f.run.RequestID, spec)
	if err != nil {
		return err
	}
	job := resp.JobId
	if err := waitForShellJobStart(ctx, a, s, job); err != nil {
		execcmd.StopOrDetachShellJob(a, s, job, true)
		return err
	}
	if f.keep {
		a.Eprintf("%s is running, and continues after you exit the shell; to stop the job, run: llmos stop %s\n", job, job)
	} else {
		a.Eprintf("%s is running; exit the shell to stop the job\n", job)
	}
	err = execcmd.ExecInTask(ctx, a, s, &pb.ExecStart{JobId: job, Command: args, EndsJob: !f.keep}, true)
	if !taskattach.IsJobEnding(err) {
		execcmd.StopOrDetachShellJob(a, s, job, execcmd.ExecExitedOnItsOwn(ctx, err) && !f.keep)
	}
	return err
}

// errJobStarted stops the watch when the job is running.
var errJobStarted = errors.New("the shell job has started")

// waitForShellJobStart waits until the job is running, and prints the pending reason meanwhile.
func waitForShellJobStart(ctx context.Context, a *clibase.App, s *clibase.Session, job string) error {
	reported := ""
	err := s.WatchJob(ctx, job, func(v *pb.JobView) error {
		if v.GetJob().GetState() == pb.JobState_JOB_STATE_RUNNING && v.GetJob().GetStartedMs() > 0 {
			return errJobStarted
		}
		if reason := clibase.SanitizeLine(v.WaitingReason); v.GetJob().GetState() == pb.JobState_JOB_STATE_PENDING && reason != "" && reason != reported {
			reported = reason
			a.Eprintf("%s is pending: %s\n", job, reason)
		}
		return nil
	})
	switch {
	case errors.Is(err, errJobStarted):
		return nil
	case ctx.Err() != nil:
		return clibase.ExitStatus(clibase.ExitInterrupted)
	case err != nil:
		return s.DiagnoseError(err)
	}
	return clibase.InvalidInputf("job %s finished before the shell started", job).Hint("for details, run llmos ps -a or llmos logs %s", job)
}
