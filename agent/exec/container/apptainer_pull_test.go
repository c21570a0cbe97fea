package container

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"llmos/agent/taskfs"
)

func TestStalledApptainerPullIsKilled(t *testing.T) {
	if _, err := os.Stat("/proc/self/io"); err != nil {
		t.Skip("the kernel has no I/O counters")
	}
	dir := t.TempDir()
	p := ApptainerPull{Binary: filepath.Join(dir, "apptainer"), Image: "r.example/a:1", CacheDir: dir, TempDir: dir, stallTimeout: 50 * time.Millisecond}
	if err := os.WriteFile(p.Binary, []byte("#!/bin/sh\nsleep 1000\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	if got, want := fmt.Sprint(p.Run(t.Context(), openRootDir(t))), "the image pull has made no progress for 50ms"; got != want {
		t.Errorf("Run() for a stalled pull returned %q, want %q", got, want)
	}
}

func openRootDir(t *testing.T) *taskfs.Dir {
	t.Helper()
	root, err := taskfs.NewAccess(nil, nil, nil).Root()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { root.Close() })
	return root
}
