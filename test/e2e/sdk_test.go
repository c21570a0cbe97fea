package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/rig"
)

// submitterProgram is a Python client program. It submits a two-rank job, reads the job's logs and
// result, and then submits a job that is rejected.
const submitterProgram = `
import sys
import llmos

job = llmos.run([sys.executable, "-c", sys.argv[1]], tasks=2, framework="pytorch", retries=1, env={"PYTHONPATH": sys.argv[2], "FOLLOWING": sys.argv[3]}, name="sdk")
lines = []
for line in job.follow():
    lines.append(line)
    open(sys.argv[3], "w").close()
result = job.wait(60)
print(result.ok, result.state, result.attempts, job.logs().count("again from 10"), any("step=10 steps=20 loss=1.5" in line for line in lines))
bad = llmos.run([sys.executable, "-c", "raise SystemExit(7)"]).wait(60)
print(bad.ok, bad.exit_code, bad.reason)
try:
    llmos.run(["x"], framework="torch")
except llmos.LlmosError as e:
    print(e.code, str(e).splitlines()[0])
`

// rankProgram is the program of each task. Rank 1 fails once, after rank 0 has saved and the
// submitter has received a log line. A submitter that starts to follow later would see only the
// second attempt.
const rankProgram = `
import os, time
import llmos
llmos.init()
if llmos.epoch() > 1:
    print("again from", llmos.resume_step(), os.environ["PET_NODE_RANK"], os.environ["LOCAL_RANK"])
    raise SystemExit(0)
if llmos.rank() == 0:
    with llmos.saving(10) as path:
        path.write_text("saved")
    llmos.report(step=10, steps=20, loss=1.5)
    while not llmos.should_stop():
        time.sleep(0.02)
    raise SystemExit(0)
while not (llmos.resume_path() and os.path.exists(os.environ["FOLLOWING"])):
    time.sleep(0.02)
raise SystemExit(3)
`

// TestSDKJobResumesAfterRankFailure submits a job from Python to a real cluster. The ranks report
// progress and save a checkpoint. When one rank fails, the other is stopped, and both resume from
// the checkpoint.
func TestSDKJobResumesAfterRankFailure(t *testing.T) {
	skipIfShort(t)
	python, err := exec.LookPath("python3")
	if err != nil {
		t.Skip("python3 is not installed")
	}
	c := startCluster(t, 1, 1, "")
	source, err := sdkSourceDir()
	if err != nil {
		t.Fatal(err)
	}
	out, err := runPythonClient(c.Ctx, t, c, python, submitterProgram, rankProgram, source, filepath.Join(t.TempDir(), "following"))
	want := fmt.Sprintf("True succeeded 2 2 True\nFalse 7 rank 0 exited with code 7\n2 --framework: unknown framework %q; did you mean pytorch?\n", "torch")
	if err != nil || out != want {
		logs, _ := c.Command(c.Ctx, "why", "-v", "sdk").CombinedOutput()
		t.Fatalf("the Python program returned error %v and printed\n%s\nwant no error and the output\n%s\noutput of llmos why:\n%s", err, strings.TrimSpace(out), want, logs)
	}
}

// arrayJobProgram is a Python program that submits an array job in which one index fails, and a job
// with per-index dependencies on it. It then reruns the failed index.
const arrayJobProgram = `
import llmos

script = 'echo "copy $LLMOS_ARRAY_INDEX of $LLMOS_ARRAY_COUNT"; test "$LLMOS_ARRAY_INDEX" != 7 || test -n "$REPAIRED"'
align = llmos.run(["sh", "-c", script], name="align", array=[3, 10, 7])
count = llmos.run(["true"], name="count", array="3,7,10", after=f"{align.id}:each")
print(align.wait(60).state, align.failed_indices(), align.logs(failed=True).count("copy 7 of 3"))
print(count.wait(60).state, count.failed_indices())
again = llmos.run(again=align, env={"REPAIRED": "1"})
print(again.wait(60).state, again.failed_indices(), again.logs().count("copy"))
alone = llmos.run(["sh", "-c", script], array=[7])
print(alone.wait(60).state, alone.failed_indices())
`

func TestSDKSubmitsAndRerunsArrayJobs(t *testing.T) {
	skipIfShort(t)
	python, err := exec.LookPath("python3")
	if err != nil {
		t.Skip("python3 is not installed")
	}
	c := startCluster(t, 1, 1, "")
	out, err := runPythonClient(c.Ctx, t, c, python, arrayJobProgram)
	const want = "failed [7] 1\nfailed [7]\nsucceeded [] 1\nfailed [7]\n"
	if err != nil || out != want {
		t.Fatalf("the Python program returned error %v and printed\n%s\nwant\n%s", err, out, want)
	}
}

// sdkSourceDir returns the source directory of the Python SDK.
func sdkSourceDir() (string, error) {
	root, err := rig.Root()
	return filepath.Join(root, "agent", "sdk", "python", "src"), err
}

// runPythonClient runs a Python client program against the cluster and returns its output.
func runPythonClient(ctx context.Context, t *testing.T, c *testCluster, python, program string, args ...string) (output string, _ error) {
	t.Helper()
	source, err := sdkSourceDir()
	if err != nil {
		return "", err
	}
	cmd := exec.CommandContext(ctx, python, append([]string{"-c", program}, args...)...)
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "LLMOS_CLIENT_DIR="+c.ClientDir(), "LLMOS_PROGRAM="+c.LLMOS(), "PYTHONPATH="+strings.Trim(source+":"+os.Getenv("PYTHONPATH"), ":"))
	out, err := cmd.CombinedOutput()
	return string(out), err
}
