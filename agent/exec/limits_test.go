package exec

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/agent/exec/cgroup"
	"llmos/test/rig"
)

func testDeadline() time.Time { return time.Now().Add(testTimeout) }

func TestTaskRunsAsConfiguredUser(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can run tasks as another user")
	}
	d := testDriver(t)
	dir := taskDir(t, d)
	for _, p := range []string{dir, filepath.Dir(dir)} {
		if err := os.Chmod(p, 0o711); err != nil {
			t.Fatal(err)
		}
	}
	key := filepath.Join(dir, "key")
	if err := os.WriteFile(key, []byte("secret"), 0o400); err != nil {
		t.Fatal(err)
	}
	spec := shell(dir, "id -un; cat "+key+"; echo; touch here && ls; grep NoNewPrivs /proc/self/status; cat "+filepath.Join(dir, specFile)+" 2>&1")
	spec.User, spec.OwnedPaths = "nobody", []string{key}
	e := awaitExit(t, start(t, d, dir, spec))
	out := output(t, dir)
	if !strings.Contains(out, "nobody\nsecret\nhere\nNoNewPrivs:\t1\n") {
		t.Errorf("output %q", out)
	}
	if e.State != Failed {
		t.Errorf("the task's user can read what is the agent's: %+v", e)
	}
}

func TestOOMExitReasonStatesMemoryLimit(t *testing.T) {
	limited(t, "memory", "memory.max")
	d := testDriver(t)
	dir := taskDir(t, d)
	spec := shell(dir, "")
	spec.Command, spec.MemoryBytes = []string{"tail", "/dev/zero"}, 32<<20
	e := awaitExit(t, start(t, d, dir, spec))
	if e.State != Failed || e.Signal != 9 || e.Reason != "OOM killed: 32 MiB limit" {
		t.Fatalf("got %+v", e)
	}
}

func TestClosingDriverRemovesIdleShimCgroups(t *testing.T) {
	d := testDriver(t)
	dir := taskDir(t, d)
	awaitExit(t, start(t, d, dir, shell(dir, "true")))
	d.Close()
	for _, mount := range append([]string{d.hierarchies.Unified}, d.hierarchies.V1["memory"], d.hierarchies.V1["cpu"]) {
		if mount == "" {
			continue
		}
		node := filepath.Join(mount, cgroup.RootName, d.cfg.NodeID)
		left := func() []string {
			found, err := filepath.Glob(filepath.Join(node, d.runID+"-*"))
			if err != nil {
				t.Fatal(err)
			}
			return found
		}
		if !rig.AwaitChange(node, testTimeout, func() bool { return len(left()) == 0 }) && len(left()) > 0 {
			t.Fatalf("left: %v", left())
		}
	}
}

func TestProcessDeviceRulesIncludeCapabilityFiles(t *testing.T) {
	const capability = "/dev/kmsg" // Any device that is not allowed by default will do.
	if _, ok := cgroup.DeviceRuleForFile(capability); !ok {
		t.Skip("the test needs " + capability)
	}
	for _, files := range [][]string{nil, {capability}} {
		rules := cgroupLimits(Spec{Devices: []string{"/dev/full"}, CapabilityFiles: files}).Devices
		if got := cgroup.AllowsDevice(rules, capability); got != (files != nil) {
			t.Errorf("capability files %v: allowed = %t", files, got)
		}
	}
}
