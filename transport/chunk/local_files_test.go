package chunk

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestFileModifiedDuringPushIsNamedInError(t *testing.T) {
	for kind, link := range map[string]bool{"listed": false, "packed": true} {
		dir := t.TempDir()
		writeTestFile(t, filepath.Join(dir, "a"), []byte("stays"), 0o644)
		writeTestFile(t, filepath.Join(dir, "sub", "log"), []byte("before"), 0o644)
		if link {
			if err := os.Symlink("sub", filepath.Join(dir, "link")); err != nil {
				t.Fatal(err)
			}
		}
		change := func(text string, at time.Time) {
			path := filepath.Join(dir, "sub", "log")
			f, err := os.OpenFile(path, os.O_WRONLY, 0) // a concurrent reader must not see a truncated file
			if err != nil {
				t.Fatal(err)
			}
			_, err = f.WriteString(text)
			if err := errors.Join(err, f.Close(), os.Chtimes(path, at, at)); err != nil {
				t.Fatal(err)
			}
		}
		list, err := ListTree(t.Context(), dir, "data", nil)
		if err != nil {
			t.Fatal(err)
		}
		files, err := HashListing(t.Context(), list, nil)
		if err != nil {
			t.Fatal(err)
		}
		change("after!", time.Now().Add(time.Hour))
		for i := range files.Manifest().NumChunks() {
			_, rerr := files.ReadChunk(i, nil)
			err = errors.Join(err, rerr)
		}
		if !errors.Is(err, ErrSourceChanged) || !strings.Contains(err.Error(), filepath.Join(dir, "sub", "log")+" has changed since its checksum was computed") {
			t.Errorf("%s: ReadChunk() of a modified file returned %v, want ErrSourceChanged with the file name", kind, err)
		}
		if list, err = ListTree(t.Context(), dir, "data", nil); err != nil {
			t.Fatal(err)
		}
		var once sync.Once
		_, err = HashListing(t.Context(), list, func(int64) { once.Do(func() { change("later!", time.Now().Add(2*time.Hour)) }) })
		if !errors.Is(err, ErrSourceChanged) || !strings.Contains(err.Error(), filepath.Join(dir, "sub", "log")+" changed while llmos was reading it") {
			t.Errorf("%s: HashListing() during a modification returned %v, want ErrSourceChanged with the file name", kind, err)
		}
	}
}

func TestEditOfLargeTreeChangesOnlyNearbyPacks(t *testing.T) {
	dir := t.TempDir()
	for i := range 2 * maxUnpackedEditedEntries {
		writeTestFile(t, filepath.Join(dir, fmt.Sprint("file", i)), bytes.Repeat(fmt.Appendf(nil, "%09d\n", i), 2000), 0o644)
	}
	seen := map[Sum]bool{}
	countNewChunks := func() (n int) {
		list, err := ListTree(t.Context(), dir, "code", nil)
		if err != nil {
			t.Fatal(err)
		}
		files, err := HashEditedListing(t.Context(), list, "", nil)
		if err != nil {
			t.Fatal(err)
		}
		for _, sum := range files.Manifest().sums {
			if !seen[sum] {
				seen[sum], n = true, n+1
			}
		}
		return n
	}
	if n := countNewChunks(); n < 16 || n > 64 {
		t.Errorf("10 MB in 512 files became %d chunks, want 16 to 64", n)
	}
	writeTestFile(t, filepath.Join(dir, "file1-new"), bytes.Repeat([]byte("x"), 30_000), 0o644)
	if n := countNewChunks(); n == 0 || n > 4 {
		t.Errorf("a new file changed %d chunks, want 1 to 4", n)
	}
}
