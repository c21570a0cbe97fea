package exec

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
	"llmos/test/harness/wait"
)

// After a power loss shortly after a task starts, the task's unsynced files may be empty or contain
// only zeros. The agent must detect that such a task is not running.
func TestCorruptTaskFilesCountAsDeadShim(t *testing.T) {
	d := newTestDriver(t)
	for _, damage := range []struct {
		name    string
		content []byte
	}{{"empty", nil}, {"zeros", bytes.Repeat([]byte{0}, 80)}} {
		for _, file := range []string{claimFile, specFile, identityFile, exitFile} {
			t.Run(damage.name+" "+file, func(t *testing.T) {
				dir := t.TempDir()
				for name, v := range map[string]any{specFile: shellSpec(dir, "true"), claimFile: shimClaim{BootID: "earlier", PID: 1 << 21},
					identityFile: TaskIdentity{BootID: "earlier", PID: 1 << 21}} {
					if err := writeJSON(dir, name, v, syncNone); err != nil {
						t.Fatal(err)
					}
				}
				if err := os.WriteFile(filepath.Join(dir, file), damage.content, 0o600); err != nil {
					t.Fatal(err)
				}
				if _, err := d.AdoptTask(context.Background(), dir); !errors.Is(err, ErrShimDied) {
					t.Fatalf("AdoptTask() returned %v, want %v", err, ErrShimDied)
				}
			})
		}
	}
}

// suspendShim suspends the shim of the task in dir and returns the shim's PID.
func suspendShim(t *testing.T, dir string) (pid int) {
	t.Helper()
	var c shimClaim
	if _, err := readJSON(dir, claimFile, &c); err != nil {
		t.Fatal(err)
	}
	if err := unix.Kill(c.PID, unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the shim to be suspended", func() bool {
		stat, err := procfs.ReadStat(c.PID)
		return err != nil || stat.State == 'T'
	})
	return c.PID
}

func TestStopWorksOnSuspendedShim(t *testing.T) {
	d := newTestDriver(t)
	for _, adopt := range []bool{false, true} {
		dir := newTaskDir(t, d)
		h := mustStartTask(t, d, dir, shellSpec(dir, "echo up; sleep 1000"))
		waitForTaskStart(t, h)
		suspendShim(t, dir)
		if adopt {
			h.Detach()
			var err error
			if h, err = d.AdoptTask(context.Background(), dir); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(h.Detach)
		}
		h.Stop()
		if e := waitForTaskExit(t, h); e.State != Stopped {
			t.Fatalf("the task (adopted: %v) ended with %+v, want state Stopped", adopt, e)
		}
	}
}

// A task that runs as root may exit with a data set still mounted in its home directory. Cleaning
// up the task must not delete the data set.
func TestTaskCleanupKeepsMountedData(t *testing.T) {
	data, dir := t.TempDir(), t.TempDir()
	kept := filepath.Join(data, "precious")
	if err := os.WriteFile(kept, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	at := filepath.Join(HomeDir(dir), "data")
	if err := os.MkdirAll(at, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount(data, at, "", unix.MS_BIND, ""); err != nil {
		t.Skip("this machine lets us mount nothing: ", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(at, unix.MNT_DETACH) })
	for name, remove := range map[string]func(string) error{"shrink": PruneTaskDir, "remove": RemoveTaskDir} {
		if err := remove(dir); err == nil || !strings.Contains(err.Error(), at) {
			t.Errorf("%s returned %v for a directory with a mount, want an error that names %s", name, err, at)
		}
		if _, err := os.Stat(kept); err != nil {
			t.Fatalf("Stat() of the mounted data after %s returned %v, want the data kept", name, err)
		}
	}
	if err := unix.Unmount(at, unix.MNT_DETACH); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(PruneTaskDir(dir), RemoveTaskDir(dir)); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Stat() of the task directory returned %v after cleanup, want it deleted", err)
	}
}
