package content

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

func TestSharedCopyIsCreatedOnceAndDeletedLast(t *testing.T) {
	var copies sharedCopies
	dir := filepath.Join(t.TempDir(), "first")
	first, releaseFirst := copies.acquire("key", dir)
	second, releaseSecond := copies.acquire("key", dir+"-unused")
	cancelled := errors.New("the first task was stopped")
	if err := first.ensure(t.Context(), func() error { return cancelled }); !errors.Is(err, cancelled) {
		t.Fatalf("ensure() = %v, want %v", err, cancelled)
	}
	for _, c := range []*sharedCopy{second, first} { // a second Mkdir would fail
		if err := c.ensure(t.Context(), func() error { return os.Mkdir(c.dir, 0o700) }); err != nil {
			t.Fatal(err)
		}
	}
	releaseFirst()
	if _, err := os.Stat(dir); err != nil {
		t.Fatalf("Stat() of the shared copy returned %v while a task uses it, want the copy kept", err)
	}
	releaseSecond()
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Stat() after the last release = %v, want ErrNotExist", err)
	}
}
