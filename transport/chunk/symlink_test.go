package chunk

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"
)

// TestSymlinksKeepTargetsAfterStoreAndRestore checks that symlinks in a task's results still
// resolve to the same targets after the results are staged in another place.
func TestSymlinksKeepTargetsAfterStoreAndRestore(t *testing.T) {
	dir := t.TempDir()
	writeTestFile(t, filepath.Join(dir, "out", "runs", "7", "model"), []byte("seven"), 0o644)
	links := map[string]string{ // the links that a program creates, with their targets
		"out/latest":     "runs/7",
		"out/runs/first": "7",
		"out/runs/7/up":  "../..",
		"out/lock":       "host:1234",
		"out/whole":      filepath.Join(dir, "out/runs/7"),
		"out/runs/7/own": filepath.Join(dir, "out/runs/7/model"),
	}
	want := map[string]string{"out/whole": "runs/7", "out/runs/7/own": "model"}
	for name, to := range links {
		if err := os.Symlink(to, filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
		if want[name] == "" {
			want[name] = to
		}
	}
	if l, err := net.Listen("unix", filepath.Join(dir, "out", "s")); err != nil {
		t.Fatal(err)
	} else {
		defer l.Close()
	}
	src := Source{Root: mustOpenRoot(t, dir), Path: "out", OwnerUID: -1, Quiescent: true}
	s := newTempStore(t)
	m, err := s.Add(t.Context(), src)
	if err != nil {
		t.Fatal(err)
	}
	dst := filepath.Join(t.TempDir(), "into")
	if _, err := s.Stage(t.Context(), m.Digest(), dst, os.Geteuid(), os.Getegid(), ReadOnly); err != nil {
		t.Fatal(err)
	}
	for name, to := range want {
		if got, err := os.Readlink(filepath.Join(dst, name)); got != to {
			t.Errorf("Readlink(%s) = %q, want %q (error %v)", name, got, to, err)
		}
	}
	if got, err := os.ReadFile(filepath.Join(dst, "out/latest/up/whole/own")); string(got) != "seven" {
		t.Errorf("ReadFile() through four symlinks = %q, %v, want \"seven\"", got, err)
	}
	if _, err := os.Lstat(filepath.Join(dst, "out/s")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Lstat() of the staged socket returned %v, want ErrNotExist", err)
	}
	src.Quiescent = false
	if _, err := s.Add(t.Context(), src); !errors.Is(err, ErrSourceChanged) {
		t.Errorf("Add() with a dangling symlink while the task runs returned %v, want ErrSourceChanged", err)
	}
}
