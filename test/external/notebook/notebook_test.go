// Package notebook runs a real Jupyter server as a job on a real cluster, and interrupts the
// network connection to it. make test-notebook installs Jupyter and runs the test.
package notebook

import (
	"bufio"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

const (
	venvEnv       = "LLMOS_TEST_NOTEBOOK" // names the virtual environment in which Jupyter is installed
	defaultOutage = 2 * time.Minute       // default length of the outage; LLMOS_TEST_CUT overrides it
)

// cell is notebook code that runs a function on the cluster and starts a background thread that
// counts seconds.
const cell = `
import llmos, threading, time
kept = {"factor": 7}
def times(x):
    return x * kept["factor"]
print(llmos.submit(times, 6).result())
count = 0
def on():
    global count
    while True:
        count += 1
        time.sleep(1)
threading.Thread(target=on, daemon=True).start()
`

// TestJupyterKernelSurvivesNetworkOutage submits a function from a kernel that runs in a job. After
// a two-minute network outage, the kernel must be reachable at the same address and still have its
// variables.
func TestJupyterKernelSurvivesNetworkOutage(t *testing.T) {
	venv := os.Getenv(venvEnv)
	if venv == "" {
		t.Skip("make test-notebook installs Jupyter and runs this test")
	}
	outage := defaultOutage
	if asked, err := time.ParseDuration(os.Getenv("LLMOS_TEST_CUT")); err == nil {
		outage = asked
	}
	c := fixture.StartWithTimeout(t, rig.Config{Servers: 1, Agents: 2, Devices: "1xH100-80GB"}, outage+fixture.DefaultTimeout)
	ctx := c.Ctx
	proxy, err := startOutageProxy(c.Servers[0].Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer proxy.close()
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}

	cmd := c.Command(ctx, "notebook", "--no-browser", "--gpus", "1", "--cpu", "500m", "-e", "PYTHONPATH="+filepath.Join(root, "agent/sdk/python/src"), "--server", proxy.addr())
	cmd.Env = append(cmd.Env, "VIRTUAL_ENV="+venv, "PATH="+filepath.Join(venv, "bin")+":"+os.Getenv("PATH")) // the same variables that the activate script sets
	cmd.Dir, cmd.Stderr = t.TempDir(), t.Output()
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	line, err := bufio.NewReader(out).ReadString('\n')
	at, bad := url.Parse(strings.TrimSpace(line))
	if err != nil || bad != nil || at.Query().Get("token") == "" {
		t.Fatalf("llmos notebook printed %q (errors: %v, %v), want a URL with a token", line, err, bad)
	}
	t.Logf("Jupyter answers after %.1f s", time.Since(began).Seconds())
	runCell := func(kernel, code string) (string, string) {
		t.Helper()
		output, err := exec.CommandContext(ctx, filepath.Join(venv, "bin/python"), "drive.py", "http://"+at.Host, at.Query().Get("token"), kernel, code).CombinedOutput()
		id, rest, _ := strings.Cut(string(output), "\n")
		if err != nil {
			t.Fatalf("drive.py failed: %v: %s", err, output)
		}
		return id, strings.TrimSpace(rest)
	}
	kernel, value := runCell("new", cell)
	if value != "42" {
		t.Errorf("the submitted function returned %s, want 42", value)
	}

	proxy.setOutage(true)
	t.Logf("there is no network for %s", outage)
	select {
	case <-time.After(outage): // the length of the outage is part of the test
	case <-ctx.Done():
		t.Fatal(ctx.Err())
	}
	proxy.setOutage(false)
	back := time.Now()
	_, output := runCell(kernel, `print(times(1), count)`)
	factor, counted, _ := strings.Cut(output, " ")
	if n, _ := strconv.Atoi(counted); factor != "7" || n < int(outage.Seconds()/2) {
		t.Errorf("after an outage of %s, the kernel printed %q, want 7 and the seconds that its thread counted", outage, output)
	}
	t.Logf("the kernel answers %.1f s after the network is back", time.Since(back).Seconds())

	if err := cmd.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	_, _ = io.Copy(io.Discard, out)
	if err := cmd.Wait(); err != nil {
		t.Errorf("llmos notebook exited with %v after Ctrl-C, want exit code 0", err)
	}
	if jobs, err := c.Run(ctx, "ps"); err != nil || !strings.Contains(jobs, "notebook-1  running") {
		t.Errorf("llmos ps after Ctrl-C returned error %v and printed %q, want a running notebook", err, jobs)
	}
}
