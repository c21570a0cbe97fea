package execcmd

import (
	"context"
	"errors"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/taskattach"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// execStdinChunkSize is the maximum number of input bytes per message.
const execStdinChunkSize = 32 << 10

// execFlags holds the flags of `llmos exec`.
type execFlags struct {
	conn       clibase.ConnectionFlags
	noTerminal bool // do not allocate a remote terminal
	noInput    bool // do not read standard input
}

// ExecCommand returns the command llmos exec.
func ExecCommand(a *clibase.App) *cobra.Command {
	e := &execFlags{}
	cmd := &cobra.Command{
		Use: "exec JOB[.RANK] [-- COMMAND [ARGUMENT...]]", Short: "Run a command or a shell inside a running task",
		Long: `Run a command inside a running task of a job. COMMAND runs with the task's user, working directory,
environment variables, GPUs and resource limits. Without COMMAND, llmos starts a shell. Without
RANK, llmos uses rank 0.

"llmos exec" exits with the command's exit code. llmos stops COMMAND when the task ends.

An interactive terminal session keeps running after you close the window or lose the connection.
Reconnect to the session with "llmos attach". A command without a terminal is stopped when
"llmos exec" exits.

"llmos exec" forwards all standard input to the command. In a shell loop that reads standard input,
use -n so that the command does not consume the loop's input.`,
		Example: "  llmos exec train-1\n  llmos exec train-1.3 -- nvidia-smi\n  tar c code | llmos exec train-1 -- tar x",
		Args:    validateExecArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			job, rank, err := parseJobAndRank(args[0])
			if err != nil {
				return err
			}
			s, err := a.OpenSession(cmd.Context(), &e.conn)
			if err != nil {
				return err
			}
			defer s.SaveAndClose()
			id, err := clibase.ResolveJobID(cmd.Context(), s, &e.conn, job)
			if err != nil {
				return err
			}
			if e.noInput {
				a.In = strings.NewReader("")
			}
			return ExecInTask(cmd.Context(), a, s, &pb.ExecStart{JobId: id, Rank: rank, Command: args[1:]}, !e.noTerminal)
		},
	}
	e.conn.AddFlags(cmd)
	cmd.Flags().BoolVarP(&e.noTerminal, "no-terminal", "T", false, "do not allocate a terminal (TTY) for the command")
	cmd.Flags().BoolVarP(&e.noInput, "no-input", "n", false, "do not forward standard input to the command")
	return cmd
}

func validateExecArgs(cmd *cobra.Command, args []string) error {
	if dash := cmd.ArgsLenAtDash(); len(args) == 0 || (dash >= 0 && dash != 1) || (dash < 0 && len(args) > 1) {
		return clibase.InvalidInputf("%s takes one job, optionally followed by -- and a command", cmd.CommandPath()).Hint("for example: llmos exec train-1 -- nvidia-smi")
	}
	return nil
}

// parseJobAndRank parses JOB or JOB.RANK. The rank defaults to 0.
func parseJobAndRank(text string) (job string, rank int32, err error) {
	job, number, found := strings.Cut(text, ".")
	if !found {
		return job, 0, nil
	}
	n, err := strconv.ParseInt(number, 10, 32)
	if err != nil || n < 0 || job == "" {
		return "", 0, clibase.InvalidInputf("invalid task %q", text).Hint("use JOB.RANK, such as train-1.3; ranks start at 0")
	}
	return job, int32(n), nil
}

// ExecInTask runs a command inside a task, connected to the CLI's standard streams.
func ExecInTask(ctx context.Context, a *clibase.App, s *clibase.Session, start *pb.ExecStart, terminal bool) error {
	if terminal && taskattach.InteractiveTTY(a.In, a.OutTTY) != nil {
		start.TerminalId = clibase.NewRequestID()
		_, err := attachTerminal(ctx, a, s, start)
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := s.Exec(ctx)
	if err == nil {
		err = stream.Send(&pb.ExecInput{Input: &pb.ExecInput_Start{Start: start}})
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return s.DiagnoseError(err)
	}
	end, err := (&execClient{a: a, stream: stream}).copyOutputUntilExit()
	return reportExecEnd(ctx, a, end, err)
}

// reportExecEnd prints the reason if the remote command was terminated, and returns a nonzero exit
// code as an ExitStatus.
func reportExecEnd(ctx context.Context, a *clibase.App, end *pb.ExecEnd, err error) error {
	if end.GetReason() != "" {
		a.Eprintf("llmos: %s\n", end.Reason)
	}
	switch {
	case end.GetCut():
		return taskattach.InterruptedError{Err: clibase.ExitStatus(end.ExitCode), JobEnding: end.JobEnds}
	case end.GetExitCode() != 0:
		return clibase.ExitStatus(end.ExitCode)
	case end == nil && ctx.Err() != nil:
		return clibase.ExitStatus(clibase.ExitInterrupted)
	}
	return err
}

// attachTerminal connects the local terminal to a remote command until the command exits or the CLI
// detaches.
func attachTerminal(ctx context.Context, a *clibase.App, s *clibase.Session, start *pb.ExecStart) (*taskattach.Terminal, error) {
	t := &taskattach.Terminal{OpenStream: func(ctx context.Context) (pb.ClusterService_ExecClient, error) { return s.Exec(ctx) }, TTY: taskattach.InteractiveTTY(a.In, a.OutTTY), Out: a.UnfilteredOut()}
	if t.TTY == nil {
		return t, clibase.InvalidInputf("an interactive session requires a terminal").Hint("to run a command without a terminal, use: llmos exec JOB -- COMMAND")
	}
	restore, err := taskattach.EnableRawMode(t.TTY)
	if err != nil {
		return t, err
	}
	start.Terminal, start.Term, start.Visitor = true, a.Getenv("TERM"), clibase.NewRequestID()
	end, err := t.Attach(ctx, start)
	restore()
	if end == nil && err == nil {
		if !start.EndsJob && !t.EndsJob {
			a.Eprintf("\ndetached; the session keeps running. To reconnect, run: llmos attach %s.%d\n", start.JobId, start.Rank)
		}
		return t, taskattach.InterruptedError{Err: clibase.ExitStatus(clibase.ExitInterrupted)}
	}
	return t, reportExecEnd(ctx, a, end, err)
}

// execClient is the client side of a remote command that has no terminal.
type execClient struct {
	a      *clibase.App
	stream pb.ClusterService_ExecClient
}

// forwardStdin copies standard input to the stream. It can stay blocked in one read after the
// command has exited.
func (c *execClient) forwardStdin() {
	for buf := make([]byte, execStdinChunkSize); ; {
		n, err := c.a.In.Read(buf)
		if n > 0 && c.stream.Send(&pb.ExecInput{Input: &pb.ExecInput_Stdin{Stdin: append([]byte(nil), buf[:n]...)}}) != nil {
			return
		}
		if err != nil {
			_ = c.stream.Send(&pb.ExecInput{Input: &pb.ExecInput_StdinEnd{StdinEnd: true}})
			return
		}
	}
}

// copyOutputUntilExit copies the command's output to the local streams and returns the command's
// exit status.
func (c *execClient) copyOutputUntilExit() (*pb.ExecEnd, error) {
	for {
		out, err := c.stream.Recv()
		if err != nil {
			return nil, fault.Crossed(err, false)
		}
		switch out := out.GetOutput().(type) {
		case *pb.ExecOutput_Started:
			go c.forwardStdin()
		case *pb.ExecOutput_Stdout:
			_, err = c.a.Out.Write(out.Stdout)
		case *pb.ExecOutput_Stderr:
			_, err = c.a.ErrOut.Write(out.Stderr)
		case *pb.ExecOutput_End:
			return out.End, nil
		}
		if err != nil {
			return nil, err
		}
	}
}
