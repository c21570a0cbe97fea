package shimbinary

import (
	"bytes"
	"compress/gzip"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func compressBinary(binary string) []byte {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, _ = w.Write([]byte(binary))
	_ = w.Close()
	return b.Bytes()
}

// TestInstallReplacesDamagedOrOutdatedShim checks that the shim binary is written once, rewritten
// if it is damaged, and replaces other versions. A binary that does not start is an error.
func TestInstallReplacesDamagedOrOutdatedShim(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "shim")
	first, err := installCompressed(t.Context(), dir, compressBinary("#!/bin/sh\nexit 0\n"))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(first, []byte("#!/bin/sh\nexit 1\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	if again, err := installCompressed(t.Context(), dir, compressBinary("#!/bin/sh\nexit 0\n")); err != nil || again != first || checkExecutable(t.Context(), first) != nil {
		t.Errorf("installCompressed() over a damaged shim = %s, %v; want a working shim at %s", again, err, first)
	}
	second, err := installCompressed(t.Context(), dir, compressBinary("#!/bin/sh\n: of another version\n"))
	entries, _ := os.ReadDir(dir)
	if err != nil || second == first || len(entries) != 1 {
		t.Errorf("installCompressed() of a new version returned %v and left %v (error %v), want only the new file", second, entries, err)
	}
	for what, b := range map[string][]byte{"one for another machine": compressBinary("\x7fELF"), "one that is cut off": compressBinary("#!/bin/sh\n")[:20]} {
		if _, err := installCompressed(t.Context(), dir, b); err == nil {
			t.Errorf("installCompressed() accepted %s, want an error", what)
		}
	}
}

// TestEmbeddedShimStartsAndExitsWithoutTask checks that the shim built from this tree runs on this
// host, and exits if its agent disconnects before assigning a task.
func TestEmbeddedShimStartsAndExitsWithoutTask(t *testing.T) {
	path, err := Install(t.Context(), filepath.Join(t.TempDir(), "shim"))
	if err != nil {
		t.Fatal(err)
	}
	if path == "" {
		t.Skip("agent/shimbinary/build has not run in this tree")
	}
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	agent, shim := os.NewFile(uintptr(fds[0]), "agent"), os.NewFile(uintptr(fds[1]), "shim")
	defer shim.Close()
	cmd := exec.CommandContext(t.Context(), path, "shim", "--cgroup=")
	cmd.Stdin = shim
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	agent.Close()
	if err := cmd.Wait(); err != nil {
		t.Errorf("the shim without a task exited with %v, want success", err)
	}
}
