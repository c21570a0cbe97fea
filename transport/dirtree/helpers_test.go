package dirtree

import (
	"errors"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"llmos/test/harness/dirgen"
	"llmos/transport/chunk"
)

func mustSucceed(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// tempDir is like t.TempDir, and also removes read-only directories.
func tempDir(t testing.TB) string {
	dir := t.TempDir()
	t.Cleanup(func() { mustSucceed(t, dirgen.Remove(dir)) })
	return dir
}

func openStore(t testing.TB, dir string) *chunk.Store {
	t.Helper()
	s, err := chunk.OpenStore(dir, chunk.Limits{})
	mustSucceed(t, err)
	return s
}

func randomText(seed byte, size int) string {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(data)
	return string(data)
}

// createTree creates a temporary directory with the given files. See writeFiles.
func createTree(t testing.TB, files map[string]string) string {
	t.Helper()
	dir := tempDir(t)
	writeFiles(t, dir, files)
	return dir
}

// writeFiles creates files below dir. A text that starts with "-> " makes a symbolic link, in which DIR means dir.
func writeFiles(t testing.TB, dir string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		at := filepath.Join(dir, name)
		mustSucceed(t, os.MkdirAll(filepath.Dir(at), 0o755))
		if target, isLink := strings.CutPrefix(text, "-> "); isLink {
			mustSucceed(t, os.Symlink(strings.ReplaceAll(target, "DIR", dir), at))
		} else {
			mustSucceed(t, os.WriteFile(at, []byte(text), 0o644))
		}
	}
}

// checkFiles compares the files and links below dir with want, which has the format of writeFiles.
func checkFiles(t testing.TB, dir string, want map[string]string) {
	t.Helper()
	got := map[string]string{}
	mustSucceed(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		if target, err := os.Readlink(path); err == nil {
			got[path[len(dir)+1:]] = "-> " + target
			return nil
		}
		data, err := os.ReadFile(path)
		got[path[len(dir)+1:]] = string(data)
		return err
	}))
	if !maps.Equal(got, want) {
		t.Errorf("the directory has %.40q, want %.40q", got, want)
	}
}

// checkCopy fails unless the directory got is a plain copy of the directory want.
func checkCopy(t testing.TB, got, want string) {
	t.Helper()
	copied, err := dirgen.Read(got)
	mustSucceed(t, err)
	original, err := dirgen.Read(want)
	mustSucceed(t, err)
	if err := dirgen.Compare(copied, original); err != nil {
		t.Error(err)
	}
}

func runScript(t testing.TB, dir, script string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s failed with %v:\n%s", script, err, out)
	}
	return string(out)
}

func stat(t testing.TB, path string) fs.FileInfo {
	t.Helper()
	info, err := os.Lstat(path)
	mustSucceed(t, err)
	return info
}

// list lists a directory as the content "out", and keeps all links.
func list(t testing.TB, dir string) *Listing {
	t.Helper()
	l, err := Walk(t.Context(), Local(dir), ".", "out", WalkOptions{})
	mustSucceed(t, err)
	return l
}

func hash(t testing.TB, l *Listing) *chunk.LocalFiles {
	t.Helper()
	files, err := l.Hash(t.Context(), nil)
	mustSucceed(t, err)
	return files
}

// save stores a listing, and opens the content.
func save(t testing.TB, s *chunk.Store, l *Listing, o SaveOptions) *chunk.Content {
	t.Helper()
	m, err := l.Save(t.Context(), s, o)
	mustSucceed(t, err)
	c, err := s.Open(m.Digest())
	mustSucceed(t, err)
	t.Cleanup(func() { mustSucceed(t, c.Close()) })
	return c
}

// upload writes the chunks that a store lacks, and returns their number.
func upload(t testing.TB, s *chunk.Store, from Content) (sent int) {
	t.Helper()
	c, err := s.OpenForWrite(t.Context(), from.Manifest())
	mustSucceed(t, err)
	for _, r := range c.MissingChunks() {
		for i := r.From; i < r.To; i++ {
			raw, err := from.ReadChunk(i, nil)
			mustSucceed(t, errors.Join(err, c.WriteChunk(i, raw)))
			sent++
		}
	}
	mustSucceed(t, c.Close())
	return sent
}

func read(t testing.TB, c Content) *Tree {
	t.Helper()
	tree, err := Read(c)
	mustSucceed(t, err)
	return tree
}

// extract creates the tree in a new directory.
func extract(t testing.TB, tree *Tree) string {
	t.Helper()
	dest := filepath.Join(tempDir(t), tree.Name)
	mustSucceed(t, tree.Extract(t.Context(), dest, ExtractOptions{}))
	return dest
}

// rawContent returns the content "out", whose manifest has exactly the given files.
func rawContent(t testing.TB, files map[string]string) Content {
	t.Helper()
	var all []chunk.TreeFile
	for name, text := range files {
		all = append(all, chunk.TreeFile{Path: name, Mode: 0o644, Size: int64(len(text)), Reader: strings.NewReader(text)})
	}
	c, err := chunk.HashFiles(t.Context(), "out", all, nil, nil)
	mustSucceed(t, err)
	return c
}

// countingContent counts the calls to ReadChunk.
type countingContent struct {
	Content
	reads atomic.Int64
}

func (c *countingContent) ReadChunk(i int, dst []byte) ([]byte, error) {
	c.reads.Add(1)
	return c.Content.ReadChunk(i, dst)
}

func TestMain(m *testing.M) {
	cache, err := os.MkdirTemp("", "dirtree-cache")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(cache)
	if err := os.Setenv("XDG_CACHE_HOME", cache); err != nil { // Hash must not fill the user's cache
		panic(err)
	}
	m.Run()
}
