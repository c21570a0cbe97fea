package chunk

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestTenThousandFilesAreNotPackedIntoTarArchives checks that a directory with just over 10,000
// files still gets an ordinary manifest with one entry per file.
func TestTenThousandFilesAreNotPackedIntoTarArchives(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	const files = 10_001
	dir := t.TempDir()
	for i := range files {
		writeTestFile(t, filepath.Join(dir, "out", fmt.Sprint(i)), nil, 0o644)
	}
	s := newTempStore(t)
	m, err := s.Add(t.Context(), Source{Root: mustOpenRoot(t, dir), Path: "out", OwnerUID: -1})
	if err != nil || m.NumFiles() != files || len(m.Entries) != files+1 {
		t.Fatalf("Add() stored %d files with error %v, want %d files with one entry each", m.NumFiles(), err, files)
	}
	if _, packed := m.packedFileCount(); packed {
		t.Error("Add() packed the files into tar archives, want an ordinary manifest")
	}
}

// TestTarPackedContentRoundTripsWithStableDigest stores a tree that is too deep for a manifest, so
// it is packed into tar archives. Staging and pulling must restore the tree, and packing the same
// files elsewhere must yield the same digest.
func TestTarPackedContentRoundTripsWithStableDigest(t *testing.T) {
	dir := t.TempDir()
	deep := filepath.Join("out", strings.Repeat("d/", maxManifestDepth+3))
	large := bytes.Repeat([]byte("0123456789abcdef"), smallPackBytes/16)
	writeTestFile(t, filepath.Join(dir, "out", "a", "large"), large, 0o640)
	writeTestFile(t, filepath.Join(dir, "out", "a", "next"), []byte("next"), 0o600) // This file starts the second tar archive.
	writeTestFile(t, filepath.Join(dir, deep, "file"), []byte("deep"), 0o755)
	writeTestFile(t, filepath.Join(dir, "out", "closed", "file"), []byte("x"), 0o400)
	writeTestFile(t, filepath.Join(dir, "out", ".done"), nil, 0o600)
	if err := errors.Join(os.Symlink("../closed/file", filepath.Join(dir, "out", "a", "link")), os.Chmod(filepath.Join(dir, "out", "closed"), 0o500)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Chmod(filepath.Join(dir, "out", "closed"), 0o700) })
	s, src := newTempStore(t), Source{Root: mustOpenRoot(t, dir), Path: "out", OwnerUID: -1, SkipName: ".done"}
	m, err := s.Add(t.Context(), src)
	if err != nil {
		t.Fatal(err)
	}
	if _, packed := m.packedFileCount(); !packed || m.NumFiles() != 5 || len(m.Entries) != 4 {
		t.Fatalf("Add() stored %d files in %d entries, want 5 packed files in 4 entries", m.NumFiles(), len(m.Entries))
	}
	list, err := ListTree(t.Context(), filepath.Join(dir, "out"), "out", func(path string, _ bool) bool { return path == ".done" })
	if err != nil {
		t.Fatal(err)
	}
	outside, err := HashListing(t.Context(), list, nil)
	if err != nil || outside.Manifest().Digest() != m.Digest() {
		t.Errorf("HashListing() returned error %v or another digest, want the digest from Add()", err)
	}
	staged := filepath.Join(t.TempDir(), "staged")
	if _, err := s.Stage(t.Context(), m.Digest(), staged, -1, -1, ReadOnly); err != nil {
		t.Fatal(err)
	}
	moved := filepath.Join(t.TempDir(), "moved")
	if err := s.MoveOut(m.Digest(), moved); err != nil {
		t.Fatal(err)
	}
	for _, dst := range []string{staged, moved} {
		t.Cleanup(func() { _ = os.Chmod(filepath.Join(dst, "out", "closed"), 0o700) })
		for name, want := range map[string]string{"out/a/large": string(large), "out/a/next": "next", deep + "/file": "deep", "out/closed/file": "x", "out/a/link": "x"} {
			if got, err := os.ReadFile(filepath.Join(dst, name)); string(got) != want {
				t.Errorf("%s in %s differs from the original (error %v), want identical content", name, dst, err)
			}
		}
		for name, want := range map[string]fs.FileMode{"out/closed": 0o500, "out/a/large": 0o640, deep + "/file": 0o755} {
			if info, err := os.Stat(filepath.Join(dst, name)); err != nil || info.Mode().Perm() != want {
				t.Errorf("Stat(%s) = %v, want mode %v", name, info, want)
			}
		}
		if _, err := os.Stat(filepath.Join(dst, "out", ".done")); err == nil {
			t.Error("the restored directory contains .done, want the marker file skipped")
		}
	}
}

// TestDirectoryNamedLikeInternalTarPackIsRestoredUnchanged checks that a user's directory that
// looks like packed content is restored unchanged.
func TestDirectoryNamedLikeInternalTarPackIsRestoredUnchanged(t *testing.T) {
	dir := t.TempDir()
	writeTestFile(t, filepath.Join(dir, "out", packDirPrefix+"1", "000001.tar"), []byte("no archive"), 0o644)
	s := newTempStore(t)
	m, err := s.Add(t.Context(), Source{Root: mustOpenRoot(t, dir), Path: "out", OwnerUID: -1})
	if err != nil {
		t.Fatal(err)
	}
	dst := filepath.Join(t.TempDir(), "into")
	if _, err := s.Stage(t.Context(), m.Digest(), dst, -1, -1, ReadWrite); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(dst, "out", packDirPrefix+"1", "000001.tar")); string(got) != "no archive" {
		t.Errorf("the restored file contains %q (error %v), want \"no archive\"", got, err)
	}
}

func TestTarEntriesOutsideDestinationAreRejected(t *testing.T) {
	for _, h := range []tar.Header{
		{Typeflag: tar.TypeReg, Name: "out/../../x"}, {Typeflag: tar.TypeReg, Name: "/x"}, {Typeflag: tar.TypeReg, Name: "x"},
		{Typeflag: tar.TypeSymlink, Name: "out/x", Linkname: "/etc"},
		{Typeflag: tar.TypeSymlink, Name: "out/x", Linkname: "../x"}, {Typeflag: tar.TypeSymlink, Name: "out/x", Linkname: "y/../../x"}, {Typeflag: tar.TypeSymlink, Name: "out/x"},
		{Typeflag: tar.TypeReg, Name: "out/unknown/x"}, {Typeflag: tar.TypeDir, Name: "outer/"},
	} {
		top := mustOpenRoot(t, t.TempDir())
		u := &packExtractor{name: "out", uid: -1, root: top}
		if err := u.extractEntry(&tar.Header{Typeflag: tar.TypeDir, Name: "out/", Mode: 0o755}, nil); err != nil {
			t.Fatal(err)
		}
		if err := u.extractEntry(&h, strings.NewReader("")); !errors.Is(err, ErrCorrupt) {
			t.Errorf("extractEntry(%s) returned %v, want ErrCorrupt", h.Name, err)
		}
		if err := u.closeDirs(0); err != nil {
			t.Error(err)
		}
	}
}

func writeTestFile(t *testing.T, path string, data []byte, mode fs.FileMode) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, data, mode)); err != nil {
		t.Fatal(err)
	}
}

func mustOpenRoot(t *testing.T, dir string) *os.Root {
	t.Helper()
	root, err := os.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { root.Close() })
	return root
}

func newTempStore(t *testing.T) *Store {
	t.Helper()
	s, err := OpenStore(t.TempDir(), Limits{})
	if err != nil {
		t.Fatal(err)
	}
	return s
}
