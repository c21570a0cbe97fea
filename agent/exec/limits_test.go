package exec

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/agent/exec/cgroup"
	"llmos/test/harness/wait"
)

func testDeadline() time.Time { return time.Now().Add(testTimeout) }

func TestTaskRunsAsConfiguredUser(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can run tasks as another user")
	}
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	for _, p := range []string{dir, filepath.Dir(dir)} {
		if err := os.Chmod(p, 0o711); err != nil {
			t.Fatal(err)
		}
	}
	key := filepath.Join(dir, "key")
	if err := os.WriteFile(key, []byte("secret"), 0o400); err != nil {
		t.Fatal(err)
	}
	spec := shellSpec(dir, "id -un; cat "+key+"; echo; touch here && ls; grep NoNewPrivs /proc/self/status; cat "+filepath.Join(dir, specFile)+" 2>&1")
	spec.User, spec.OwnedPaths = "nobody", []string{key}
	e := waitForTaskExit(t, mustStartTask(t, d, dir, spec))
	out := readTaskLog(t, dir)
	if !strings.Contains(out, "nobody\nsecret\nhere\nNoNewPrivs:\t1\n") {
		t.Errorf("the task printed %q, want the user nobody, its own files and NoNewPrivs set", out)
	}
	if e.State != Failed {
		t.Errorf("the task ended with %+v, want a failure to read the agent's files", e)
	}
}

func TestOOMExitReasonStatesMemoryLimit(t *testing.T) {
	requireCgroupController(t, "memory", "memory.max")
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, "")
	spec.Command, spec.MemoryBytes = []string{"tail", "/dev/zero"}, 32<<20
	e := waitForTaskExit(t, mustStartTask(t, d, dir, spec))
	if e.State != Failed || e.Signal != 9 || e.Reason != "OOM killed: 32 MiB limit" {
		t.Fatalf("the task ended with %+v, want SIGKILL with the reason \"OOM killed: 32 MiB limit\"", e)
	}
}

func TestClosingDriverRemovesIdleShimCgroups(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	waitForTaskExit(t, mustStartTask(t, d, dir, shellSpec(dir, "true")))
	d.Close()
	for _, mount := range append([]string{d.hierarchies.Unified}, d.hierarchies.V1["memory"], d.hierarchies.V1["cpu"]) {
		if mount == "" {
			continue
		}
		node := filepath.Join(mount, cgroup.RootName, d.cfg.NodeID)
		remainingCgroups := func() []string {
			found, err := filepath.Glob(filepath.Join(node, d.runID+"-*"))
			if err != nil {
				t.Fatal(err)
			}
			return found
		}
		wait.NoError(t, func() error {
			if groups := remainingCgroups(); len(groups) > 0 {
				return fmt.Errorf("the cgroups %v remain after the driver closed, want none", groups)
			}
			return nil
		})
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
			t.Errorf("AllowsDevice() with the capability files %v = %t, want %t", files, got, files != nil)
		}
	}
}
