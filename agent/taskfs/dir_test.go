package taskfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

const nobodyUID = 65534

func failOnError(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// newTwoTaskHost returns a directory with the files of two tasks, and the access of the task "own".
func newTwoTaskHost(t *testing.T) (hostDir string, _ *Access) {
	host := t.TempDir()
	for _, dir := range []string{"data/own", "data/other", "secrets-0/other", "project", "database"} {
		failOnError(t, os.MkdirAll(filepath.Join(host, dir), 0o755), os.WriteFile(filepath.Join(host, dir, "file"), []byte(dir), 0o644))
	}
	return host, NewAccess(nil, []string{host + "/data", host + "/secrets-*"}, []string{host + "/data/own"})
}

func mustOpenDir(t testing.TB, a *Access, path string) *Dir {
	t.Helper()
	d, err := a.Open(path)
	failOnError(t, err)
	t.Cleanup(func() { d.Close() })
	return d
}

func readFileIn(d *Dir, name string) (string, error) {
	f, err := d.OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return "", err
	}
	defer f.Close()
	data, err := io.ReadAll(f)
	return string(data), err
}

func TestReadingPathsHiddenFromTaskIsRejected(t *testing.T) {
	host, access := newTwoTaskHost(t)
	for link, target := range map[string]string{"to-file": "../data/other/file", "to-dir": "../data/other", "to-own": "../data/own",
		"absolute": host + "/project/file", "up": "../..", "loop": "loop"} {
		failOnError(t, os.Symlink(target, filepath.Join(host, "project", link)))
	}
	d := mustOpenDir(t, access, host)
	for name, want := range map[string]error{
		"project/file": nil, "database/file": nil, "data/own/file": nil, "project/to-own/file": nil, "project/../project/file": nil,
		"data": ErrHidden, "data/other/file": ErrHidden, "data/other/missing": ErrHidden, "data/own/../other/file": ErrHidden,
		"data/own/..": ErrHidden, "secrets-0/other/file": ErrHidden, "project/to-file": ErrHidden, "project/to-dir/file": ErrHidden,
		"project/absolute": ErrEscapes, "project/up/file": ErrEscapes, "..": ErrEscapes, "/etc/passwd": ErrEscapes, "project/loop": unix.ELOOP,
	} {
		if got, err := readFileIn(d, name); !errors.Is(err, want) {
			t.Errorf("reading %s returned %q and %v, want %v", name, got, err, want)
		}
	}
}

func TestOpeningPathsUnderProcIsRejected(t *testing.T) {
	host, access := newTwoTaskHost(t)
	other, err := os.Open(host + "/data/other")
	failOnError(t, err)
	defer other.Close()
	for _, path := range []string{"/proc/self", "/proc/self/root" + host + "/data/other", fmt.Sprintf("/proc/self/fd/%d", other.Fd())} {
		if _, err := access.Open(path); !errors.Is(err, ErrHidden) {
			t.Errorf("Open(%s) returned %v, want ErrHidden", path, err)
		}
	}
	if _, err := readFileIn(mustOpenDir(t, access, "/"), "proc/self/environ"); !errors.Is(err, ErrHidden) {
		t.Errorf("reading /proc/self/environ returned %v, want ErrHidden", err)
	}
}

func TestWritingPathsHiddenFromTaskIsRejected(t *testing.T) {
	host, access := newTwoTaskHost(t)
	d := mustOpenDir(t, access, host)
	_, createErr := d.OpenFile("data/other/new", os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	for op, err := range map[string]error{
		"create": createErr, "mkdir": d.MkdirAll("data/other/a/b", 0o755), "symlink": d.Symlink("file", "data/other/new"),
		"link from": d.Link("data/other/file", "project/new"), "link to": d.Link("project/file", "data/other/new"),
		"rename from": d.Rename("data/other", "project/new"), "rename to": d.Rename("project/file", "data/other/file"),
		"remove": d.RemoveAll("data/other"), "remove an ancestor": mustOpenDir(t, access, filepath.Dir(host)).RemoveAll(filepath.Base(host)),
	} {
		if !errors.Is(err, ErrHidden) {
			t.Errorf("%s on a hidden path returned %v, want ErrHidden", op, err)
		}
	}
	if entries, err := os.ReadDir(host + "/data/other"); err != nil || len(entries) != 1 {
		t.Errorf("the other task's directory contains %v (error %v), want only its original file", entries, err)
	}
}

func TestRemoveAllDeletesTreeWithoutFollowingLinks(t *testing.T) {
	host, access := newTwoTaskHost(t)
	d := mustOpenDir(t, access, host)
	failOnError(t, d.MkdirAll("project/a/b", 0o755), d.Symlink("../../database", "project/a/link"))
	for i := range removeBatchSize + 1 {
		failOnError(t, d.Link("project/file", fmt.Sprint("project/a/b/", i)))
	}
	failOnError(t, d.RemoveAll("project"), d.RemoveAll("project/missing"))
	if _, err := d.Lstat("project"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Lstat() after RemoveAll() returned %v, want ErrNotExist", err)
	}
	if _, err := d.Stat("database/file"); err != nil {
		t.Errorf("Stat() of a symlink's target after RemoveAll() returned %v, want the target kept", err)
	}
}

func TestSymlinkSwapRaceCannotExposeHiddenFiles(t *testing.T) {
	host, access := newTwoTaskHost(t)
	failOnError(t, os.Symlink("data/other", host+"/link"))
	d := mustOpenDir(t, access, host)
	stop := make(chan struct{})
	var swapping sync.WaitGroup
	defer swapping.Wait()
	defer close(stop)
	swapping.Go(func() {
		for {
			select {
			case <-stop:
				return
			default:
				_ = unix.Renameat2(unix.AT_FDCWD, host+"/project", unix.AT_FDCWD, host+"/link", unix.RENAME_EXCHANGE)
			}
		}
	})
	for range 5000 {
		if got, err := readFileIn(d, "project/file"); err == nil && got != "project" {
			t.Fatalf("reading during a symlink swap returned %q, want \"project\" or an error", got)
		}
	}
}

func TestFileOperationsUseTaskUserPermissions(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	const group = 4242
	dir := t.TempDir()
	failOnError(t, os.Chmod(dir, 0o777), os.WriteFile(dir+"/root", nil, 0o640), os.WriteFile(dir+"/group", nil, 0o640), os.Chown(dir+"/group", 0, group),
		os.Mkdir(dir+"/unlisted", 0o711), os.WriteFile(dir+"/unlisted/file", nil, 0o644))
	d, err := NewAccess(&syscall.Credential{Uid: nobodyUID, Gid: nobodyUID, Groups: []uint32{group}}, nil, nil).OpenBeneath(dir, ".")
	failOnError(t, err)
	defer d.Close()
	for name, want := range map[string]error{"root": fs.ErrPermission, "group": nil, "unlisted/file": nil} {
		if _, err := readFileIn(d, name); !errors.Is(err, want) {
			t.Errorf("reading %s returned %v, want %v", name, err, want)
		}
	}
	if err := d.RemoveAll("unlisted/file"); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("RemoveAll() of root's file returned %v, want ErrPermission", err)
	}
	failOnError(t, d.MkdirAll("new", 0o700), os.Mkdir(dir+"/afterwards", 0o700))
	for name, want := range map[string]uint32{"new": nobodyUID, "afterwards": 0} {
		info, err := d.Lstat(name)
		failOnError(t, err)
		if stat := info.Sys().(*syscall.Stat_t); stat.Uid != want || stat.Gid != want {
			t.Errorf("%s belongs to %d:%d, want %d", name, stat.Uid, stat.Gid, want)
		}
	}
}

// BenchmarkLstat compares Dir with os.Root for the most frequent operation of a checkpoint scan.
func TestLookupDoesNotRevealHiddenNames(t *testing.T) {
	host, access := newTwoTaskHost(t)
	failOnError(t, os.Symlink(host+"/project", host+"/data/link"))
	root, err := access.Root()
	failOnError(t, err)
	defer root.Close()
	for _, name := range []string{"other", "link", "other/file", "missing"} {
		for _, rest := range []string{"", "/file", "/a/b", "/../own/file", "/../../project/file"} {
			path := host + "/data/" + name + rest
			if _, err := root.Stat(path); !errors.Is(err, ErrHidden) {
				t.Errorf("Stat(%s) returned %v, want ErrHidden", path, err)
			}
			if real, _, err := root.Resolve(path); real != path || !errors.Is(err, ErrHidden) {
				t.Errorf("Resolve(%s) = %s, %v, want the same path and ErrHidden", path, real, err)
			}
		}
	}
}

func TestHiddenDirInsideOwnDirStaysHidden(t *testing.T) {
	host, _ := newTwoTaskHost(t)
	d := mustOpenDir(t, NewAccess(nil, []string{host + "/data"}, []string{host, host + "/data/own"}), host)
	for name, want := range map[string]error{"project/file": nil, "data/own/file": nil, "data/other/file": ErrHidden} {
		if _, err := readFileIn(d, name); !errors.Is(err, want) {
			t.Errorf("reading %s returned %v, want %v", name, err, want)
		}
	}
}

func TestOpenFileRejectsSpecialFiles(t *testing.T) {
	host, access := newTwoTaskHost(t)
	failOnError(t, unix.Mkfifo(host+"/pipe", 0o666), unix.Mknod(host+"/socket", unix.S_IFSOCK|0o666, 0))
	d := mustOpenDir(t, access, "/")
	for _, path := range []string{host + "/pipe", host + "/socket", "/dev/zero"} {
		for _, flag := range []int{os.O_RDONLY, os.O_WRONLY, os.O_RDWR} {
			if _, err := d.OpenFile(path[1:], flag, 0); !errors.Is(err, ErrSpecialFile) {
				t.Errorf("OpenFile(%s, %d) returned %v, want ErrSpecialFile", path, flag, err)
			}
		}
	}
}

func TestWalkOmitsHiddenAndReplacedDirs(t *testing.T) {
	host, access := newTwoTaskHost(t)
	var files []string
	failOnError(t, mustOpenDir(t, access, host).Walk(func(e *Entry) error {
		path := filepath.Join(host, e.Dir, e.Name)
		switch {
		case e.Name == "project":
			return errors.Join(os.RemoveAll(path), os.Symlink("data/other", path))
		case e.Name == "database":
			return errors.Join(os.RemoveAll(path), unix.Mkfifo(path, 0o644))
		case e.Name == "file":
			files = append(files, path)
		}
		return nil
	}))
	if len(files) > 0 {
		t.Errorf("Walk visited %v, want no files", files)
	}
}

func TestStatInOwnDirDoesNotEnterOtherUsersDir(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("the test needs root")
	}
	own := t.TempDir()
	failOnError(t, os.MkdirAll(own+"/private/name", 0o700), os.Chown(own, nobodyUID, nobodyUID))
	d, err := NewAccess(&syscall.Credential{Uid: nobodyUID, Gid: nobodyUID}, nil, []string{own}).OpenBeneath(own, ".")
	failOnError(t, err)
	defer d.Close()
	for _, name := range []string{"private/name", "private/missing"} {
		if _, err := d.Lstat(name); !errors.Is(err, unix.EACCES) {
			t.Errorf("Lstat(%s) returned %v, want EACCES", name, err)
		}
	}
}

func BenchmarkLstat(b *testing.B) {
	const name = "checkpoints/step-1/weights"
	dir := b.TempDir()
	failOnError(b, os.Chmod(dir, 0o755), os.MkdirAll(filepath.Join(dir, name), 0o755))
	run := func(kind string, lstat func(string) (fs.FileInfo, error)) {
		b.Run(kind, func(b *testing.B) {
			for b.Loop() {
				if _, err := lstat(name); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
	root, err := os.OpenRoot(dir)
	failOnError(b, err)
	defer root.Close()
	run("os.Root", root.Lstat)
	var user *syscall.Credential
	if os.Geteuid() == 0 {
		user = &syscall.Credential{Uid: nobodyUID, Gid: nobodyUID}
	}
	for kind, own := range map[string]string{"own": dir, "shared": ""} {
		d, err := NewAccess(user, []string{"/hidden"}, []string{own}).OpenBeneath(dir, ".")
		failOnError(b, err)
		run(kind, d.Lstat)
		d.Close()
	}
}

func TestSetPermissionsActsAsTheTaskUser(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("the test needs root")
	}
	dir := t.TempDir()
	failOnError(t, os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o777), os.WriteFile(dir+"/foreign", nil, 0o644))
	d := mustOpenDir(t, NewAccess(&syscall.Credential{Uid: nobodyUID, Gid: nobodyUID}, nil, nil), dir)
	// The task's user cannot change the foreign file, as on a file system with fixed permissions.
	for name, want := range map[string]fs.FileMode{"new": 0o666, "foreign": 0o644} {
		f, err := d.OpenFile(name, os.O_RDONLY|os.O_CREATE, 0o600)
		failOnError(t, err)
		failOnError(t, d.SetPermissions(f, 0o666), f.Close())
		info, err := d.Stat(name)
		failOnError(t, err)
		if info.Mode() != want {
			t.Errorf("the file %s has the mode %v, want %v", name, info.Mode(), want)
		}
	}
}
