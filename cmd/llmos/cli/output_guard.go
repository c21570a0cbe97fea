package cli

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

// runGuarded calls run with a copy of a that has guarded output. It reports the errors of the
// command and of the output, and returns the exit code.
func (a *app) runGuarded(ctx context.Context, run func(context.Context, *app) error) int {
	commandCtx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	g := &outputGuard{stdout: a.out, cancel: cancel}
	guarded := *a
	guarded.guard, guarded.out, guarded.errOut = g, guardedWriter{to: a.out, guard: g}, guardedWriter{to: a.errOut, guard: g, isStderr: true}
	err := run(commandCtx, &guarded)
	unguarded := *a
	unguarded.clusterFlags = guarded.clusterFlags // for the hint of err
	a = &unguarded
	g.mu.Lock()
	writeErr := g.err
	g.mu.Unlock()
	if writeErr == nil {
		return a.reportError(ctx, err)
	}
	code := exitFailed
	if err != nil && !errors.Is(err, writeErr) && !errors.Is(context.Cause(commandCtx), errOutputFailed) {
		code = max(a.reportError(ctx, err), exitFailed)
	}
	if pathErr := (*fs.PathError)(nil); errors.As(writeErr, &pathErr) {
		writeErr = pathErr.Err
	}
	t := a.stderrColorizer()
	a.eprintf("%s cannot write the output: %v\n", t.colorize(colorRed, "llmos:"), writeErr)
	a.eprintf("%s redirect the output to a writable file; any change that the command made is still in effect\n", t.colorize(styleFaint, "hint:"))
	return code
}

// stopIfOutputFails cancels the command's context after a failed write. A command that runs until
// it is interrupted calls this method.
func (a *app) stopIfOutputFails() {
	a.guard.update(func(g *outputGuard) { g.stopOnFailure = true })
}

// followOutput prepares a command that only waits for something to print. The command ends after a
// failed write, and also when the reader closes the pipe while the command is idle. streamsLogs
// means that standard error carries task output.
func (a *app) followOutput(ctx context.Context, streamsLogs bool) {
	a.guard.update(func(g *outputGuard) { g.stopOnFailure, g.following = true, streamsLogs })
	f, isFile := a.guard.stdout.(*os.File)
	if !isFile {
		return
	}
	out := a.out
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
