package chunk

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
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
	if _, err := stageContent(ctx, s, small.Digest(), dst, ReadWrite); !errors.Is(err, ErrNoSpace) {
		t.Errorf("Stage() on a full disk returned %v, want ErrNoSpace", err)
	}
	if err := os.RemoveAll(dst); err != nil {
		t.Fatal(err)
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
	if _, err := addPath(ctx, s, root, "1"); !errors.Is(err, ErrNoSpace) {
		t.Errorf("AddTree() on a full disk returned %v, want ErrNoSpace", err)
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
	m, err := addPath(context.Background(), s, root, "model")
	if err != nil {
		t.Fatal(err)
	}
	path, err := stageContent(context.Background(), s, m.Digest(), filepath.Join(dir, "resume"), ReadWrite)
	if err != nil {
		t.Fatal(err)
	}
	if taken := before - freeDiskBytes(s); taken > 8<<20 {
		t.Errorf("AddTree() and Stage() of 64 MiB with reflinks used %d bytes, want at most 8 MiB", taken)
	}
	if err := os.WriteFile(path, []byte("the task's own"), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := stageContent(context.Background(), s, m.Digest(), filepath.Join(dir, "resume"), ReadWrite); err != nil {
		t.Errorf("Stage() after a task overwrote its copy returned %v, want the store intact", err)
	}
}
