package chunk

import (
	"errors"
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
		put(t, filepath.Join(dir, "a"), []byte("stays"), 0o644)
		put(t, filepath.Join(dir, "sub", "log"), []byte("before"), 0o644)
		if link {
			if err := os.Symlink("sub", filepath.Join(dir, "link")); err != nil {
				t.Fatal(err)
			}
		}
		change := func(text string, at time.Time) {
			path := filepath.Join(dir, "sub", "log")
			if err := errors.Join(os.WriteFile(path, []byte(text), 0o644), os.Chtimes(path, at, at)); err != nil {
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
			t.Errorf("%s, while it is sent: %v", kind, err)
		}
		if list, err = ListTree(t.Context(), dir, "data", nil); err != nil {
			t.Fatal(err)
		}
		var once sync.Once
		_, err = HashListing(t.Context(), list, func(int64) { once.Do(func() { change("later!", time.Now().Add(2*time.Hour)) }) })
		if !errors.Is(err, ErrSourceChanged) || !strings.Contains(err.Error(), filepath.Join(dir, "sub", "log")+" changed while llmos was reading it") {
			t.Errorf("%s, while it is read: %v", kind, err)
		}
	}
}
