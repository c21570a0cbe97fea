package e2e

import (
	"bytes"
	"io"
	"net/http"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/creack/pty"

	pb "llmos/proto/llmos/v1"
)

// TestExecForwardsStdioAndExitCode runs a command inside a task with llmos exec. It also checks the
// errors that llmos exec prints when it cannot run the command.
func TestExecForwardsStdioAndExitCode(t *testing.T) {
	d := sit(t, 2, "2xH100-80GB")
	id := d.submit(d.job("held", 2, 1))
	d.seeRunning(id)
	cmd := d.c.Command(d.ctx, "exec", id+".1", "--", "sh", "-c", `cat; echo "rank $RANK of $WORLD_SIZE" >&2; exit 5`)
	cmd.Stdin = strings.NewReader("typed\n")
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	err := cmd.Run()
	if code := cmd.ProcessState.ExitCode(); code != 5 || out.String() != "typed\n" || errs.String() != "rank 1 of 2\n" {
		t.Errorf("exit code %d (%v), stdout %q, stderr %q", code, err, out.String(), errs.String())
	}
	if first, second := d.ask(id+".0", "LLMOS_DEVICES"), d.ask(id+".1", "LLMOS_DEVICES"); first == "" || second == "" || first == second {
		t.Errorf("devices of rank 0 %q, of rank 1 %q", first, second)
	}
	refused(t, llmos(t, d.c, "exec", id, "--", "no-such-program"), "no-such-program", "was not found on node")
	refused(t, llmos(t, d.c, "exec", id+".7", "--", "true"), "has no rank 7", "ranks are 0 to 1")
	refused(t, llmos(t, d.c, "exec", "nobody", "--", "true"), `there is no job "nobody"`)
	d.end("held")
	d.seeDone(id)
	refused(t, llmos(t, d.c, "exec", id, "--", "true"), "is not running", "succeeded")
}

// ask returns the value of an environment variable in a task, using llmos exec.
func (d *desk) ask(task, variable string) string {
	d.t.Helper()
	return strings.TrimSpace(llmos(d.t, d.c, "exec", task, "--", "printenv", variable).out)
}

func TestExecForwardsKeystrokesAndTerminalSize(t *testing.T) {
	d := sit(t, 1, "none")
	id := d.submit(d.job("held", 1, 0))
	d.seeRunning(id)
	cmd := d.c.Command(d.ctx, "exec", id)
	screen, err := pty.StartWithSize(cmd, &pty.Winsize{Rows: 33, Cols: 111})
	if err != nil {
		t.Fatal(err)
	}
	defer screen.Close()
	if _, err := io.WriteString(screen, "stty size; exit 4\n"); err != nil {
		t.Fatal(err)
	}
	shown, _ := io.ReadAll(screen) // The read ends with EIO when the command exits.
	err = cmd.Wait()
	if cmd.ProcessState.ExitCode() != 4 || !strings.Contains(string(shown), "33 111") {
		t.Errorf("%v; on the screen:\n%s", err, shown)
	}
}

// TestShellJobEndsOnExitOrIdleTimeout checks that the job of llmos shell ends when the shell exits.
// With --keep, the job ends after the idle timeout.
func TestShellJobEndsOnExitOrIdleTimeout(t *testing.T) {
	slow(t)
	d := sit(t, 1, "1xH100-80GB")
	left := llmos(t, d.c, "shell", "--gpus", "1", "--", "sh", "-c", "echo I have $CUDA_VISIBLE_DEVICES; exit 6")
	if left.code != 6 || !regexp.MustCompile(`I have \S+`).MatchString(left.out) {
		t.Errorf("%+v", left)
	}
	kept := llmos(t, d.c, "shell", "--keep", "--idle", "1s", "--name", "kept", "--gpus", "1", "--", "true")
	if kept.code != 0 || !strings.Contains(kept.err, "is still running") {
		t.Fatalf("%+v", kept)
	}
	v := d.see("kept", "ended since nobody uses it", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_FAILED })
	if !strings.Contains(v.Job.Reason, "idle timeout: no user activity and no running command for 1s") {
		t.Errorf("it ended because %q", v.Job.Reason)
	}
}

// server is a Python HTTP server that listens on the port allocated to its task.
const server = `import http.server, os
class H(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200); self.end_headers(); self.wfile.write(("hello from rank " + os.environ["RANK"]).encode())
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["LLMOS_PORT_HTTP"])), H).serve_forever()`

// TestForwardedPortReachesOnlyTargetTask checks that llmos forward connects a local port to a task's
// port, but not to a port of another task.
func TestForwardedPortReachesOnlyTargetTask(t *testing.T) {
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("the test's server is written in Python, and there is none")
	}
	d := sit(t, 1, "none")
	job := d.job("served", 2, 0)
	job.Roles[0].Command, job.Roles[0].Ports = []string{"python3", "-c", server}, []string{"http"}
	id := d.submit(job)
	d.seeRunning(id)
	// A running task may not listen yet, so wait until each rank answers on its own port.
	var ports []string
	for _, rank := range []string{"0", "1"} {
		port := d.ask(id+"."+rank, "LLMOS_PORT_HTTP")
		ports = append(ports, port)
		url, _ := d.startForward(id+"."+rank, port)
		waitFor(t, "an answer from rank "+rank, func() bool {
			answer, err := http.Get(url)
			if err != nil {
				return false
			}
			defer answer.Body.Close()
			body, _ := io.ReadAll(answer.Body)
			return string(body) == "hello from rank "+rank
		})
	}
	url, stderr := d.startForward(id+".1", ports[0])
	if answer, err := http.Get(url); err == nil {
		answer.Body.Close()
		t.Fatalf("rank 0's port was reached through rank 1: %s", answer.Status)
	}
	const want = "a process outside the task is using the port"
	if got := readMatch(t, stderr, regexp.MustCompile(`no process of task .* is listening on port \d+ .*\n`)); !strings.Contains(got, want) {
		t.Errorf("llmos forward printed %q, want the cause %q", got, want)
	}
}

// startForward runs llmos forward to a port of a task until the test ends. It returns the local URL
// and the rest of the command's standard error.
func (d *desk) startForward(task, port string) (url string, stderr io.Reader) {
	d.t.Helper()
	cmd := d.c.Command(d.ctx, "forward", task, "0:"+port)
	stderr, err := cmd.StderrPipe()
	if err != nil {
		d.t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		d.t.Fatal(err)
	}
	d.t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	return readMatch(d.t, stderr, regexp.MustCompile(`http://[0-9.:]+`)), stderr
}

// readMatch reads from a stream until the text read so far matches pattern.
func readMatch(t *testing.T, from io.Reader, pattern *regexp.Regexp) string {
	t.Helper()
	var text []byte
	for buf := make([]byte, 4096); ; {
		n, err := from.Read(buf)
		text = append(text, buf[:n]...)
		if m := pattern.Find(text); m != nil {
			return string(m)
		}
		if err != nil {
			t.Fatalf("%q does not hold %s", text, pattern)
		}
	}
}
