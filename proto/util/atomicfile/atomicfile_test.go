package atomicfile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/test/harness/synctrace"
)

func TestWriteSyncsBeforeAndAfterRename(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	write := func() error { return Write(path, []byte("new"), 0o600) }
	if err := synctrace.Run(t, write, func(string) unix.Errno { return unix.EIO }); !errors.Is(err, unix.EIO) {
		t.Errorf("Write() with a failing sync returned %v, want EIO", err)
	}
	var syncs []string
	err := synctrace.Run(t, write, func(synced string) unix.Errno {
		content, _ := os.ReadFile(synced) // The content is empty if the synced path is the directory.
		visible, _ := os.ReadFile(path)
		syncs = append(syncs, fmt.Sprintf("synced %q while the file held %q", content, visible))
		return 0
	})
	want := []string{`synced "new" while the file held "old"`, `synced "" while the file held "new"`}
	if syncs = slices.Compact(syncs); err != nil || !slices.Equal(syncs, want) {
		t.Errorf("Write() made the syncs %q with error %v, want %q", syncs, err, want)
	}
}

func TestCreatingDirectoriesSyncsEachParent(t *testing.T) {
	root := t.TempDir()
	var syncs []string
	err := synctrace.Run(t, func() error { return MkdirAllSynced(filepath.Join(root, "a", "b"), 0o700) }, func(path string) unix.Errno {
		syncs = append(syncs, filepath.Base(path))
		return 0
	})
	if syncs = slices.Compact(syncs); err != nil || !slices.Equal(syncs, []string{"a", filepath.Base(root)}) {
		t.Errorf("MkdirAllSynced() synced %q with error %v, want the parent of each new directory", syncs, err)
	}
}

func TestWriteUnsyncedSetsModeAndAcceptsLongestName(t *testing.T) {
	path := filepath.Join(t.TempDir(), strings.Repeat("n", 255))
	write := func() error { return WriteUnsynced(path, []byte("new"), 0o644) }
	if err := synctrace.Run(t, write, func(string) unix.Errno { return unix.EIO }); err != nil {
		t.Fatalf("WriteUnsynced() with a failing sync returned %v, want no error", err)
	}
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if info.Mode() != 0o644 || info.Size() != 3 {
		t.Errorf("WriteUnsynced() wrote %d bytes with mode %v, want 3 bytes with mode 0644", info.Size(), info.Mode())
	}
}
