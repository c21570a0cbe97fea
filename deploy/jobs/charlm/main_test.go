package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"llmos/deploy/jobs/charlm/trainer"
)

// runAsCharlmEnvVar is the environment variable that makes the test binary run as charlm.
const runAsCharlmEnvVar = "CHARLM_TEST_RUN_MAIN"

func TestMain(m *testing.M) {
	if os.Getenv(runAsCharlmEnvVar) != "" {
		os.Exit(run(os.Args[1:], os.Stdout, os.Stderr))
	}
	os.Exit(m.Run())
}

// rank is one running charlm process of a test job.
type rank struct {
	cmd    *exec.Cmd
	out    *bufio.Reader
	stderr bytes.Buffer
}

// startGang starts one charlm process for each of world ranks. The ranks train on a generated text.
func startGang(t *testing.T, world int, epoch int, args ...string) []*rank {
	t.Helper()
	dir := t.TempDir()
	key := filepath.Join(dir, "key")
	if err := os.WriteFile(key, []byte(strings.Repeat("07", 32)), 0o400); err != nil {
		t.Fatal(err)
	}
	corpus := filepath.Join(dir, "text.md")
	if err := os.WriteFile(corpus, []byte(strings.Repeat("The quick brown fox jumps over the lazy dog. ", 1000)), 0o644); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := l.Addr().(*net.TCPAddr).Port
	l.Close()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	ranks := make([]*rank, world)
	for i := range ranks {
		r := &rank{cmd: exec.Command(self, append([]string{"-corpus", corpus, "-hidden", "16", "-batch", "32"}, args...)...)}
		r.cmd.Env = []string{runAsCharlmEnvVar + "=1", fmt.Sprintf("RANK=%d", i), fmt.Sprintf("WORLD_SIZE=%d", world), "MASTER_ADDR=127.0.0.1",
			fmt.Sprintf("MASTER_PORT=%d", port), "LLMOS_JOB_ID=charlm-1", fmt.Sprintf("LLMOS_EPOCH=%d", epoch), "LLMOS_ATTEMPT_KEY_FILE=" + key}
		r.cmd.Stderr = &r.stderr
		pipe, err := r.cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		r.out = bufio.NewReader(pipe)
		if err := r.cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { r.cmd.Process.Kill() })
		ranks[i] = r
	}
	return ranks
}

// readUntil reads a rank's output up to the first line that contains substring, and returns
// that line.
func (r *rank) readUntil(t *testing.T, substring string) string {
	t.Helper()
	for {
		line, err := r.out.ReadString('\n')
		if strings.Contains(line, substring) {
			return line
		}
		if err != nil {
			t.Fatalf("the output ended without a line that contains %q: %v; stderr: %s", substring, err, r.stderr.String())
		}
	}
}

// waitForExit waits for the rank to exit, and returns its exit code and remaining output.
func (r *rank) waitForExit(t *testing.T) (code int, rest string) {
	t.Helper()
	text, err := io.ReadAll(r.out)
	if err != nil {
		t.Fatal(err)
	}
	r.cmd.Wait()
	return r.cmd.ProcessState.ExitCode(), string(text)
}

var progressLinePattern = regexp.MustCompile(`^@llmos step=\d+ steps=\d+ loss=\d+\.\d+ tokens_per_s=\d+\n$`)

// TestGangResumesAfterStopAndRankLoss runs three attempts of one job as real processes. The first
// is stopped by a signal, the second loses a rank, and the third finishes.
func TestGangResumesAfterStopAndRankLoss(t *testing.T) {
	dir := t.TempDir()
	csv := filepath.Join(dir, "loss.csv")
	args := []string{"-checkpoint", dir, "-loss-log", csv, "-sample", "40", "-steps"}

	ranks := startGang(t, 3, 1, append(args, "1000000")...)
	if line := ranks[0].readUntil(t, "@llmos step=20 "); !progressLinePattern.MatchString(line) {
		t.Errorf("progress line = %q, want a match for %s", line, progressLinePattern)
	}
	for _, r := range ranks {
		r.cmd.Process.Signal(syscall.SIGTERM)
	}
	for i, r := range ranks {
		if code, _ := r.waitForExit(t); code != 143 {
			t.Errorf("rank %d exited with code %d, want 143; stderr: %s", i, code, r.stderr.String())
		}
	}

	ranks = startGang(t, 3, 2, append(args, "1000000")...)
	ranks[0].readUntil(t, "resumed from the checkpoint at step ")
	ranks[0].readUntil(t, "@llmos ")
	ranks[2].cmd.Process.Kill()
	for i, r := range ranks[:2] {
		code, _ := r.waitForExit(t)
		if code != exitPeerLost || !strings.Contains(r.stderr.String(), "rank 2 of job charlm-1 (epoch 2) closed its connection during ") {
			t.Errorf("rank %d exited with code %d, want %d and an error that names rank 2; stderr: %s", i, code, exitPeerLost, r.stderr.String())
		}
	}

	names, err := filepath.Glob(filepath.Join(dir, "*.ckpt"))
	if err != nil || len(names) == 0 {
		t.Fatalf("Glob() = %v, %v; want at least one checkpoint", names, err)
	}
	var step int
	if _, err := fmt.Sscanf(filepath.Base(names[len(names)-1]), "step-%d.e", &step); err != nil {
		t.Fatal(err)
	}
	ranks = startGang(t, 2, 3, append(args, fmt.Sprint(step+25))...)
	code, rest := ranks[0].waitForExit(t)
	if code != 0 || !strings.Contains(rest, "sample text from the trained model:\n# The ") {
		t.Fatalf("rank 0 exited with code %d, want 0 and sample text; output: %s%s", code, rest, ranks[0].stderr.String())
	}
	if code, rest := ranks[1].waitForExit(t); code != 0 || strings.Contains(rest, "@llmos") {
		t.Errorf("rank 1 exited with code %d and printed %q, want code 0 and no progress lines", code, rest)
	}
	var res trainer.Result
	text, err := os.ReadFile(filepath.Join(dir, "result.json"))
	if err != nil || json.Unmarshal(text, &res) != nil || res.ResumedFrom != step || res.Steps != step+25 || res.World != 2 || res.Epoch != 3 || res.Loss <= 0 {
		t.Errorf("result.json = %s, %v; want a run that resumed from step %d", text, err, step)
	}
	if lines, err := os.ReadFile(csv); err != nil || !strings.Contains(string(lines), fmt.Sprintf("\n%d,", step+25)) {
		t.Errorf("the loss log has no step %d (%v)", step+25, err)
	}
}

func TestInvalidArgumentsExitWithError(t *testing.T) {
	for _, c := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"-steps", "0"}, exitUsage, "charlm: invalid step count 0: must be from 1 to 1,000,000,000\n"},
		{[]string{"more"}, exitUsage, "charlm: unexpected argument \"more\"\n"},
		{[]string{"-nothing"}, exitUsage, "flag provided but not defined: -nothing"},
		{[]string{"-corpus", "/does/not/exist"}, exitFailed, "charlm: cannot read the corpus /does/not/exist: file does not exist\n"},
	} {
		t.Setenv("RANK", "")
		t.Setenv("WORLD_SIZE", "")
		var out, stderr bytes.Buffer
		if code := run(c.args, &out, &stderr); code != c.code || !strings.HasPrefix(stderr.String(), c.want) {
			t.Errorf("run(%v) = %d with stderr %q, want %d with stderr %q", c.args, code, stderr.String(), c.code, c.want)
		}
	}
}
