package clienttransfer

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/transport/chunk"
)

// write creates the given files under dir. A value that starts with "->" creates a symlink instead.
func write(t *testing.T, dir string, files map[string]string) {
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

// read returns the files and symlinks under dir, in the format that write accepts.
func read(t *testing.T, dir string) map[string]string {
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

// update pulls the content of the directory from into the directory to, and returns the number of
// chunks that were requested.
func update(t *testing.T, from, to string, remove bool) (asked int, err error) {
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
					asked++
					raw, err := origin.ReadChunk(int(indexes[i]), nil)
					if err := errors.Join(err, c.WriteChunk(i, raw)); err != nil {
						return err
					}
				}
			}
			return c.Close()
		}}
	return asked, errors.Join(u.Run(t.Context()))
}

// TestPullFetchesOnlyChangedChunksAndKeepsLocalFiles also checks that the destination directory is
// updated in place, because it may be a user's working directory.
func TestPullFetchesOnlyChangedChunksAndKeepsLocalFiles(t *testing.T) {
	large := strings.Repeat("0123456789abcdef", 3<<20/16)
	for kind, more := range map[string]map[string]string{"listed": {}, "packed": {"latest": "-> sub"}} {
		from, to := t.TempDir(), t.TempDir()
		want := map[string]string{"large": large, "same": "same", "sub/new": "new", "changed": "after", "kind/file": "was a file"}
		for name, text := range more {
			want[name] = text
		}
		write(t, from, want)
		write(t, to, map[string]string{"large": large[:2<<20] + "x" + large[2<<20+1:], "same": "same", "changed": "before", "kind": "file", "own": "mine", "sub/own": "mine"})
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
		asked, err := update(t, from, to, false)
		if err != nil || kind == "listed" && asked != 4 { // The four chunks are one third of the large file and three small files.
			t.Errorf("%s: %d chunks were asked for, %v", kind, asked, err)
		}
		got := read(t, to)
		if got["own"] != "mine" || got["sub/own"] != "mine" {
			t.Errorf("%s: what was there alone is gone", kind)
		}
		for _, most := range []int{asked, 0} { // Nothing differs the second time.
			if recycle, err := update(t, from, to, true); err != nil || recycle > most {
				t.Errorf("%s: %d chunks were asked for again, %v", kind, recycle, err)
			}
		}
		if err := os.Remove(filepath.Join(to, "empty")); err != nil {
			t.Error(err)
		}
		if asked, err := update(t, from, to, false); err != nil || asked > 0 && kind == "listed" {
			t.Errorf("%s: for an empty folder %d chunks were asked for, %v", kind, asked, err)
		}
		if info, err := os.Stat(filepath.Join(to, "empty")); err != nil || !info.IsDir() {
			t.Errorf("%s: an empty folder is missing: %v", kind, err)
		}
		got = read(t, to)
		for name := range got {
			if got[name] != want[name] {
				t.Errorf("%s: %s is not what it was", kind, name)
			}
		}
		if len(got) != len(want) {
			t.Errorf("%s: there are %d files, not %d", kind, len(got), len(want))
		}
		after, err := os.Stat(to)
		now, serr := os.Stat(filepath.Join(to, "same"))
		if err != nil || serr != nil || !os.SameFile(before, after) || !os.SameFile(same, now) {
			t.Errorf("%s: the folder, or a file that was right, is another one", kind)
		}
	}
}

// TestPullReplacesDirectoryWithFileOnlyWithDeleteFlag checks that a pull that would replace a directory
// with a file fails before it changes anything, unless --delete is set.
func TestPullReplacesDirectoryWithFileOnlyWithDeleteFlag(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	write(t, from, map[string]string{"a": "new", "b": "file"})
	was := map[string]string{"a": "old", "b/own": "mine"}
	write(t, to, was)
	asked, err := update(t, from, to, false)
	if err == nil || !strings.Contains(err.Error(), "b is a directory, but the artifact has a file with the same name") || asked > 0 {
		t.Errorf("%d chunks, %v", asked, err)
	}
	if got := read(t, to); got["a"] != "old" || got["b/own"] != "mine" || len(got) != len(was) {
		t.Errorf("there is %v", got)
	}
	if _, err := update(t, from, to, true); err != nil || read(t, to)["b"] != "file" {
		t.Errorf("with --delete: %v", err)
	}
}

func TestPullUpdatesSingleFileOnlyIfChanged(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	write(t, from, map[string]string{"words": "new"})
	write(t, to, map[string]string{"words": "older", "own": "mine"})
	for want := 1; want >= 0; want-- {
		if asked, err := update(t, filepath.Join(from, "words"), filepath.Join(to, "words"), true); err != nil || asked != want {
			t.Errorf("%d chunks were asked for, not %d: %v", asked, want, err)
		}
	}
	if got := read(t, to); got["words"] != "new" || got["own"] != "mine" || len(got) != 2 {
		t.Errorf("there is %v", got)
	}
}

func TestPullResumesFromPartialDownload(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	write(t, from, map[string]string{"large": string(bytes.Repeat([]byte("ab"), 2<<20))})
	list, err := chunk.ListTree(t.Context(), from, "model", nil)
	if err != nil {
		t.Fatal(err)
	}
	origin, err := chunk.HashListing(t.Context(), list, nil)
	if err != nil {
		t.Fatal(err)
	}
	var asked []int32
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
			asked = append(asked, n)
			raw, err := origin.ReadChunk(int(n), nil)
			if err := errors.Join(err, c.WriteChunk(i, raw)); err != nil {
				return err
			}
			if len(asked) == 2 {
				return broken
			}
		}
		return nil
	}
	if err := u.Run(t.Context()); !errors.Is(err, broken) {
		t.Fatal(err)
	}
	if err := u.Run(t.Context()); err != nil || !slices.Equal(asked, []int32{0, 1, 2, 3}) {
		t.Errorf("asked for %v, %v", asked, err)
	}
	if entries, err := os.ReadDir(to); err != nil || len(entries) != 1 {
		t.Errorf("it left %v, %v", entries, err)
	}
}
