package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/cmd/llmos/credentials"
	"llmos/test/harness/wait"
)

// pythonWithCloudpickle returns the path of a Python interpreter that can import cloudpickle. It
// skips the test if there is none.
func pythonWithCloudpickle(t *testing.T) string {
	t.Helper()
	python, err := exec.LookPath("python3")
	if err != nil {
		t.Skip("python3 is not installed")
	}
	t.Setenv("PYTHONPATH", os.Getenv("LLMOS_TEST_CLOUDPICKLE"))
	if err := exec.Command(python, "-c", "import cloudpickle").Run(); err != nil {
		t.Skip("cloudpickle is not installed; make test-all installs it")
	}
	return python
}

// TestDocumentedPythonFunctionExamplesRun runs the examples in docs/jobs/python-functions.md as one
// program on a real cluster. Each example must print the text of its comment.
func TestDocumentedPythonFunctionExamplesRun(t *testing.T) {
	skipIfShort(t)
	python := pythonWithCloudpickle(t)
	c := startCluster(t, 1, 1, "")
	notebook, want := "", ""
	for _, block := range readCodeBlocks(t, "docs/jobs/python-functions.md") {
		if block.Language != "python" {
			continue
		}
		notebook += block.Text
		for line := range strings.Lines(block.Text) {
			if _, output, found := strings.Cut(line, "  # "); found {
				want += output
			}
		}
	}
	out, err := runPythonClient(c.Ctx, t, c, python, notebook)
	if err != nil || out != want || want == "" {
		t.Fatalf("the Python program returned error %v and printed\n%s\nwant\n%s", err, out, want)
	}
}

// waitForResultProgram is a Python program that submits a function, prints a line once it is
// submitted, and waits for the result. The function returns when a given file exists.
const waitForResultProgram = `
import os, sys, time, llmos

def patient(path):
    while not os.path.exists(path):
        time.sleep(0.05)
    return "there"

job = llmos.submit(patient, sys.argv[1])
while job.state != "running":
    time.sleep(0.05)
open(sys.argv[2], "w").close()
print(job.result())
`

// TestPythonResultSurvivesLeaderFailover kills the leader, which is the only server in the client's
// configuration, while a function runs. The client must still get the result. The test then kills
// the node that stores the result, and checks the error.
func TestPythonResultSurvivesLeaderFailover(t *testing.T) {
	skipIfShort(t)
	python := pythonWithCloudpickle(t)
	c := startCluster(t, 3, 1, "none")
	leader, err := c.Leader(c.Ctx)
	if err != nil {
		t.Fatal(err)
	}
	if err := setSoleServerAddr(c.ClientDir(), leader.Addr); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	end, runs := filepath.Join(dir, "end"), filepath.Join(dir, "runs")
	type result struct {
		out string
		err error
	}
	done := make(chan result, 1)
	go func() {
		out, err := runPythonClient(c.Ctx, t, c, python, waitForResultProgram, end, runs)
		done <- result{out, err}
	}()
	wait.For(t, "the function to start", func() bool {
		_, err := os.Stat(runs)
		return err == nil
	})
	leader.Kill()
	if err := os.WriteFile(end, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if r := <-done; r.err != nil || r.out != "there\n" {
		t.Fatalf("the Python program returned error %v and printed %q, want the function's result \"there\"", r.err, r.out)
	}
	for _, other := range c.Servers {
		if other != leader {
			err = setSoleServerAddr(c.ClientDir(), other.Addr)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	c.Agents[0].Kill() // Killing the agent also loses the only copy of the result.
	out, _ := runPythonClient(c.Ctx, t, c, python, `
import llmos
try:
    llmos.Job("patient-1_0").result()
except llmos.LlmosError as e:
    print(e.code, e)
`)
	t.Log(out)
	if !strings.HasPrefix(out, "5 ") || strings.Contains(out, "Traceback") || !strings.Contains(out, "node") {
		t.Errorf("result() for a value on a lost node printed %q, want an LlmosError with code 5 that mentions the node", out)
	}
}

// setSoleServerAddr rewrites a client directory so that it lists only the server at addr.
func setSoleServerAddr(dir, addr string) error {
	file, err := credentials.ReadClientConfig(dir)
	if err != nil {
		return err
	}
	file.Servers = []string{addr}
	return file.Write(dir)
}

// TestClientSDKAuthenticatesWithTokenOnly uses the Python SDK with only a token, without a client
// directory or the llmos binary.
func TestClientSDKAuthenticatesWithTokenOnly(t *testing.T) {
	skipIfShort(t)
	python, err := exec.LookPath("python3")
	if err != nil || exec.Command(python, "-c", "import sys; sys.exit(sys.version_info < (3, 10))").Run() != nil {
		t.Skip("reading a server's certificates requires Python 3.10 or later")
	}
	c := startCluster(t, 1, 1, "none")
	source, err := sdkSourceDir()
	if err != nil {
		t.Fatal(err)
	}
	if ran := runCLI(t, c, "run", "--wait", "--", "true"); ran.code != 0 {
		t.Fatalf("llmos returned %v, want exit code 0", ran)
	}
	token := runCLI(t, c, "token", "create", "--for", "ci", "--role", "viewer", "--queue", "default", "--quiet")
	env := []string{"LLMOS_TOKEN=" + strings.TrimSpace(token.stdout), "LLMOS_SERVER=" + c.Servers[0].Addr, "LLMOS_CLIENT_DIR=" + t.TempDir(), "LLMOS_PROGRAM=/nowhere", "PYTHONPATH=" + source}
	if asked := runProgram(t, env, python, "-c", `import llmos; print(llmos.Job("true-1").wait(0))`); !strings.Contains(asked.stdout, "state='succeeded'") {
		t.Errorf("Job.wait() with only a token returned %v, want state='succeeded'", asked)
	}
}

// nestedSubmitProgram is a Python program whose remote function submits more work: a function that
// returns, a function that raises, a function too large to fit in a job spec, and a command whose
// log it reads.
const nestedSubmitProgram = `
import llmos

def outer():
    import llmos
    def inner(x):
        return 12 / x
    values = llmos.map(inner, [3, 0, 6])
    command = llmos.run(["sh", "-c", "echo from the command"])
    command.wait(60)
    return values[0], repr(values.jobs[1].exception()), llmos.submit(len, bytes(range(256)) * 2000).result(), command.logs()

print(llmos.submit(outer).result())
`

// futuresProgram is a Python program that uses jobs as concurrent.futures futures and reads a log
// with binary data.
const futuresProgram = `
import concurrent.futures, queue, time, llmos

def work():
    import os
    os.write(1, b"caf\xe9\n")
    return 32

job, heard = llmos.submit(work), queue.Queue()
job.add_done_callback(heard.put)
print(heard.get(timeout=60).result(), job.running(), job.cancel(), job.exception(), ascii(job.stdout()), ascii(list(job.follow())))
slow = llmos.submit(time.sleep, 600)
future = slow.future()
print(slow.cancel(), concurrent.futures.wait([future], 60).done == {future}, future.cancelled(), slow.cancelled())
try:
    slow.exception()
except concurrent.futures.CancelledError as e:
    print(str(e).partition(":")[0])
`

// TestFunctionJobCanSubmitNestedFunctions checks that a function running on a node can submit other
// functions without a login. It also checks that jobs work with concurrent.futures on the client.
func TestFunctionJobCanSubmitNestedFunctions(t *testing.T) {
	skipIfShort(t)
	python := pythonWithCloudpickle(t)
	c := startCluster(t, 1, 1, "")
	out, err := runPythonClient(c.Ctx, t, c, python, nestedSubmitProgram)
	const want = "(4.0, \"ZeroDivisionError('division by zero')\", 512000, 'from the command\\n')\n"
	if err != nil || out != want {
		t.Fatalf("the Python program returned error %v and printed\n%s\nwant\n%s", err, out, want)
	}
	out, err = runPythonClient(c.Ctx, t, c, python, futuresProgram)
	const output = "32 False False None 'caf\\ufffd\\n' ['caf\\ufffd']\nTrue True True True\njob sleep-1_0 was cancelled\n"
	if err != nil || out != output {
		t.Fatalf("the Python program returned error %v and printed\n%s\nwant\n%s", err, out, output)
	}
}

// failingFunctionsProgram is a Python program that checks the results of functions that raise an
// exception or crash, and follows their logs.
const failingFunctionsProgram = `
import atexit, os, sys, llmos

class Diverged(Exception):
    def __init__(self, step):
        super().__init__(f"diverged at step {step}")
        self.step = step

def train():
    atexit.register(lambda: print("summary\n" * 100, file=sys.stderr))
    raise Diverged(7) from OverflowError("loss")

job, crashed = llmos.submit(train), llmos.submit(os._exit, 9)
error = job.exception()
print(type(error) is Diverged, error, error.step, repr(error.__cause__), job.state, list(job.follow()).count("summary"))
print(type(crashed.exception()).__name__, crashed.wait().exit_code, "output" in crashed.wait().reason)
try:
    print(next(llmos.Job("unknown-1").follow()))
except llmos.LlmosError as e:
    print(e.code)
`

func TestFunctionJobExceptionOrCrashIsReported(t *testing.T) {
	skipIfShort(t)
	python := pythonWithCloudpickle(t)
	c := startCluster(t, 1, 1, "")
	out, err := runPythonClient(c.Ctx, t, c, python, failingFunctionsProgram)
	const want = "True diverged at step 7 7 OverflowError('loss') failed 100\nLlmosError 9 False\n3\n"
	if err != nil || out != want {
		t.Fatalf("the Python program returned error %v and printed\n%s\nwant\n%s", err, out, want)
	}
}
