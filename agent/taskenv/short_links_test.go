package taskenv

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
	"llmos/agent/exec/processsetup"
)

// newSiteWithLongPath returns a node whose data directory has a 120-character path, so that its
// tasks need short links.
func newSiteWithLongPath(t *testing.T) Site {
	t.Helper()
	dir := t.TempDir()
	dir = filepath.Join(dir, strings.Repeat("d", 120-len(dir)-1))
	links, err := os.MkdirTemp("/tmp", "l")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(links) })
	s := Site{TasksDir: filepath.Join(dir, "tasks"), ShortLinkDir: links}
	if err := os.MkdirAll(s.TasksDir, 0o755); err != nil {
		t.Fatal(err)
	}
	return s
}

// TestTaskDirPathsFitUnixSocketLengthLimit creates the longest socket paths that known programs use under
// TMPDIR and HOME.
func TestTaskDirPathsFitUnixSocketLengthLimit(t *testing.T) {
	s := newSiteWithLongPath(t)
	spec, err := s.Prepare(shellTask(t, firstAttemptTaskID, "true"), 1)
	if err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{exec.TempDir(s.TaskDir(firstAttemptTaskID)), exec.HomeDir(s.TaskDir(firstAttemptTaskID))} {
		if err := os.Mkdir(dir, 0o700); err != nil { // In production, the shim creates these directories.
			t.Fatal(err)
		}
	}
	for _, below := range []string{"ray/session_2026-12-21_20-10-43_123456_4194304/sockets/plasma_store", "vscode-ipc-00000000-0000-0000-0000-000000000000.sock"} {
		for _, name := range []string{"TMPDIR", "HOME"} {
			path := filepath.Join(processsetup.Getenv(spec.Env, name), below)
			if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
				t.Fatal(err)
			}
			l, err := net.Listen("unix", path)
			if err != nil {
				t.Errorf("listening on the Unix socket %s (%d bytes) failed: %v", path, len(path), err)
				continue
			}
			l.Close()
		}
	}
}

// TestTaskDirSymlinkExistsWhileTaskRuns checks that a running task's short link is recreated if something
// deletes it, and is removed when the task ends. A link that belongs to another task is left
// unchanged.
func TestTaskDirSymlinkExistsWhileTaskRuns(t *testing.T) {
	s := newSiteWithLongPath(t)
	dir := s.TaskDir(firstAttemptTaskID)
	if _, err := s.Prepare(shellTask(t, firstAttemptTaskID, "true"), 1); err != nil {
		t.Fatal(err)
	}
	link := s.shortPathIfLinked(dir)
	if link == dir {
		t.Fatal("shortPathIfLinked() returned the long path, want a short link")
	}
	for path, want := range map[string]string{link + "/work/a": dir + "/work/a", dir + "/work/a": dir + "/work/a", link + "x/a": link + "x/a", "a": "a"} {
		if got := s.ExpandShortPath(firstAttemptTaskID, path); got != want {
			t.Errorf("ExpandShortPath(%s) = %s, want %s", path, got, want)
		}
	}
	if err := os.Remove(link); err != nil {
		t.Fatal(err)
	}
	if got := s.shortPathIfLinked(dir); got != dir {
		t.Errorf("shortPathIfLinked() without a link = %s, want %s", got, dir)
	}
	stranger := filepath.Join(s.ShortLinkDir, "stranger")
	if err := os.Symlink(t.TempDir(), stranger); err != nil {
		t.Fatal(err)
	}
	s.RefreshShortLinks()
	if got := s.shortPathIfLinked(dir); got != link {
		t.Errorf("shortPathIfLinked() for a running task = %s, want the recreated link %s", got, link)
	}
	if err := s.RecordExit(firstAttemptTaskID, exec.Exit{State: exec.Succeeded}); err != nil {
		t.Fatal(err)
	}
	s.RefreshShortLinks()
	if entries, err := os.ReadDir(s.ShortLinkDir); err != nil || len(entries) != 2 || entries[0].Name() != sharedPythonDirName() || entries[1].Name() != "stranger" {
		t.Errorf("the short link directory has %v (error %v) after the task ended, want only the Python directory and the other agent's link",
			entries, err)
	}
	if err := os.Symlink(s.TasksDir, link); err != nil {
		t.Fatal(err)
	}
	if s.ensureShortLink(dir); s.shortPathIfLinked(dir) != dir {
		t.Error("ensureShortLink() took over another task's link, want the long path used")
	}
}

// TestSharedPythonDirIsRecreatedIfDeleted checks that all tasks share one directory for the agent's
// Python module. The directory is recreated if it is deleted, and no task owns it.
func TestSharedPythonDirIsRecreatedIfDeleted(t *testing.T) {
	s := newSiteWithLongPath(t)
	for _, id := range []string{firstAttemptTaskID, "j-1.e1.r2"} {
		spec, err := s.Prepare(shellTask(t, id, "true"), 1)
		if err != nil {
			t.Fatal(err)
		}
		dirPath := processsetup.Getenv(spec.Env, pythonPathEnvVar)
		if text, err := os.ReadFile(filepath.Join(dirPath, siteCustomizeFile)); string(text) != string(siteCustomizeSource) || dirPath != s.sharedPythonDir() {
			t.Errorf("task %s imports a sitecustomize file of %d bytes from %s (error %v), want the shared copy",
				id, len(text), dirPath, err)
		}
		if slices.Contains(spec.OwnedPaths, dirPath) {
			t.Errorf("task %s owns the shared Python directory, want it absent from OwnedPaths", id)
		}
		if err := os.RemoveAll(dirPath); err != nil {
			t.Fatal(err)
		}
	}
	s.ShortLinkDir = filepath.Join(s.ShortLinkDir, "gone")
	spec, err := s.Prepare(shellTask(t, "j-1.e1.r3", "true"), 1)
	if _, found := os.Stat(filepath.Join(processsetup.Getenv(spec.Env, pythonPathEnvVar), siteCustomizeFile)); err != nil || found != nil {
		t.Errorf("without a shared Python directory, Prepare() returned %v and Stat(sitecustomize) returned %v; want a private copy",
			err, found)
	}
}

func TestDanglingLinkOfAnotherAgentIsKeptUntilAbandoned(t *testing.T) {
	s := newSiteWithLongPath(t)
	link := filepath.Join(s.ShortLinkDir, "other")
	if err := os.Symlink(filepath.Join(t.TempDir(), "in-another-namespace"), link); err != nil {
		t.Fatal(err)
	}
	s.RefreshShortLinks()
	if _, err := os.Lstat(link); err != nil {
		t.Fatalf("a recently refreshed link was removed: %v", err)
	}
	if err := unix.Lutimes(link, []unix.Timeval{{Sec: 1}, {Sec: 1}}); err != nil {
		t.Fatal(err)
	}
	s.RefreshShortLinks()
	if _, err := os.Lstat(link); err == nil {
		t.Error("an abandoned link was kept")
	}
}
