package envbuild

import (
	"context"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// This file runs the programs of a build, and writes the build's log.

// quietInterval is how long a step can print nothing before the log reports that it still runs.
const quietInterval = 15 * time.Second

// outputWaitDelay limits the wait for a background process that keeps a finished command's output open.
const outputWaitDelay = 2 * time.Second

// buildLog is the output of a build. It is safe for concurrent use.
type buildLog struct {
	mu        sync.Mutex
	out       io.Writer
	stepStart time.Time
	midLine   bool
	quiet     *time.Timer // nil after close
}

func newBuildLog(out io.Writer) *buildLog {
	l := &buildLog{out: out, stepStart: time.Now()}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.quiet = time.AfterFunc(quietInterval, l.reportElapsed)
	return l
}

func (l *buildLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.quiet != nil && len(p) > 0 {
		l.quiet.Reset(quietInterval)
		l.midLine = p[len(p)-1] != '\n'
	}
	return l.out.Write(p)
}

func (l *buildLog) printf(format string, args ...any) { _, _ = fmt.Fprintf(l, format+"\n", args...) }

// step logs the start of a step.
func (l *buildLog) step(text string) {
	l.printf("%s", text)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stepStart = time.Now()
}

func (l *buildLog) reportElapsed() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.quiet == nil {
		return
	}
	if l.quiet.Reset(quietInterval); !l.midLine {
		_, _ = fmt.Fprintf(l.out, "still working on this step after %s\n", time.Since(l.stepStart).Round(time.Second))
	}
}

func (l *buildLog) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.quiet.Stop()
	l.quiet = nil
}

func (b *builder) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Env, cmd.WaitDelay = b.dir, b.Env, outputWaitDelay
	return cmd
}

// run runs a program and copies the command line and the output to the log.
func (b *builder) run(ctx context.Context, program string, args ...string) error {
	return b.runLogged(b.command(ctx, program, args...), io.Discard)
}

// runLogged is like run, and also copies the output to w.
func (b *builder) runLogged(cmd *exec.Cmd, w io.Writer) error {
	b.log.step(strings.Join(slices.Concat([]string{"+", filepath.Base(cmd.Path)}, cmd.Args[1:]), " "))
	cmd.Stdout = io.MultiWriter(b.log, w)
	cmd.Stderr = cmd.Stdout
	if err := cmd.Run(); err != exec.ErrWaitDelay {
		return err
	}
	return nil
}

// outputStart keeps the first bytes of a program's output.
type outputStart struct{ text []byte }

func (o *outputStart) Write(p []byte) (int, error) {
	const maxBytes = 16 << 10
	o.text = append(o.text, p[:min(len(p), maxBytes-len(o.text))]...)
	return len(p), nil
}

// findProgram returns the path of the first executable file with the given name in dirs, or "".
func findProgram(name string, dirs []string) string {
	for _, dir := range dirs {
		if path, err := exec.LookPath(filepath.Join(dir, name)); err == nil && filepath.IsAbs(path) {
			return path
		}
	}
	return ""
}

// lookupEnv returns the last value of a variable in env, or "".
func lookupEnv(env []string, name string) string {
	for _, v := range slices.Backward(env) {
		if value, ok := strings.CutPrefix(v, name+"="); ok {
			return value
		}
	}
	return ""
}
