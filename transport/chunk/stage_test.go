package chunk

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// mountOn returns a directory with a new tmpfs mounted on it. It skips the test if mounting is not
// possible.
func mountOn(t *testing.T, options string) string {
	t.Helper()
	dir := t.TempDir()
	if err := exec.Command("mount", "-t", "tmpfs", "-o", options, "none", dir).Run(); err != nil {
		t.Skipf("no file system can be mounted here: %v", err)
	}
	t.Cleanup(func() { _ = exec.Command("umount", dir).Run() })
	return dir
}

// TestTaskCannotModifyStoreThroughHardLinks stages content as hard links to the store's files. A
// task can read, delete and rename the links, but cannot modify the files. A user who could modify
// them gets copies instead.
func TestTaskCannotModifyStoreThroughHardLinks(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give files to others")
	}
	const nobody = 65534
	ctx := context.Background()
	dir := t.TempDir()
	for at := dir; at != "/tmp" && at != "/"; at = filepath.Dir(at) {
		if err := os.Chmod(at, 0o711); err != nil {
			t.Fatal(err)
		}
	}
	s := newStore(t, filepath.Join(dir, "store"))
	m := addFiles(t, s, "s", map[string][]byte{"weights": noise(1, 2<<20), "run": []byte("#!/bin/sh\necho ran\n")})
	path, err := s.Stage(ctx, m.Digest(), filepath.Join(dir, "resume"), nobody, nobody, ReadOnly)
	if err != nil {
		t.Fatal(err)
	}
	inode := func(path string) uint64 {
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		return info.Sys().(*syscall.Stat_t).Ino
	}
	stored := filepath.Join(s.contentDir(m.Digest(), true), "2")
	if inode(filepath.Join(path, "weights")) != inode(stored) {
		t.Error("the file is a copy")
	}
	run := func(script string) error {
		cmd := exec.Command("sh", "-c", script)
		cmd.Dir = path
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
		return cmd.Run()
	}
	for _, script := range []string{"echo x >> weights", "chmod u+w weights", "truncate -s 0 weights", "chown 65534 weights", "touch -d yesterday weights",
		"echo x > " + stored, "ls " + s.dir} {
		if run(script) == nil {
			t.Errorf("the task could do %q", script)
		}
	}
	if err := run("cat weights > mine && echo x >> mine && mv weights other && rm mine run"); err != nil {
		t.Errorf("the task cannot work with its folder: %v", err)
	}
	// A checkpoint that contains such a link can be stored.
	root, err := os.OpenRoot(filepath.Join(dir, "resume"))
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	if _, err := s.Add(ctx, Source{Root: root, Path: "s", OwnerUID: nobody}); err != nil {
		t.Errorf("a checkpoint with a linked file: %v", err)
	}
	for _, access := range []struct {
		how AccessMode
		uid int
	}{{ReadWrite, nobody}, {ReadOnly, 0}, {ReadOnly, -1}} {
		path, err := s.Stage(ctx, m.Digest(), filepath.Join(dir, "again"), access.uid, access.uid, access.how)
		if err != nil || inode(filepath.Join(path, "weights")) == inode(stored) {
			t.Errorf("user %d has the store's own file: %v", access.uid, err)
		}
	}
}

// TestHardLinkedPrivateFileStaysPrivate checks that a hard link to an owner-only file is staged in a
// directory that only the task's user can enter.
func TestHardLinkedPrivateFileStaysPrivate(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give files to others")
	}
	s := newStore(t, t.TempDir())
	from := t.TempDir()
	if err := os.WriteFile(filepath.Join(from, "key"), []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	root, err := os.OpenRoot(from)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	m, err := s.Add(context.Background(), Source{Root: root, Path: "key", OwnerUID: -1})
	if err != nil {
		t.Fatal(err)
	}
	dst := filepath.Join(t.TempDir(), "resume")
	if _, err := s.Stage(context.Background(), m.Digest(), dst, 65534, 65534, ReadOnly); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(dst); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("the folder is %v: %v", info.Mode(), err)
	}
}

func free(s *Store) int64 {
	n, _ := s.diskSpace()
	return n
}

// TestLowDiskEvictionKeepsPinnedAndNewContent checks that the store evicts content when the disk
// runs low, except for content that is pinned, new or still being fetched.
func TestLowDiskEvictionKeepsPinnedAndNewContent(t *testing.T) {
	dir := mountOn(t, "size=8m")
	s, src := newStore(t, filepath.Join(dir, "store")), newStore(t, t.TempDir())
	var all []*Manifest
	for i := range 4 {
		all = append(all, addFiles(t, src, "s", map[string][]byte{"a": noise(uint64(i), 1<<20)}))
		fetch(t, s, src, all[i])
		if i != 2 {
			s.objects[all[i].Digest()].lastUsed = time.Now().Add(time.Duration(i-100) * time.Hour)
		}
	}
	if err := s.Pin(all[0].Digest()); err != nil {
		t.Fatal(err)
	}
	there := func() (n int) {
		for i, m := range all {
			if s.Has(m.Digest()) {
				n |= 1 << i
			}
		}
		return n
	}
	if s.EvictIfDiskLow(); there() != 0b1111 {
		t.Errorf("with half of the disk free, there are left %04b", there())
	}
	if err := os.WriteFile(filepath.Join(dir, "other"), noise(9, 3600<<10), 0o644); err != nil {
		t.Fatal(err)
	}
	if s.EvictIfDiskLow(); there() != 0b1101 {
		t.Errorf("with a tenth of the disk missing, there are left %04b", there())
	}
	if err := os.WriteFile(filepath.Join(dir, "more"), noise(9, 1<<20), 0o644); err != nil {
		t.Fatal(err)
	}
	if s.EvictIfDiskLow(); there() != 0b0101 {
		t.Errorf("with the disk full, there are left %04b", there())
	}
}

// TestFullDiskRejectsWritesWithoutLeftovers checks that fetching or staging on a full disk fails
// completely, leaves no partial files and evicts no other content.
func TestFullDiskRejectsWritesWithoutLeftovers(t *testing.T) {
	ctx := context.Background()
	dir := mountOn(t, "size=8m")
	s := newStore(t, filepath.Join(dir, "store"))
	src := newStore(t, t.TempDir())
	small := addFiles(t, src, "s", map[string][]byte{"a": noise(1, 5<<20)})
	big := addFiles(t, src, "s", map[string][]byte{"a": noise(2, 4<<20), "b": noise(3, 4<<20)})
	fetch(t, s, src, small)
	empty := func(why string) {
		t.Helper()
		if left, err := os.ReadDir(filepath.Join(s.dir, partialDir)); err != nil || len(left) != 0 {
			t.Errorf("%s: left behind: %v %v", why, left, err)
		}
		if !s.Has(small.Digest()) {
			t.Errorf("%s: other content has gone for it", why)
		}
	}
	if _, err := s.OpenForWrite(ctx, big); !errors.Is(err, ErrNoSpace) {
		t.Errorf("begun: %v", err)
	}
	empty("begun")
	dst := filepath.Join(dir, "resume")
	if _, err := s.Stage(ctx, small.Digest(), dst, -1, -1, ReadWrite); !errors.Is(err, ErrNoSpace) {
		t.Errorf("staged: %v", err)
	}
	if _, err := os.Stat(dst); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("staged a part: %v", err)
	}
	// Simulate another program that takes the space after the store's check, so that the error
	// comes from the file system.
	s.Reserve = -1 << 40
	if _, err := s.OpenForWrite(ctx, big); !errors.Is(err, ErrNoSpace) {
		t.Errorf("begun without a look: %v", err)
	}
	empty("begun without a look")
	root, err := os.OpenRoot(src.contentDir(big.Digest(), true))
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	if _, err := s.Add(ctx, Source{Root: root, Path: "1", OwnerUID: -1}); !errors.Is(err, ErrNoSpace) {
		t.Errorf("added: %v", err)
	}
	empty("added")
}

// TestReflinkCopiesUseNoExtraDiskSpace uses an XFS file system, on which files can share blocks.
func TestReflinkCopiesUseNoExtraDiskSpace(t *testing.T) {
	image, dir := filepath.Join(t.TempDir(), "disk"), t.TempDir()
	if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, 512<<20)); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("mkfs.xfs", "-q", image).CombinedOutput(); err != nil {
		t.Skipf("no XFS can be made here: %v %s", err, out)
	}
	if out, err := exec.Command("mount", "-o", "loop", image, dir).CombinedOutput(); err != nil {
		t.Skipf("no XFS can be mounted here: %v %s", err, out)
	}
	t.Cleanup(func() { _ = exec.Command("umount", dir).Run() })
	if err := os.WriteFile(filepath.Join(dir, "model"), noise(1, 64<<20), 0o644); err != nil {
		t.Fatal(err)
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	s := newStore(t, filepath.Join(dir, "store"))
	before := free(s)
	m, err := s.Add(context.Background(), Source{Root: root, Path: "model", OwnerUID: -1})
	if err != nil {
		t.Fatal(err)
	}
	path, err := s.Stage(context.Background(), m.Digest(), filepath.Join(dir, "resume"), -1, -1, ReadWrite)
	if err != nil {
		t.Fatal(err)
	}
	if taken := before - free(s); taken > 8<<20 {
		t.Errorf("%d bytes were taken for 64 MiB that are there", taken)
	}
	if err := os.WriteFile(path, []byte("the task's own"), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Stage(context.Background(), m.Digest(), filepath.Join(dir, "resume"), -1, -1, ReadWrite); err != nil {
		t.Errorf("the task has changed the store: %v", err)
	}
}
