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
	"llmos/test/harness/wait"
)

// TestExecForwardsStdioAndExitCode runs a command inside a task with llmos exec. It also checks the
// errors that llmos exec prints when it cannot run the command.
func TestExecForwardsStdioAndExitCode(t *testing.T) {
	c := startCluster(t, 1, 2, "2xH100-80GB")
	id := c.submit(c.newJobSpec("held", 2, 1))
	c.waitForRunning(id)
	cmd := c.Command(c.Ctx, "exec", id+".1", "--", "sh", "-c", `cat; echo "rank $RANK of $WORLD_SIZE" >&2; exit 5`)
	cmd.Stdin = strings.NewReader("typed\n")
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	err := cmd.Run()
	if code := cmd.ProcessState.ExitCode(); code != 5 || out.String() != "typed\n" || errs.String() != "rank 1 of 2\n" {
		t.Errorf("llmos exec returned exit code %d (%v), stdout %q and stderr %q; want 5, the input and \"rank 1 of 2\"", code, err, out.String(), errs.String())
	}
	if first, second := c.taskEnv(id+".0", "LLMOS_DEVICES"), c.taskEnv(id+".1", "LLMOS_DEVICES"); first == "" || second == "" || first == second {
		t.Errorf("LLMOS_DEVICES is %q in rank 0 and %q in rank 1, want different nonempty values", first, second)
	}
	checkErrorContains(t, runCLI(t, c, "exec", id, "--", "no-such-program"), "no-such-program", "was not found on node")
	checkErrorContains(t, runCLI(t, c, "exec", id+".7", "--", "true"), "has no rank 7", "ranks are 0 to 1")
	checkErrorContains(t, runCLI(t, c, "exec", "nobody", "--", "true"), `there is no job "nobody"`)
	c.finishJob("held")
	c.waitForSuccess(id)
	checkErrorContains(t, runCLI(t, c, "exec", id, "--", "true"), "is not running", "succeeded")
}

// taskEnv returns the value of an environment variable in a task, using llmos exec.
func (c *testCluster) taskEnv(task, variable string) string {
	c.T.Helper()
	return strings.TrimSpace(runCLI(c.T, c, "exec", task, "--", "printenv", variable).stdout)
}

func TestExecForwardsKeystrokesAndTerminalSize(t *testing.T) {
	c := startCluster(t, 1, 1, "none")
	id := c.submit(c.newJobSpec("held", 1, 0))
	c.waitForRunning(id)
	cmd := c.Command(c.Ctx, "exec", id)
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
		t.Errorf("llmos exec returned %v and printed %q, want exit code 4 and the terminal size 33 111", err, shown)
	}
}

// TestShellJobEndsOnExitOrIdleTimeout checks that the job of llmos shell ends when the shell exits.
// With --keep, the job ends after the idle timeout.
func TestShellJobEndsOnExitOrIdleTimeout(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "1xH100-80GB")
	left := runCLI(t, c, "shell", "--gpus", "1", "--", "sh", "-c", "echo I have $CUDA_VISIBLE_DEVICES; exit 6")
	if left.code != 6 || !regexp.MustCompile(`I have \S+`).MatchString(left.stdout) {
		t.Errorf("llmos shell returned %v, want exit code 6 and a visible device", left)
	}
	kept := runCLI(t, c, "shell", "--keep", "--idle", "1s", "--name", "kept", "--gpus", "1", "--", "true")
	if kept.code != 0 || !strings.Contains(kept.stderr, "is still running") {
		t.Fatalf("llmos shell --keep returned %v, want exit code 0 and \"is still running\"", kept)
	}
	v := c.WaitForJob("kept", "the idle timeout", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_FAILED })
	if !strings.Contains(v.Job.Reason, "idle timeout: no user activity and no running command for 1s") {
		t.Errorf("the job's reason is %q, want an idle timeout of 1s", v.Job.Reason)
	}
}

// httpServerProgram is a Python HTTP server that listens on the port allocated to its task.
const httpServerProgram = `import http.server, os
class H(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200); self.end_headers(); self.wfile.write(("hello from rank " + os.environ["RANK"]).encode())
server = http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["LLMOS_PORT_HTTP"])), H)
print("ready", flush=True)
server.serve_forever()`

// TestForwardedPortReachesOnlyTargetTask checks that llmos forward connects a local port to a
// task's port, but not to a port of another task.
func TestForwardedPortReachesOnlyTargetTask(t *testing.T) {
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("the test's server requires python3")
	}
	c := startCluster(t, 1, 1, "none")
	job := c.newJobSpec("served", 2, 0)
	job.Roles[0].Command, job.Roles[0].Ports = []string{"python3", "-c", httpServerProgram}, []string{"http"}
	id := c.submit(job)
	c.WaitUntilReady(id)
	var ports []string
	for _, rank := range []string{"0", "1"} {
		port := c.taskEnv(id+"."+rank, "LLMOS_PORT_HTTP")
		ports = append(ports, port)
		url, _ := c.startPortForward(id+"."+rank, port)
		wait.For(t, "a response from rank "+rank, func() bool {
			response, err := http.Get(url)
			if err != nil {
				return false
			}
			defer response.Body.Close()
			body, _ := io.ReadAll(response.Body)
			return string(body) == "hello from rank "+rank
		})
	}
	url, stderr := c.startPortForward(id+".1", ports[0])
	if response, err := http.Get(url); err == nil {
		response.Body.Close()
		t.Fatalf("a request through rank 1 to the port of rank 0 returned %s, want a connection error", response.Status)
	}
	const want = "a process outside the task is using the port"
	if got := readUntilMatch(t, stderr, regexp.MustCompile(`no process of task .* is listening on port \d+ .*\n`)); !strings.Contains(got, want) {
		t.Errorf("llmos forward printed %q, want the cause %q", got, want)
	}
}

// startPortForward runs llmos forward to a port of a task until the test ends. It returns the local URL
// and the rest of the command's standard error.
func (c *testCluster) startPortForward(task, port string) (url string, stderr io.Reader) {
	c.T.Helper()
	cmd := c.Command(c.Ctx, "forward", task, "0:"+port)
	stderr, err := cmd.StderrPipe()
	if err != nil {
		c.T.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	return readUntilMatch(c.T, stderr, regexp.MustCompile(`http://[0-9.:]+`)), stderr
}

// readUntilMatch reads from a stream until the text read so far matches pattern.
func readUntilMatch(t testing.TB, from io.Reader, pattern *regexp.Regexp) string {
	t.Helper()
	var text []byte
	for buf := make([]byte, 4096); ; {
		n, err := from.Read(buf)
		text = append(text, buf[:n]...)
		if m := pattern.Find(text); m != nil {
			return string(m)
		}
		if err != nil {
			t.Fatalf("the stream ended with %q, want a match for %s", text, pattern)
		}
	}
}
