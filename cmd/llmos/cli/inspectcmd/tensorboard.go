package inspectcmd

import (
	"bufio"
	"context"
	"io"
	"os"
	"os/exec"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
)

const (
	eventRefreshInterval = 10 * time.Second
	tensorBoardStopGrace = 5 * time.Second
)

// tensorBoardURLPattern matches the line that TensorBoard prints when it is ready.
var tensorBoardURLPattern = lazyregexp.New(`^TensorBoard \S+ at (http://\S+)`)

// TensorboardCommand returns the command llmos tensorboard.
func TensorboardCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "tensorboard JOB...", Short: "Start TensorBoard for running or finished jobs", Args: clibase.RequireArgCount(1, maxComparedJobs, "1 to 100 jobs"),
		Long: `Start TensorBoard on your machine for the event files of jobs, and print its URL. A sweep or job array
stands for all of its jobs. The tensorboard program must be in your PATH. TensorBoard listens on
127.0.0.1 and runs until you press Ctrl-C.

llmos copies the files whose names contain "tfevents" from each job's working directory to a
temporary directory. While a job runs, llmos copies new events every 10 seconds.`,
		Example: "  llmos tensorboard train\n  llmos tensorboard --port 6007 sweep train-1"}
	var c clibase.ConnectionFlags
	var port uint16
	m := &eventMirror{a: a, runs: map[string]*mirroredRun{}}
	c.AddFlags(cmd)
	cmd.Flags().Uint16Var(&port, "port", 0, "listen on the local `PORT` (default: a free port)")
	cmd.Flags().Int32Var(&m.rank, "rank", 0, "show the event files of rank `N` (default: 0)")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		program, err := exec.LookPath("tensorboard")
		if err != nil {
			return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the tensorboard program is not in your PATH").Hint("install TensorBoard with: pip install tensorboard")
		}
		if m.s, err = a.OpenSession(cmd.Context(), &c); err != nil {
			return err
		}
		defer m.s.SaveAndClose()
		if m.dir, err = os.MkdirTemp("", "llmos-tensorboard-"); err != nil {
			return clibase.InvalidInputf("cannot create a temporary directory: %w", err).
				Hint("set TMPDIR to a directory that you can write to")
		}
		defer os.RemoveAll(m.dir)
		m.timeout = c.Timeout
		return serveTensorBoard(cmd.Context(), a, m, args, program, port)
	}
	return cmd
}

// serveTensorBoard copies the event files of the jobs, and keeps the copies current while TensorBoard runs.
func serveTensorBoard(ctx context.Context, a *clibase.App, m *eventMirror, jobs []string, program string, port uint16) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err := m.resolveJobs(ctx, jobs); err != nil {
		return err
	}
	isFinal, err := m.refresh(ctx)
	switch {
	case err != nil:
		return m.s.DiagnoseError(err)
	case isFinal && m.filesSeen == 0:
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "found no TensorBoard event files").Hint("write the event files below the job's working directory, as SummaryWriter(\"runs\") does")
	case m.filesSeen == 0:
		a.Eprintf("the jobs have written no event files yet\n")
	}
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for !isFinal {
			select {
			case <-ctx.Done():
				return
			case <-time.After(eventRefreshInterval):
				isFinal, _ = m.refresh(ctx) // the next refresh retries, and TensorBoard keeps its data
			}
		}
	}()
	err = runTensorBoard(ctx, a, program, m.logDir(), port)
	cancel()
	<-stopped
	return err
}

// runTensorBoard runs TensorBoard until it exits or ctx is done. It prints the URL to standard
// output, and TensorBoard's other output to standard error.
func runTensorBoard(ctx context.Context, a *clibase.App, program, logDir string, port uint16) error {
	// Each attempt of a job adds an event file, and the files of a directory arrive in any order.
	board := exec.CommandContext(ctx, program, "--logdir", logDir, "--host", "127.0.0.1", "--port", strconv.Itoa(int(port)), "--reload_multifile", "true")
	board.Cancel = func() error { return board.Process.Signal(os.Interrupt) }
	board.WaitDelay = tensorBoardStopGrace
	output, outputEnd := io.Pipe()
	board.Stdout, board.Stderr = outputEnd, outputEnd
	exited := make(chan error, 1)
	go func() {
		exited <- board.Run()
		outputEnd.Close()
	}()
	for lines := bufio.NewScanner(output); lines.Scan(); {
		if match := tensorBoardURLPattern().FindStringSubmatch(lines.Text()); match != nil {
			a.PrintData("%s\n", match[1])
			a.Eprintf("TensorBoard is running; press Ctrl-C to stop\n")
		} else {
			a.EprintData("%s\n", lines.Text())
		}
	}
	_, _ = io.Copy(io.Discard, output) // the scanner stops at a very long line
	if err := <-exited; err != nil && ctx.Err() == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "TensorBoard failed: %v", err).Hint("see TensorBoard's output above")
	}
	return nil
}
