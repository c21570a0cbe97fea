package chunk

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"llmos/test/harness/wait"
)

func hashSnapshot(t *testing.T, dir, cacheDir string) (files *LocalFiles, bytesRead int64) {
	t.Helper()
	list, err := ListTree(t.Context(), dir, SnapshotName, nil)
	if err != nil {
		t.Fatal(err)
	}
	files, err = HashEditedListing(t.Context(), list, cacheDir, func(n int64) { bytesRead += n })
	if err != nil {
		t.Fatal(err)
	}
	return files, bytesRead
}

func TestHashCacheNeverChangesTheDigest(t *testing.T) {
	for _, count := range []int{10, 2 * maxUnpackedEditedEntries} {
		texts := map[string]string{"empty": ""}
		for i := range count {
			texts[fmt.Sprintf("d%d/f%d", i%3, i)] = fmt.Sprint(i)
		}
		dir := createTempTree(t, texts)
		if !HasReliableChangeTimes(dir) {
			t.Skip("the file system does not support the cache")
		}
		cacheDir := t.TempDir()
		cacheFile := loadHashCache(cacheDir, dir).path
		edited := filepath.Join(dir, "d0/f0")
		for name, change := range map[string]func() error{
			"an edit that keeps size and time": func() error {
				info, err := os.Stat(edited)
				if err != nil {
					return err
				}
				writeTestFile(t, edited, []byte("x"), 0o644)
				return os.Chtimes(edited, time.Time{}, info.ModTime())
			},
			"a directory's new mode": func() error { return os.Chmod(dir+"/d1", 0o700) },
			"a directory's new name": func() error { return os.Rename(dir+"/d2", dir+"/d3") },
			"a deletion":             func() error { return os.Remove(dir + "/d1/f1") },
			"a truncated cache":      func() error { return os.Truncate(cacheFile, 10) },
			"a corrupt cache": func() error {
				flipBitInFile(t, cacheFile, 500)
				return nil
			},
			"concurrent saves": func() error {
				files, _ := hashSnapshot(t, dir, cacheDir)
				var saves sync.WaitGroup
				for range 8 {
					saves.Go(func() { files.cache.save(files) })
				}
				saves.Wait()
				return nil
			},
		} {
			waitUntilCached := func() {
				wait.For(t, "hashing without reads", func() bool {
					want, _ := hashSnapshot(t, dir, "")
					got, read := hashSnapshot(t, dir, cacheDir)
					if got.manifest.digest != want.manifest.digest {
						t.Fatalf("with %d files and %s, the cache yields digest %s, want %s", count, name, got.manifest.digest, want.manifest.digest)
					}
					return read == 0
				})
			}
			waitUntilCached()
			if err := change(); err != nil {
				t.Fatal(err)
			}
			waitUntilCached()
		}
	}
}

func TestRecentAndFutureChangesAreRacy(t *testing.T) {
	now := time.Unix(1000, 0)
	for age, want := range map[time.Duration]bool{-time.Hour: true, time.Millisecond: true, time.Second / 2: false, time.Second: true, 3 * time.Second: false} {
		if got := (fileStamp{changed: now.Add(-age).UnixNano()}).isRacy(now); got != want {
			t.Errorf("isRacy() = %t for a change %v ago, want %t", got, age, want)
		}
	}
}

func TestTrimHashCachesBoundsTheDirectory(t *testing.T) {
	dir := t.TempDir()
	for i := range maxHashCaches + 3 {
		writeTestFile(t, filepath.Join(dir, fmt.Sprint(i)), nil, 0o600)
	}
	trimHashCaches(dir)
	if entries, _ := os.ReadDir(dir); len(entries) != maxHashCaches {
		t.Errorf("trimHashCaches() left %d caches, want %d", len(entries), maxHashCaches)
	}
}
