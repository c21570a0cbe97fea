// Package notebook runs a real Jupyter server as a job on a real cluster, and interrupts the
// network connection to it. make test-notebook installs Jupyter and runs the test.
package notebook

import (
	"bufio"
	"context"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"llmos/test/rig"
)

const (
	installed = "LLMOS_TEST_NOTEBOOK" // names the virtual environment in which Jupyter is installed
	silence   = 2 * time.Minute       // default length of the outage; LLMOS_TEST_CUT overrides it
	patience  = time.Minute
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
	venv := os.Getenv(installed)
	if venv == "" {
		t.Skip("make test-notebook installs Jupyter and runs this")
	}
	cut := silence
	if asked, err := time.ParseDuration(os.Getenv("LLMOS_TEST_CUT")); err == nil {
		cut = asked
	}
	ctx, cancel := context.WithTimeout(t.Context(), cut+4*patience)
	defer cancel()
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	c, err := rig.Start(ctx, rig.Config{Bin: bin, Dir: t.TempDir(), Servers: 1, Agents: 2, Devices: "1xH100-80GB"})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	way, err := listen(c.Servers[0].Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer way.close()
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}

	verb := c.Command(ctx, "notebook", "--no-browser", "--gpus", "1", "--cpu", "500m", "-e", "PYTHONPATH="+filepath.Join(root, "agent/sdk/python/src"), "--server", way.addr())
	verb.Env = append(verb.Env, "VIRTUAL_ENV="+venv, "PATH="+filepath.Join(venv, "bin")+":"+os.Getenv("PATH")) // the same variables that the activate script sets
	verb.Dir, verb.Stderr = t.TempDir(), t.Output()
	verb.Cancel = func() error { return verb.Process.Signal(os.Interrupt) }
	out, err := verb.StdoutPipe()
	if err == nil {
		err = verb.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	line, err := bufio.NewReader(out).ReadString('\n')
	at, bad := url.Parse(strings.TrimSpace(line))
	if err != nil || bad != nil || at.Query().Get("token") == "" {
		t.Fatalf("it printed %q: %v, %v", line, err, bad)
	}
	t.Logf("Jupyter answers after %.1f s", time.Since(began).Seconds())
	drive := func(kernel, code string) (string, string) {
		t.Helper()
		said, err := exec.CommandContext(ctx, filepath.Join(venv, "bin/python"), "drive.py", "http://"+at.Host, at.Query().Get("token"), kernel, code).CombinedOutput()
		id, rest, _ := strings.Cut(string(said), "\n")
		if err != nil {
			t.Fatalf("%v: %s", err, said)
		}
		return id, strings.TrimSpace(rest)
	}
	kernel, value := drive("new", cell)
	if value != "42" {
		t.Errorf("the function gave %s, want 42", value)
	}

	way.silence(true)
	t.Logf("there is no network for %s", cut)
	select {
	case <-time.After(cut): // the length of the outage is part of the test
	case <-ctx.Done():
		t.Fatal(ctx.Err())
	}
	way.silence(false)
	back := time.Now()
	_, said := drive(kernel, `print(times(1), count)`)
	factor, counted, _ := strings.Cut(said, " ")
	if n, _ := strconv.Atoi(counted); factor != "7" || n < int(cut.Seconds()/2) {
		t.Errorf("after %s the kernel says %q, want 7 and how many seconds it has counted", cut, said)
	}
	t.Logf("the kernel answers %.1f s after the network is back", time.Since(back).Seconds())

	if err := verb.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	_, _ = io.Copy(io.Discard, out)
	if err := verb.Wait(); err != nil {
		t.Errorf("Ctrl-C ends it with %v", err)
	}
	if jobs, err := c.Run(ctx, "ps"); err != nil || !strings.Contains(jobs, "notebook-1  running") {
		t.Errorf("%v: after Ctrl-C the notebook is gone:\n%s", err, jobs)
	}
}
