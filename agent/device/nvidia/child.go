package nvidia

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"

	"llmos/agent/childproc"
)

// childWaitDelay is how long to wait for an exited child's stderr to close. Another process may
// have inherited the pipe.
const childWaitDelay = time.Second

// nvmlChild is a running NVML child process. It supports one request at a time.
type nvmlChild struct {
	cmd     *exec.Cmd
	in      io.WriteCloser
	out     io.ReadCloser
	results chan childResult // receives one result per request
	exited  chan struct{}    // closed once the process is reaped
	stderr  *stderrCapture
}

type childResult struct {
	resp childResponse
	err  error
}

// childEnv returns the child's environment. It contains only the search paths needed to find the
// driver's library.
func childEnv() []string {
	env := []string{"PATH=" + os.Getenv("PATH")}
	if path, ok := os.LookupEnv("LD_LIBRARY_PATH"); ok {
		env = append(env, "LD_LIBRARY_PATH="+path)
	}
	return env
}

func startChild(command, env []string) (*nvmlChild, error) {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env, cmd.Dir = env, "/"
	text := &stderrCapture{}
	cmd.Stderr = text
	cmd.WaitDelay = childWaitDelay
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, fmt.Errorf("cannot start the NVML helper process: %w", err)
	}
	// Use os.Pipe, because cmd.Wait would close a StdoutPipe while it is still being read.
	out, childEnd, err := os.Pipe()
	if err != nil {
		in.Close()
		return nil, fmt.Errorf("cannot start the NVML helper process: %w", err)
	}
	cmd.Stdout = childEnd
	err = childproc.Start(cmd)
	childEnd.Close()
	if err != nil {
		in.Close()
		out.Close()
		return nil, fmt.Errorf("cannot start the NVML helper process: %w", err)
	}
	c := &nvmlChild{cmd: cmd, in: in, out: out, results: make(chan childResult, 1), exited: make(chan struct{}), stderr: text}
	go func() {
		cmd.Wait()
		close(c.exited)
	}()
	return c, nil
}

// roundTrip sends a request and waits for the response or for ctx to be done. After an error the
// child is unusable and the caller must kill it.
func (c *nvmlChild) roundTrip(ctx context.Context, q childRequest) (childResponse, error) {
	go func() {
		var r childResult
		if r.err = writeFrame(c.in, q); r.err == nil {
			r.err = readFrame(c.out, &r.resp)
		}
		c.results <- r
	}()
	select {
	case r := <-c.results:
		if r.err != nil {
			return childResponse{}, c.killAndExplain(ctx, r.err)
		}
		return r.resp, nil
	case <-ctx.Done():
		return childResponse{}, context.Cause(ctx)
	}
}

// killAndExplain kills the child after the pipe error err. It returns an error that includes the
// child's exit status and stderr.
func (c *nvmlChild) killAndExplain(ctx context.Context, err error) error {
	c.in.Close()
	c.cmd.Process.Kill()
	select {
	case <-c.exited:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	text := fmt.Sprintf("the NVML helper process exited unexpectedly (%v): %v", c.cmd.ProcessState, err)
	if stderr := c.stderr.String(); stderr != "" {
		text += ": " + stderr
	}
	return fmt.Errorf("%s", text)
}

// kill kills the child without waiting, because a process stuck in the driver cannot exit until the
// driver returns. It also closes the pipes, which unblocks the goroutine of a pending request.
func (c *nvmlChild) kill() {
	c.in.Close()
	c.cmd.Process.Kill()
	c.out.Close()
}

// stderrCapture keeps the first bytes that a child writes to its standard error.
type stderrCapture struct {
	mu   sync.Mutex
	text []byte
}

// Write stores as much of b as fits. It never returns an error.
func (c *stderrCapture) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.text = append(c.text, b[:min(len(b), maxChildStderrBytes-len(c.text))]...)
	return len(b), nil
}

// String returns the captured text as a single line.
func (c *stderrCapture) String() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return strings.Join(strings.Fields(string(c.text)), " ")
}
