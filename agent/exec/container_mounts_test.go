package exec

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
)

// newAllowedDir returns a directory for --allow-mount. Only root can read the files in "mine/root"
// and "private".
func newAllowedDir(t *testing.T) string {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	dir := t.TempDir()
	if err := errors.Join(os.Chmod(dir, 0o755), os.Mkdir(dir+"/mine", 0o777), os.Chmod(dir+"/mine", 0o777), os.Mkdir(dir+"/private", 0o700),
		os.Mkdir(dir+"/private/open", 0o755), os.WriteFile(dir+"/mine/data", []byte("data\n"), 0o644),
		os.WriteFile(dir+"/mine/root", []byte("secret\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestBindMountKeepsValidatedSource(t *testing.T) {
	allowed, dir := newAllowedDir(t), t.TempDir()
	// Make the source a shared mount with a submount, as on a host with systemd.
	if err := errors.Join(unix.Mount(allowed, allowed, "", unix.MS_BIND, ""), unix.Mount("", allowed, "", unix.MS_SHARED, "")); err != nil {
		t.Skip(err)
	}
	defer func() { _ = unix.Unmount(allowed, unix.MNT_DETACH) }()
	if err := errors.Join(os.Mkdir(allowed+"/mine/sub", 0o755), unix.Mount("test", allowed+"/mine/sub", "tmpfs", 0, ""), os.WriteFile(allowed+"/mine/sub/file", nil, 0o644)); err != nil {
		t.Fatal(err)
	}
	spec := Spec{Confined: true, Mounts: []Mount{{Source: allowed + "/mine", AllowedDir: allowed}}}
	if err := pinMounts(dir, spec); err != nil {
		t.Error(err)
	}
	pin := spec.withPinnedMounts(dir).Mounts[0].Source
	err := errors.Join(os.Rename(allowed+"/mine", allowed+"/moved"), os.Symlink("/", allowed+"/mine"))
	if _, statErr := os.Stat(pin + "/sub/file"); err != nil || statErr != nil {
		t.Errorf("reading the source through the pinned mount failed: %v", errors.Join(err, statErr))
	}
	if err := errors.Join(unpinMounts(dir), unpinMounts(dir), procfs.CheckNoMountsUnder(dir)); err != nil {
		t.Fatal(err)
	}
	if entries, err := os.ReadDir(pin); err != nil || len(entries) > 0 {
		t.Errorf("the released mount point contains %v (error %v), want it empty", entries, err)
	}
	if _, err := os.Stat(allowed + "/moved/sub/file"); err != nil {
		t.Errorf("Stat() in the host's submount returned %v after unpinning, want the submount kept", err)
	}
}

func TestBindMountRejectsUnsafeSource(t *testing.T) {
	allowed := newAllowedDir(t)
	if err := errors.Join(os.Symlink("/etc", allowed+"/link"), os.Symlink("mine", allowed+"/alias")); err != nil {
		t.Fatal(err)
	}
	for source, want := range map[string]string{"link": "was replaced", "link/passwd": "escapes", "alias/data": "was replaced", "private/open": "permission denied"} {
		dir := t.TempDir()
		startErr := pinMounts(dir, Spec{Confined: true, User: "of-the-image", Mounts: []Mount{{Source: filepath.Join(allowed, source), AllowedDir: allowed}}})
		if err := unpinMounts(dir); err != nil || startErr == nil || !strings.Contains(startErr.reason, want) {
			t.Errorf("%s: pinning returned %v, want %q; unpinning returned %v", source, startErr, want, err)
		}
	}
}

// The runtime copies results as root, so it must not be used for files of the host.
func TestTaskResultsExcludeRootOnlyHostFiles(t *testing.T) {
	forEachRuntime(t, func(t *testing.T, e *testRuntime) {
		allowed, d := newAllowedDir(t), newContainerDriver(t, e)
		dir := newTaskDir(t, d)
		h := startContainerTask(t, d, e, dir, "mkdir /m/out && cat /m/data /single > /m/out/copy && ln -s /m /tmp/link && echo image > /tmp/result", func(s *Spec) {
			s.Confined, s.User, s.Workdir = true, "nobody", "/"
			s.JobDir = allowed + "/mine"
			s.Results = []string{"m/out", "tmp/result", "m/root", "tmp/link/root", "m/missing"}
			s.Mounts = []Mount{{Source: allowed + "/mine", Target: "/m", AllowedDir: allowed}, {Source: allowed + "/mine/data", Target: "/single", AllowedDir: allowed},
				{Source: s.JobDir, Target: s.JobDir, AllowedDir: allowed}}
		})
		if end := waitForTaskExit(t, h); end.State != Failed || !strings.Contains(end.Reason, "cannot copy the result m/root") {
			t.Fatalf("the task ended with %+v, want a failure for the result m/root; output: %s", end, readTaskLog(t, dir))
		}
		for name, want := range map[string]string{"m/out/copy": "data\ndata\n", "tmp/result": "image\n", "m/root": "", "tmp/link/root": ""} {
			if got, _ := os.ReadFile(filepath.Join(HomeDir(dir), name)); string(got) != want {
				t.Errorf("%s contains %q, want %q; the log is %s", name, got, want, readTaskLog(t, dir))
			}
		}
		if err := procfs.CheckNoMountsUnder(dir); err != nil {
			t.Error(err)
		}
	})
}
