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

// mountTmpfs returns a directory with a new tmpfs mounted on it. It skips the test if mounting is
// not possible.
func mountTmpfs(t *testing.T, options string) (mountPoint string) {
	t.Helper()
	dir := t.TempDir()
	if err := exec.Command("mount", "-t", "tmpfs", "-o", options, "none", dir).Run(); err != nil {
		t.Skipf("cannot mount a tmpfs: %v", err)
	}
	t.Cleanup(func() { _ = exec.Command("umount", dir).Run() })
	return dir
}

// TestTaskCannotModifyStoreThroughHardLinks stages content as hard links to the store's files. A
// task can read, delete and rename the links, but cannot modify the files. A user who could modify
// them gets copies instead.
func TestTaskCannotModifyStoreThroughHardLinks(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("changing file ownership requires root")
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
	m := addFiles(t, s, "s", map[string][]byte{"weights": randomBytes(1, 2<<20), "run": []byte("#!/bin/sh\necho ran\n")})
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
		t.Error("Stage() copied the file, want a hard link to the store's file")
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
			t.Errorf("the task's command %q succeeded, want it denied", script)
		}
	}
	if err := run("cat weights > mine && echo x >> mine && mv weights other && rm mine run"); err != nil {
		t.Errorf("the task failed to copy, rename and remove staged files: %v", err)
	}
	// A checkpoint that contains such a link can be stored.
	root, err := os.OpenRoot(filepath.Join(dir, "resume"))
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	if _, err := s.Add(ctx, Source{Root: root, Path: "s", OwnerUID: nobody}); err != nil {
		t.Errorf("Add() of a checkpoint with a hard-linked file failed: %v", err)
	}
	for _, access := range []struct {
		how AccessMode
		uid int
	}{{ReadWrite, nobody}, {ReadOnly, 0}, {ReadOnly, -1}} {
		path, err := s.Stage(ctx, m.Digest(), filepath.Join(dir, "again"), access.uid, access.uid, access.how)
		if err != nil || inode(filepath.Join(path, "weights")) == inode(stored) {
			t.Errorf("Stage() for user %d returned error %v or a hard link, want a copy", access.uid, err)
		}
	}
}

// TestHardLinkedPrivateFileStaysPrivate checks that a hard link to an owner-only file is staged in
// a directory that only the task's user can enter.
func TestHardLinkedPrivateFileStaysPrivate(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("changing file ownership requires root")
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
		t.Errorf("the staged directory has mode %v (error %v), want 0700", info.Mode(), err)
	}
}

func freeDiskBytes(s *Store) int64 {
	n, _ := s.diskSpace()
	return n
}

// TestLowDiskEvictionKeepsPinnedAndNewContent checks that the store evicts content when the disk
// runs low, except for content that is pinned, new or still being fetched.
func TestLowDiskEvictionKeepsPinnedAndNewContent(t *testing.T) {
	dir := mountTmpfs(t, "size=8m")
	s, src := newStore(t, filepath.Join(dir, "store")), newStore(t, t.TempDir())
	var all []*Manifest
	for i := range 4 {
		all = append(all, addFiles(t, src, "s", map[string][]byte{"a": randomBytes(uint64(i), 1<<20)}))
		copyMissingChunks(t, s, src, all[i])
		if i != 2 {
			s.objects[all[i].Digest()].lastUsed = time.Now().Add(time.Duration(i-100) * time.Hour)
		}
	}
	if err := s.Pin(all[0].Digest()); err != nil {
		t.Fatal(err)
	}
	storedContents := func() (n int) {
		for i, m := range all {
			if s.Has(m.Digest()) {
				n |= 1 << i
			}
		}
		return n
	}
	if s.EvictIfDiskLow(); storedContents() != 0b1111 {
		t.Errorf("contents left after EvictIfDiskLow() on a half-empty disk = %04b, want 1111", storedContents())
	}
	if err := os.WriteFile(filepath.Join(dir, "other"), randomBytes(9, 3600<<10), 0o644); err != nil {
		t.Fatal(err)
	}
	if s.EvictIfDiskLow(); storedContents() != 0b1101 {
		t.Errorf("contents left after EvictIfDiskLow() on a nearly full disk = %04b, want 1101", storedContents())
	}
	if err := os.WriteFile(filepath.Join(dir, "more"), randomBytes(9, 1<<20), 0o644); err != nil {
		t.Fatal(err)
	}
	if s.EvictIfDiskLow(); storedContents() != 0b0101 {
		t.Errorf("contents left after EvictIfDiskLow() on a full disk = %04b, want 0101", storedContents())
	}
}

// TestFullDiskRejectsWritesWithoutLeftovers checks that fetching or staging on a full disk fails
// completely, leaves no partial files and evicts no other content.
func TestFullDiskRejectsWritesWithoutLeftovers(t *testing.T) {
	ctx := context.Background()
	dir := mountTmpfs(t, "size=8m")
	s := newStore(t, filepath.Join(dir, "store"))
	src := newStore(t, t.TempDir())
	small := addFiles(t, src, "s", map[string][]byte{"a": randomBytes(1, 5<<20)})
	big := addFiles(t, src, "s", map[string][]byte{"a": randomBytes(2, 4<<20), "b": randomBytes(3, 4<<20)})
	copyMissingChunks(t, s, src, small)
	checkNoLeftovers := func(why string) {
		t.Helper()
		if left, err := os.ReadDir(filepath.Join(s.dir, partialDir)); err != nil || len(left) != 0 {
			t.Errorf("%s: the partial directory contains %v (error %v), want it empty", why, left, err)
		}
		if !s.Has(small.Digest()) {
			t.Errorf("%s: the store evicted other content, want it kept", why)
		}
	}
	if _, err := s.OpenForWrite(ctx, big); !errors.Is(err, ErrNoSpace) {
		t.Errorf("OpenForWrite() on a full disk returned %v, want ErrNoSpace", err)
	}
	checkNoLeftovers("after OpenForWrite()")
	dst := filepath.Join(dir, "resume")
	if _, err := s.Stage(ctx, small.Digest(), dst, -1, -1, ReadWrite); !errors.Is(err, ErrNoSpace) {
		t.Errorf("Stage() on a full disk returned %v, want ErrNoSpace", err)
	}
	if _, err := os.Stat(dst); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Stat() of the destination after a failed Stage() returned %v, want ErrNotExist", err)
	}
	// Simulate another program that takes the space after the store's check, so that the error
	// comes from the file system.
	s.Reserve = -1 << 40
	if _, err := s.OpenForWrite(ctx, big); !errors.Is(err, ErrNoSpace) {
		t.Errorf("OpenForWrite() on a full disk without the free space check returned %v, want ErrNoSpace", err)
	}
	checkNoLeftovers("after OpenForWrite() without the free space check")
	root, err := os.OpenRoot(src.contentDir(big.Digest(), true))
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	if _, err := s.Add(ctx, Source{Root: root, Path: "1", OwnerUID: -1}); !errors.Is(err, ErrNoSpace) {
		t.Errorf("Add() on a full disk returned %v, want ErrNoSpace", err)
	}
	checkNoLeftovers("added")
}

// TestReflinkCopiesUseNoExtraDiskSpace uses an XFS file system, on which files can share blocks.
func TestReflinkCopiesUseNoExtraDiskSpace(t *testing.T) {
	image, dir := filepath.Join(t.TempDir(), "disk"), t.TempDir()
	if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, 512<<20)); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("mkfs.xfs", "-q", image).CombinedOutput(); err != nil {
		t.Skipf("cannot create an XFS file system: %v %s", err, out)
	}
	if out, err := exec.Command("mount", "-o", "loop", image, dir).CombinedOutput(); err != nil {
		t.Skipf("cannot mount an XFS file system: %v %s", err, out)
	}
	t.Cleanup(func() { _ = exec.Command("umount", dir).Run() })
	if err := os.WriteFile(filepath.Join(dir, "model"), randomBytes(1, 64<<20), 0o644); err != nil {
		t.Fatal(err)
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	s := newStore(t, filepath.Join(dir, "store"))
	before := freeDiskBytes(s)
	m, err := s.Add(context.Background(), Source{Root: root, Path: "model", OwnerUID: -1})
	if err != nil {
		t.Fatal(err)
	}
	path, err := s.Stage(context.Background(), m.Digest(), filepath.Join(dir, "resume"), -1, -1, ReadWrite)
	if err != nil {
		t.Fatal(err)
	}
	if taken := before - freeDiskBytes(s); taken > 8<<20 {
		t.Errorf("Add() and Stage() of 64 MiB with reflinks used %d bytes, want at most 8 MiB", taken)
	}
	if err := os.WriteFile(path, []byte("the task's own"), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Stage(context.Background(), m.Digest(), filepath.Join(dir, "resume"), -1, -1, ReadWrite); err != nil {
		t.Errorf("Stage() after a task overwrote its copy returned %v, want the store intact", err)
	}
}
