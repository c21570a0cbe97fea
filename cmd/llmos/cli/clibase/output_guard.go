package clibase

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"sync"
	"time"

	"llmos/proto/util/ctxtime"
)

// This file makes every command fail if its output cannot be written, so that commands do not need
// to check each write.

// pipeCheckInterval is how often a follow command checks that its output still has a reader.
const pipeCheckInterval = time.Second

// outputGuard records the first failed write of one command. By default the command continues, so
// that a command with several changes does not stop between them.
type outputGuard struct {
	stdout io.Writer // without the guard
	cancel context.CancelCauseFunc

	mu            sync.Mutex
	err           error
	stopOnFailure bool // cancel the command after a failed write
	following     bool // standard error carries task output, so failures there count too
}

// errOutputFailed is the cancellation cause of a command whose output cannot be written.
var errOutputFailed = errors.New("cannot write the output")

// guardedWriter reports failed writes to an outputGuard.
type guardedWriter struct {
	to       io.Writer
	guard    *outputGuard
	isStderr bool
}

// Write implements io.Writer.
func (w guardedWriter) Write(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	n, err := w.to.Write(p)
	if err != nil {
		w.guard.update(func(g *outputGuard) {
			if g.err == nil && (!w.isStderr || g.following) {
				g.err = err
			}
		})
	}
	return n, err
}

// update applies change under the lock, and cancels the command if the new state requires it.
func (g *outputGuard) update(change func(*outputGuard)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if change(g); g.err != nil && g.stopOnFailure {
		g.cancel(errOutputFailed)
	}
}

// RunGuarded calls run with a copy of a that has guarded output. It reports the errors of the
// command and of the output, and returns the exit code.
func (a *App) RunGuarded(ctx context.Context, run func(context.Context, *App) error) int {
	commandCtx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	g := &outputGuard{stdout: a.Out, cancel: cancel}
	guarded := *a
	guarded.guard, guarded.Out, guarded.ErrOut = g, guardedWriter{to: a.Out, guard: g}, guardedWriter{to: a.ErrOut, guard: g, isStderr: true}
	err := run(commandCtx, &guarded)
	unguarded := *a
	unguarded.ClusterFlags = guarded.ClusterFlags // for the hint of err
	a = &unguarded
	g.mu.Lock()
	writeErr := g.err
	g.mu.Unlock()
	if writeErr == nil {
		return a.ReportError(ctx, err)
	}
	code := ExitFailed
	if err != nil && !errors.Is(err, writeErr) && !errors.Is(context.Cause(commandCtx), errOutputFailed) {
		code = max(a.ReportError(ctx, err), ExitFailed)
	}
	if pathErr := (*fs.PathError)(nil); errors.As(writeErr, &pathErr) {
		writeErr = pathErr.Err
	}
	t := a.StderrColorizer()
	a.Eprintf("%s cannot write the output: %v\n", t.Colorize(ColorRed, "llmos:"), writeErr)
	a.Eprintf("%s redirect the output to a writable file; any change that the command made is still in effect\n", t.Colorize(StyleFaint, "hint:"))
	return code
}

// StopIfOutputFails cancels the command's context after a failed write. A command that runs until
// it is interrupted calls this method.
func (a *App) StopIfOutputFails() {
	a.guard.update(func(g *outputGuard) { g.stopOnFailure = true })
}

// FollowOutput prepares a command that only waits for something to print. The command ends after a
// failed write, and also when the reader closes the pipe while the command is idle. streamsLogs
// means that standard error carries task output.
func (a *App) FollowOutput(ctx context.Context, streamsLogs bool) {
	a.guard.update(func(g *outputGuard) { g.stopOnFailure, g.following = true, streamsLogs })
	f, isFile := a.guard.stdout.(*os.File)
	if !isFile {
		return
	}
	out := a.Out
	go func() {
		for ctxtime.Sleep(ctx, pipeCheckInterval) == nil {
			if isReaderGone(f) {
				// The write fails and raises SIGPIPE, as the command's next write would.
				_, _ = io.WriteString(out, "\n")
				return
			}
		}
	}()
}
