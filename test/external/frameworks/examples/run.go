package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"llmos/test/harness/rig"
)

// lastLines is the number of final output lines that are searched for the cause of a failure.
const lastLines = 200

// environmentFailures lists failures that the test machine causes because it lacks network access,
// CPU cores or a GPU.
var environmentFailures = []struct {
	what    string
	printed *regexp.Regexp
}{
	{"stops for a download", regexp.MustCompile(`URLError|ConnectionError|ConnectError|name resolution|Name or service not known|Network is unreachable|Error downloading|LocalEntryNotFound|OfflineMode|doesn't exist on the Hugging Face Hub either|couldn't connect to|Couldn't reach`)},
	{"stops for cores", regexp.MustCompile(`not enough slots available`)}, // Open MPI has one slot per core or per task
	{"stops for a GPU", regexp.MustCompile(`No CUDA GPUs|Cuda is not available|No slot .* specified on host|not compiled with CUDA|NVIDIA driver|sufficient \d+ gpus|no accelerator|No supported gpu backend|[Rr]equires? .*(GPU|CUDA|accelerator)`)},
}

// cluster is an `llmos dev` process with its own directories and ports.
type cluster struct {
	program, dir string
	dev          *exec.Cmd
}

func startCluster(ctx context.Context, bin string) (*cluster, error) {
	program, err := filepath.Abs(filepath.Join(bin, "llmos"))
	if err != nil {
		return nil, err
	}
	folder, err := os.MkdirTemp("", "examples-")
	if err != nil {
		return nil, err
	}
	args := []string{"dev", "--data-dir", filepath.Join(folder, "dev"), "--client-dir", filepath.Join(folder, "client"), "--gateway", "none"}
	for _, name := range []string{"--listen", "--agent-listen"} {
		port, err := rig.FreePort()
		if err != nil {
			return nil, err
		}
		args = append(args, name, fmt.Sprintf("127.0.0.1:%d", port))
	}
	c := &cluster{program, folder, exec.Command(program, args...)}
	c.dev.Stderr = os.Stderr
	banner, err := c.dev.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := c.dev.Start(); err != nil {
		return nil, err
	}
	output := bufio.NewReader(banner)
	if _, err := output.ReadString('\n'); err != nil { // llmos dev prints its first line when ready
		c.stop()
		return nil, errors.New("llmos dev exited before the cluster was ready")
	}
	go func() { _, _ = io.Copy(io.Discard, output) }()
	return c, ctx.Err()
}

func (c *cluster) stop() {
	_ = c.dev.Process.Signal(os.Interrupt)
	_ = c.dev.Wait()
	_ = os.RemoveAll(c.dir)
}

func (c *cluster) llmos(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, c.program, args...)
	cmd.Env = append(os.Environ(), "LLMOS_CLIENT_DIR="+filepath.Join(c.dir, "client"))
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	return cmd
}

// runScript runs a script until its first training step and returns a description of the outcome.
func (c *cluster) runScript(ctx context.Context, name, workdir string, s script, flags []string, logs string, timeout time.Duration) (string, error) {
	short, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	args := slices.Concat([]string{"run", "--follow", "--name", name, "--workdir", workdir}, flags, []string{"--"}, strings.Fields(s.command))
	cmd := c.llmos(short, args...)
	printed, in := io.Pipe()
	cmd.Stdout, cmd.Stderr = in, in
	if err := cmd.Start(); err != nil {
		return "", err
	}
	ended := make(chan struct{})
	go func() { _ = cmd.Wait(); in.Close(); close(ended) }()
	var log io.Writer = io.Discard
	if logs != "" {
		f, err := os.Create(filepath.Join(logs, name+".log"))
		if err != nil {
			return "", err
		}
		defer f.Close()
		log = f
	}
	stop := func() {
		if out, err := c.llmos(ctx, "stop", name).CombinedOutput(); err != nil {
			fmt.Fprintf(os.Stderr, "stop %s: %s\n", name, out)
		}
	}
	last, stepped := scanOutput(io.TeeReader(printed, log), s.step, stop)
	<-ended
	if ctx.Err() != nil {
		return "", ctx.Err()
	}
	if short.Err() != nil && !stepped {
		stop()
		return "no step in " + timeout.String(), nil
	}
	return describeOutcome(last, stepped), nil
}

// scanOutput reads a script's output to the end and returns the last lines. It calls stop when a
// line first matches step.
func scanOutput(printed io.Reader, step *regexp.Regexp, stop func()) (last []string, stepped bool) {
	lines := bufio.NewReader(printed)
	for {
		line, err := lines.ReadString('\n')
		if !stepped && step.MatchString(line) {
			stepped = true
			stop()
		}
		if line = strings.TrimSpace(line); line != "" {
			last = append(last[max(0, len(last)-lastLines+1):], line)
		}
		if err != nil {
			return last, stepped
		}
	}
}

// describeOutcome briefly describes a script's result: it reached the first step, or why it exited
// earlier.
func describeOutcome(last []string, stepped bool) string {
	if stepped {
		return "first step"
	}
	for _, m := range environmentFailures {
		if slices.ContainsFunc(last, m.printed.MatchString) {
			return m.what
		}
	}
	output := "nothing"
	if len(last) > 0 {
		output = last[len(last)-1]
	}
	for _, line := range slices.Backward(last) {
		if strings.Contains(line, "Error") {
			output = line
			break
		}
	}
	return "**ends: " + output + "**"
}
