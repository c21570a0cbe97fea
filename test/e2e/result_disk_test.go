package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"llmos/test/harness/rig"
)

func TestResultStaysUntilAnotherJobRequestsItsDiskSpace(t *testing.T) {
	skipIfShort(t)
	dir := t.TempDir()
	disk := filepath.Join(dir, "agent1")
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil { // tasks may run as another user
		t.Fatal(err)
	}
	if err := os.Mkdir(disk, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount("tmpfs", disk, "tmpfs", 0, "size=800m,mode=755"); err != nil {
		t.Skip("a tmpfs cannot be mounted: ", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(disk, syscall.MNT_DETACH) })
	c := startClusterWith(t, rig.Config{Dir: dir, Servers: 1, Agents: 1, Devices: "none"}, testTimeout)
	run := func(name, request, size string) {
		file := filepath.Join(dir, name+".yaml")
		spec := "{name: " + name + ", command: head -c " + size + " /dev/zero >model, resources: {disk: " + request + "}}"
		c.Must(os.WriteFile(file, []byte(spec), 0o644))
		c.MustRun("run", "--wait", file)
	}
	const deletion = "node agent1 deleted the files of rank 0 in attempt 1, because another task requested the disk space"

	run("old", "300Mi", "260M")
	run("new", "300Mi", "260M")
	if why := c.MustRun("why", "old"); strings.Contains(why, "deleted") {
		t.Errorf("llmos why printed %q while the disk has room for both jobs, want no deletion", why)
	}
	run("next", "400Mi", "380M")
	c.WaitForOutput(deletion, "why", "old")
	if why := c.MustRun("why", "new"); strings.Contains(why, "deleted") {
		t.Errorf("llmos why printed %q for the newer result, want only the oldest result to be deleted", why)
	}
}
