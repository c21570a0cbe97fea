package clienttransfer

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/transport/chunk"
)

// writeTree creates the given files under dir. A value that starts with "->" creates a symlink
// instead.
func writeTree(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		at := filepath.Join(dir, name)
		err := os.MkdirAll(filepath.Dir(at), 0o755)
		if to, link := strings.CutPrefix(text, "-> "); link {
			err = errors.Join(err, os.Symlink(to, at))
		} else {
			err = errors.Join(err, os.WriteFile(at, []byte(text), 0o644))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// readTree returns the files and symlinks under dir, in the format that writeTree accepts.
func readTree(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		name, _ := filepath.Rel(dir, path)
		if to, err := os.Readlink(path); err == nil {
			files[name] = "-> " + to
			return nil
		}
		data, err := os.ReadFile(path)
		files[name] = string(data)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// syncDirectory pulls the content of the directory from into the directory to, and returns the
// number of chunks that were requested.
func syncDirectory(t *testing.T, from, to string, remove bool) (requested int, err error) {
	t.Helper()
	list, err := chunk.ListTree(t.Context(), from, "model", nil)
	if err != nil {
		t.Fatal(err)
	}
	origin, err := chunk.HashListing(t.Context(), list, nil)
	if err != nil {
		t.Fatal(err)
	}
	u := &syncOperation{Manifest: origin.Manifest(), Dest: to, Delete: remove, OnCompared: func(int64) {},
		Fetch: func(ctx context.Context, part *chunk.Manifest, indexes []int32, store *chunk.Store) error {
			c, err := store.OpenForWrite(ctx, part)
			if err != nil {
				return err
			}
			for _, r := range c.MissingChunks() {
				for i := r.From; i < r.To; i++ {
					requested++
					raw, err := origin.ReadChunk(int(indexes[i]), nil)
					if err := errors.Join(err, c.WriteChunk(i, raw)); err != nil {
						return err
					}
				}
			}
			return c.Close()
		}}
	return requested, errors.Join(u.Run(t.Context()))
}

// TestPullFetchesOnlyChangedChunksAndKeepsLocalFiles also checks that the destination directory is
// updated in place, because it may be a user's working directory.
func TestPullFetchesOnlyChangedChunksAndKeepsLocalFiles(t *testing.T) {
	large := strings.Repeat("0123456789abcdef", 3<<20/16)
	for kind, more := range map[string]map[string]string{"listed": {}, "packed": {"latest": "-> sub"}} {
		from, to := t.TempDir(), t.TempDir()
		want := map[string]string{"large": large, "same": "same", "sub/new": "new", "changed": "after", "kind/file": "was a file"}
		maps.Copy(want, more)
		writeTree(t, from, want)
		writeTree(t, to, map[string]string{"large": large[:2<<20] + "x" + large[2<<20+1:], "same": "same", "changed": "before", "kind": "file", "own": "mine", "sub/own": "mine"})
		before, err := os.Stat(to)
		if err != nil {
			t.Fatal(err)
		}
		same, err := os.Stat(filepath.Join(to, "same"))
		if err != nil {
			t.Fatal(err)
		}
		if err := os.Mkdir(filepath.Join(from, "empty"), 0o755); err != nil {
			t.Fatal(err)
		}
		requested, err := syncDirectory(t, from, to, false)
		if err != nil || kind == "listed" && requested != 4 { // The four chunks are one third of the large file and three small files.
			t.Errorf("%s: the pull requested %d chunks with error %v, want success, with 4 chunks for unpacked content", kind, requested, err)
		}
		got := readTree(t, to)
		if got["own"] != "mine" || got["sub/own"] != "mine" {
			t.Errorf("%s: the pull removed local-only files, want them kept", kind)
		}
		for _, most := range []int{requested, 0} { // Nothing differs the second time.
			if requestedAgain, err := syncDirectory(t, from, to, true); err != nil || requestedAgain > most {
				t.Errorf("%s: a repeated pull requested %d chunks with error %v, want at most %d", kind, requestedAgain, err, most)
			}
		}
		if err := os.Remove(filepath.Join(to, "empty")); err != nil {
			t.Error(err)
		}
		if requested, err := syncDirectory(t, from, to, false); err != nil || requested > 0 && kind == "listed" {
			t.Errorf("%s: the pull of a missing empty directory requested %d chunks with error %v, want success, with 0 chunks for unpacked content", kind, requested, err)
		}
		if info, err := os.Stat(filepath.Join(to, "empty")); err != nil || !info.IsDir() {
			t.Errorf("%s: Stat() of the empty directory after the pull returned %v, want a directory", kind, err)
		}
		got = readTree(t, to)
		for name := range got {
			if got[name] != want[name] {
				t.Errorf("%s: the pulled file %s differs from the source, want identical content", kind, name)
			}
		}
		if len(got) != len(want) {
			t.Errorf("%s: the destination has %d files, want %d", kind, len(got), len(want))
		}
		after, err := os.Stat(to)
		now, serr := os.Stat(filepath.Join(to, "same"))
		if err != nil || serr != nil || !os.SameFile(before, after) || !os.SameFile(same, now) {
			t.Errorf("%s: the pull replaced the destination directory or an unchanged file, want both kept in place", kind)
		}
	}
}

// TestPullReplacesDirectoryWithFileOnlyWithDeleteFlag checks that a pull that would replace a
// directory with a file fails before it changes anything, unless --delete is set.
func TestPullReplacesDirectoryWithFileOnlyWithDeleteFlag(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	writeTree(t, from, map[string]string{"a": "new", "b": "file"})
	was := map[string]string{"a": "old", "b/own": "mine"}
	writeTree(t, to, was)
	requested, err := syncDirectory(t, from, to, false)
	if err == nil || !strings.Contains(err.Error(), "b is a directory, but the artifact has a file with the same name") || requested > 0 {
		t.Errorf("the pull without --delete requested %d chunks and returned %v, want 0 chunks and an error that b is a directory", requested, err)
	}
	if got := readTree(t, to); got["a"] != "old" || got["b/own"] != "mine" || len(got) != len(was) {
		t.Errorf("files after the rejected pull = %v, want %v", got, was)
	}
	if _, err := syncDirectory(t, from, to, true); err != nil || readTree(t, to)["b"] != "file" {
		t.Errorf("the pull with --delete returned %v, want directory b replaced by a file", err)
	}
}

func TestPullUpdatesSingleFileOnlyIfChanged(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	writeTree(t, from, map[string]string{"words": "new"})
	writeTree(t, to, map[string]string{"words": "older", "own": "mine"})
	for want := 1; want >= 0; want-- {
		if requested, err := syncDirectory(t, filepath.Join(from, "words"), filepath.Join(to, "words"), true); err != nil || requested != want {
			t.Errorf("the pull requested %d chunks, want %d (error %v)", requested, want, err)
		}
	}
	if got := readTree(t, to); got["words"] != "new" || got["own"] != "mine" || len(got) != 2 {
		t.Errorf("files after the pull = %v, want the updated \"words\" and the untouched \"own\"", got)
	}
}

func TestPullResumesFromPartialDownload(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	writeTree(t, from, map[string]string{"large": string(bytes.Repeat([]byte("ab"), 2<<20))})
	list, err := chunk.ListTree(t.Context(), from, "model", nil)
	if err != nil {
		t.Fatal(err)
	}
	origin, err := chunk.HashListing(t.Context(), list, nil)
	if err != nil {
		t.Fatal(err)
	}
	var requested []int32
	broken := errors.New("the way is broken")
	u := &syncOperation{Manifest: origin.Manifest(), Dest: to, OnCompared: func(int64) {}}
	u.Fetch = func(ctx context.Context, part *chunk.Manifest, indexes []int32, store *chunk.Store) error {
		c, err := store.OpenForWrite(ctx, part)
		if err != nil {
			return err
		}
		defer c.Close()
		for i, n := range indexes {
			if c.HasChunk(i) {
				continue
			}
			requested = append(requested, n)
			raw, err := origin.ReadChunk(int(n), nil)
			if err := errors.Join(err, c.WriteChunk(i, raw)); err != nil {
				return err
			}
			if len(requested) == 2 {
				return broken
			}
		}
		return nil
	}
	if err := u.Run(t.Context()); !errors.Is(err, broken) {
		t.Fatal(err)
	}
	if err := u.Run(t.Context()); err != nil || !slices.Equal(requested, []int32{0, 1, 2, 3}) {
		t.Errorf("the resumed pull requested chunks %v with error %v, want chunks 0 to 3 once each", requested, err)
	}
	if entries, err := os.ReadDir(to); err != nil || len(entries) != 1 {
		t.Errorf("the destination contains %v (error %v), want only the pulled file", entries, err)
	}
}
