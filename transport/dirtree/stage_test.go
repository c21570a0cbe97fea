package dirtree

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"llmos/test/harness/dirgen"
	"llmos/transport/chunk"
)

const nobody = 65534

func requireRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("changing file ownership requires root")
	}
}

// mountTmpfs returns a directory with a new tmpfs of 8 MiB. It skips the test if mounting is not possible.
func mountTmpfs(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if err := exec.Command("mount", "-t", "tmpfs", "-o", "size=8m", "none", dir).Run(); err != nil {
		t.Skipf("cannot mount a tmpfs: %v", err)
	}
	t.Cleanup(func() { _ = exec.Command("umount", dir).Run() })
	return dir
}

// TestTaskCannotModifyStoreThroughHardLinks stages content as hard links to the store's files. A
// task can read, delete and rename the links, but cannot modify the files. A user who could modify
// them gets copies instead.
func TestTaskCannotModifyStoreThroughHardLinks(t *testing.T) {
	requireRoot(t)
	dir := t.TempDir()
	mustSucceed(t, errors.Join(os.Chmod(dir, 0o711), os.Chmod(filepath.Dir(dir), 0o711)))
	s := openStore(t, dir+"/store")
	source := createTree(t, map[string]string{"weights": randomText(1, 2<<20), "run": "#!/bin/sh\necho ran\n"})
	m := save(t, s, list(t, source), SaveOptions{}).Manifest()
	path, err := Stage(t.Context(), s, m.Digest(), dir+"/resume", StageOptions{UID: nobody, GID: nobody, Access: chunk.ReadOnly})
	mustSucceed(t, err)
	stored := storedFile(dir+"/store", m, "out/weights")
	if !os.SameFile(stat(t, path+"/weights"), stat(t, stored)) {
		t.Error("Stage() copied the file, want a hard link to the store's file")
	}
	run := func(script string) error {
		cmd := exec.Command("sh", "-c", script)
		cmd.Dir = path
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
		return cmd.Run()
	}
	for _, script := range []string{
		"echo x >> weights", "chmod u+w weights", "truncate -s 0 weights", "chown 65534 weights", "touch -d yesterday weights",
		"echo x > " + stored, "ls " + dir + "/store",
	} {
		if run(script) == nil {
			t.Errorf("the task's command %q succeeded, want it denied", script)
		}
	}
	if err := run("cat weights > mine && echo x >> mine && mv weights other && rm mine run"); err != nil {
		t.Errorf("the task failed to copy, rename and remove staged files: %v", err)
	}
	l, err := Walk(t.Context(), Local(path), ".", "out", WalkOptions{Owner: &Owner{nobody, nobody}})
	mustSucceed(t, err)
	if _, err := l.Save(t.Context(), s, SaveOptions{}); err != nil {
		t.Errorf("Save() of a directory with a link to the store failed: %v", err)
	}
	for _, o := range []StageOptions{
		{UID: nobody, Access: chunk.ReadWrite}, {UID: 0, Access: chunk.ReadOnly}, {UID: -1, Access: chunk.ReadOnly},
	} {
		path, err := Stage(t.Context(), s, m.Digest(), dir+"/again", o)
		if err != nil || os.SameFile(stat(t, path+"/weights"), stat(t, stored)) {
			t.Errorf("Stage() for user %d returned error %v or a hard link, want a copy", o.UID, err)
		}
	}
}

// A link to a file of the store is readable by all, so only the task's user may enter its directory. A small file
// is copied instead, because programs such as ssh reject a key that others can read.
func TestStagedPrivateFileStaysPrivate(t *testing.T) {
	requireRoot(t)
	for size, want := range map[int][2]fs.FileMode{largeFileBytes: {0o700, 0o444}, largeFileBytes - 1: {0o755, 0o600}} {
		key := createTree(t, map[string]string{"key": strings.Repeat("s", size)}) + "/key"
		mustSucceed(t, os.Chmod(key, 0o600))
		s := openStore(t, t.TempDir())
		d := save(t, s, list(t, key), SaveOptions{}).Manifest().Digest()
		dir := t.TempDir() + "/resume"
		staged, err := Stage(t.Context(), s, d, dir, StageOptions{UID: nobody, GID: nobody, Access: chunk.ReadOnly})
		mustSucceed(t, err)
		if got := [2]fs.FileMode{stat(t, dir).Mode().Perm(), stat(t, staged).Mode().Perm()}; got != want {
			t.Errorf("with %d bytes, the directory and the file have the modes %v, want %v", size, got, want)
		}
	}
}

func TestStagedCopyEqualsTheSourceAndBelongsToTheTask(t *testing.T) {
	requireRoot(t)
	source := tempDir(t) + "/out"
	mustSucceed(t, dirgen.Create(source, dirgen.Config{Seed: 4, Count: 6}))
	want, err := dirgen.Read(source)
	mustSucceed(t, err)
	for _, few := range []int{FewFiles, 1} {
		for _, access := range []chunk.AccessMode{chunk.ReadWrite, chunk.Shared} {
			s := openStore(t, t.TempDir())
			d := save(t, s, list(t, source), SaveOptions{FewFiles: few}).Manifest().Digest()
			dir := tempDir(t) + "/in"
			path, err := Stage(t.Context(), s, d, dir, StageOptions{UID: nobody, GID: nobody, Access: access})
			mustSucceed(t, err)
			got, err := dirgen.Read(path)
			if err := errors.Join(err, dirgen.Compare(got, want)); err != nil {
				t.Errorf("access mode %d, FewFiles %d: %v", access, few, err)
			}
			if others := runScript(t, dir, fmt.Sprintf("find . ! -uid %d -o ! -gid %[1]d", nobody)); others != "" {
				t.Errorf("access mode %d, FewFiles %d: these entries have another owner:\n%s", access, few, others)
			}
		}
	}
}

func TestStageCanOmitLinksThatLeaveTheTree(t *testing.T) {
	want := map[string]string{"runs/7/model": "seven", "latest": "-> runs/7", "runs/7/up": "-> ../..", "lock": "-> host:1234"}
	source := createTree(t, want)
	writeFiles(t, source, map[string]string{"absolute": "-> /etc", "parent": "-> ../x", "indirect": "-> runs/7/up/../x"})
	s := openStore(t, t.TempDir())
	d := save(t, s, list(t, source), SaveOptions{}).Manifest().Digest()
	path, err := Stage(t.Context(), s, d, t.TempDir()+"/in", StageOptions{UID: -1, OmitOuterLinks: true})
	mustSucceed(t, err)
	checkFiles(t, path, want)
}

func TestStageOfSelectionNeedsOnlyItsFiles(t *testing.T) {
	from := hash(t, list(t, createTree(t, map[string]string{"a": "first", "b": "second", "empty": ""})))
	tree := read(t, from).Select(func(e *Entry) bool { return e.Path != "a" })
	s := openStore(t, t.TempDir())
	c, err := s.OpenFilesForWrite(t.Context(), from.Manifest(), tree.Files())
	mustSucceed(t, err)
	for _, r := range c.MissingChunksOf(tree.Files()) {
		for i := r.From; i < r.To; i++ {
			raw, err := from.ReadChunk(i, nil)
			mustSucceed(t, errors.Join(err, c.WriteChunk(i, raw)))
		}
	}
	mustSucceed(t, c.Close())
	path, err := Stage(t.Context(), s, from.Manifest().Digest(), t.TempDir()+"/in", StageOptions{UID: -1, Files: tree.Files(), Tree: tree})
	mustSucceed(t, err)
	checkFiles(t, path, map[string]string{"b": "second", "empty": ""})
}

func TestStageOfCorruptContentLeavesNothing(t *testing.T) {
	source := createTree(t, numberedFiles(FewFiles))
	writeFiles(t, source, map[string]string{"large": randomText(1, largeFileBytes)})
	files := hash(t, list(t, source))
	m := files.Manifest()
	for _, e := range m.Entries {
		if e.Dir {
			continue
		}
		storeDir, parent := t.TempDir(), t.TempDir()
		s := openStore(t, storeDir)
		upload(t, s, files)
		mustSucceed(t, os.WriteFile(storedFile(storeDir, m, e.Path), make([]byte, e.Size), 0o600))
		if _, err := Stage(t.Context(), s, m.Digest(), parent+"/in", StageOptions{UID: -1}); !errors.Is(err, chunk.ErrCorrupt) {
			t.Errorf("Stage() with a corrupt %s returned %v, want ErrCorrupt", filepath.Base(e.Path), err)
		}
		if left, err := os.ReadDir(parent); err != nil || len(left) != 0 {
			t.Errorf("the failed Stage() left %v behind (error %v), want nothing", left, err)
		}
	}
}

// dataFiles returns 3 MiB of data in one large file, or in many small files.
func dataFiles(seed byte, count int) map[string]string {
	data := randomText(seed, 3<<20)
	files := map[string]string{}
	for i := range count {
		files[fmt.Sprint("d/", i)] = data[i*len(data)/count:][:len(data)/count]
	}
	return files
}

func TestFullDiskFailsWithoutLeftovers(t *testing.T) {
	for _, count := range []int{1, FewFiles} {
		disk := mountTmpfs(t)
		s := openStore(t, disk+"/store")
		d := save(t, s, list(t, createTree(t, dataFiles(1, count))), SaveOptions{}).Manifest().Digest()
		writeFiles(t, disk, map[string]string{"other": randomText(2, 3<<20)})
		if _, err := Stage(t.Context(), s, d, disk+"/in", StageOptions{UID: -1}); !errors.Is(err, chunk.ErrNoSpace) {
			t.Errorf("Stage() of %d files returned %v, want ErrNoSpace", count, err)
		}
		if _, err := list(t, createTree(t, dataFiles(3, count))).Save(t.Context(), s, SaveOptions{}); !errors.Is(err, chunk.ErrNoSpace) {
			t.Errorf("Save() of %d files returned %v, want ErrNoSpace", count, err)
		}
		if got := runScript(t, disk, "ls; ls store/partial"); got != "other\nstore\n" || !s.Has(d) {
			t.Errorf("the disk has %q and Has() = %t, want only the earlier files", got, s.Has(d))
		}
	}
}

func TestRecyclingNeedsNoMoreSpaceThanACopy(t *testing.T) {
	for name, count := range map[string]int{"plain": 1, "packed": FewFiles} {
		t.Run(name, func(t *testing.T) {
			disk := mountTmpfs(t) // fits the stored project and one copy
			s := openStore(t, disk+"/store")
			project, dest := tempDir(t), disk+"/task"
			var previous map[string]string
			for run, seed := range []byte{1, 1, 2} {
				want := dataFiles(seed, count)
				writeFiles(t, project, want)
				files := hash(t, list(t, project))
				upload(t, s, files)
				before, _ := os.Lstat(dest + "/d/0")
				d := files.Manifest().Digest()
				err := StageAt(t.Context(), s, d, StageOptions{UID: -1}, func(_ *Tree, o *ExtractOptions) (string, error) {
					o.Update = true
					o.Delete = true
					o.IsCurrent = func(e *Entry, _ *Reader) bool { return previous[e.Path] == want[e.Path] }
					return dest, nil
				})
				if err != nil {
					t.Fatalf("run %d: %v", run, err)
				}
				checkFiles(t, dest, want)
				if run == 1 && !os.SameFile(before, stat(t, dest+"/d/0")) {
					t.Error("StageAt() replaced an unchanged file")
				}
				previous = want
			}
		})
	}
}

func TestRecyclingDeletesOtherFilesAndFollowsNoLink(t *testing.T) {
	outside := createTree(t, map[string]string{"file": "secret"})
	dest := createTree(t, map[string]string{"same": "same", "edited": "old", "gone/file": "old", "dir": "-> " + outside, "link/x": "old"})
	want := map[string]string{"same": "same", "edited": "new", "dir/new": "new", "link": "-> same"}
	s := openStore(t, t.TempDir())
	d := save(t, s, list(t, createTree(t, want)), SaveOptions{}).Manifest().Digest()
	mustSucceed(t, StageAt(t.Context(), s, d, StageOptions{UID: -1}, func(_ *Tree, o *ExtractOptions) (string, error) {
		o.Update = true
		o.Delete = true
		o.IsCurrent = func(e *Entry, _ *Reader) bool { return strings.HasPrefix(e.Path, "same") }
		return dest, nil
	}))
	checkFiles(t, dest, want)
	checkFiles(t, outside, map[string]string{"file": "secret"})
}

func TestStagedIdenticalFilesKeepTheirTimesAndStaySeparate(t *testing.T) {
	requireRoot(t)
	s := openStore(t, t.TempDir())
	data := randomText(1, largeFileBytes)
	for version := range 2 {
		source := createTree(t, map[string]string{"a": data, "b": data, "c": data})
		for name, seconds := range map[string]int{"a": version, "b": version, "c": 9} {
			mustSucceed(t, os.Chtimes(source+"/"+name, time.Time{}, time.Unix(int64(1000+seconds), 0)))
		}
		d := save(t, s, list(t, source), SaveOptions{}).Manifest().Digest()
		staged, err := Stage(t.Context(), s, d, t.TempDir()+"/in", StageOptions{UID: nobody, GID: nobody, Access: chunk.ReadOnly})
		mustSucceed(t, err)
		for name, other := range map[string]string{"a": "b", "b": "c", "c": "a"} {
			got := stat(t, staged+"/"+name)
			if !got.ModTime().Equal(stat(t, source+"/"+name).ModTime()) || os.SameFile(got, stat(t, staged+"/"+other)) {
				t.Errorf("in version %d, %s has the wrong time %v or is a link to %s, want neither", version, name, got.ModTime(), other)
			}
		}
	}
}

func TestVerificationKeepsFutureTimeOfLinkedFile(t *testing.T) {
	requireRoot(t)
	s := openStore(t, t.TempDir())
	source := createTree(t, map[string]string{"a": randomText(1, largeFileBytes)})
	future := time.Now().Add(time.Hour)
	mustSucceed(t, os.Chtimes(source+"/a", time.Time{}, future))
	d := save(t, s, list(t, source), SaveOptions{}).Manifest().Digest()
	staged, err := Stage(t.Context(), s, d, t.TempDir()+"/in", StageOptions{UID: nobody, GID: nobody, Access: chunk.ReadOnly})
	mustSucceed(t, err)
	mustSucceed(t, s.Verify(t.Context(), d))
	if got := stat(t, staged+"/a").ModTime(); !got.Equal(future) {
		t.Errorf("after a verification, the staged file has the time %v, want %v", got, future)
	}
}
