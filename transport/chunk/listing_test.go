package chunk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// createTempTree creates a temporary directory with the given files. A value that starts with "->"
// creates a symlink instead.
func createTempTree(t *testing.T, files map[string]string) (rootDir string) {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		at := filepath.Join(dir, name)
		err := os.MkdirAll(filepath.Dir(at), 0o755)
		if to, link := strings.CutPrefix(text, "-> "); link {
			err = errors.Join(err, os.Symlink(strings.ReplaceAll(to, "DIR", dir), at))
		} else {
			err = errors.Join(err, os.WriteFile(at, []byte(text), 0o644))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// formatListing formats the entries of a listing as text.
func formatListing(l *Listing) string {
	var text strings.Builder
	for i := range l.Len() {
		switch e := l.EntryAt(i); {
		case e.Mode.IsDir():
			fmt.Fprintf(&text, "%s/ ", e.Path)
		case e.Mode&fs.ModeSymlink != 0:
			fmt.Fprintf(&text, "%s->%s ", e.Path, e.Link)
		default:
			data, err := os.ReadFile(l.DiskPath(i))
			fmt.Fprintf(&text, "%s=%s ", e.Path, data)
			if err != nil || int64(len(data)) != e.Size {
				fmt.Fprintf(&text, "(%d bytes, %v) ", e.Size, err)
			}
		}
	}
	return strings.TrimSpace(text.String())
}

// TestFileListingFollowsSymlinksExceptToDirsInsideTree checks that a listing follows symlinks to
// files and to outside directories, but keeps a symlink to a directory within the listed tree.
func TestFileListingFollowsSymlinksExceptToDirsInsideTree(t *testing.T) {
	dir := createTempTree(t, map[string]string{
		"cache/blobs/aa": "weights", "cache/snapshots/01/model": "-> ../../blobs/aa", "cache/snapshots/01/onnx/model": "-> ../../../blobs/aa",
		"other/sub/f": "far", "other/back": "-> sub", "other/wide": "-> ../cache/snapshots",
		"mine/far": "-> DIR/other", "mine/runs/7/f": "seven", "mine/latest": "-> runs/7", "mine/whole": "-> DIR/mine/runs",
		"mine/one": "-> runs/7/f", "named": "-> mine",
	})
	for top, want := range map[string]string{
		"cache/snapshots/01": "m/ m/model=weights m/onnx/ m/onnx/model=weights",
		"cache/blobs/aa":     "m=weights",
		"named": "m/ m/far/ m/far/back->sub m/far/sub/ m/far/sub/f=far m/far/wide/ m/far/wide/01/ m/far/wide/01/model=weights m/far/wide/01/onnx/ " +
			"m/far/wide/01/onnx/model=weights m/latest->runs/7 m/one=seven m/runs/ m/runs/7/ m/runs/7/f=seven m/whole->runs",
	} {
		l, err := ListTree(t.Context(), filepath.Join(dir, top), "m", nil)
		if err != nil {
			t.Errorf("ListTree(%s) failed: %v", top, err)
		} else if got := formatListing(l); got != want {
			t.Errorf("ListTree(%s) =\n%s\nwant:\n%s", top, got, want)
		}
	}
}

func TestFileListingRejectsBrokenSymlinksAndSpecialFiles(t *testing.T) {
	dir := createTempTree(t, map[string]string{"a/nothing": "-> ../gone", "b/one": "-> two", "b/two": "-> one", "c/d/round": "-> DIR/links", "links/back": "-> DIR/c", "p/x": "", "e/f/up": "-> ..", "s/x": ""})
	if err := errors.Join(unix.Mkfifo(filepath.Join(dir, "p/pipe"), 0o600), unix.Mknod(filepath.Join(dir, "s/sock"), unix.S_IFSOCK|0o600, 0)); err != nil {
		t.Fatal(err)
	}
	for top, want := range map[string]string{
		"a": "a/nothing is a symbolic link to ../gone, which does not exist", "b": "b/one is a symbolic link that creates a loop",
		"c": "c/d/round/back is a symbolic link to one of its parent directories, which creates a loop", "e": "e/f/up is a symbolic link to one of its parent directories, which creates a loop", "p": "p/pipe is a named pipe", "s": "s/sock is a socket", "q": "q does not exist",
	} {
		if _, err := ListTree(t.Context(), filepath.Join(dir, top), "m", nil); err == nil || err.Error() != dir+"/"+want {
			t.Errorf("ListTree(%s) returned %v, want %s", top, err, dir+"/"+want)
		}
	}
}

func TestExcludeFilterUsesGitignorePatterns(t *testing.T) {
	dir := createTempTree(t, map[string]string{"a.bin": "", "keep.bin": "", "sub/b.bin": "", "sub/c": "", "raw/x": "", "sub/raw/y": "", ".git/HEAD": ""})
	for _, c := range []struct{ patterns, want string }{
		{"", "m/ m/.git/ m/.git/HEAD= m/a.bin= m/keep.bin= m/raw/ m/raw/x= m/sub/ m/sub/b.bin= m/sub/c= m/sub/raw/ m/sub/raw/y="},
		{"*.bin !keep.bin /raw .git/", "m/ m/keep.bin= m/sub/ m/sub/c= m/sub/raw/ m/sub/raw/y="},
		{"sub/*.bin raw/ .git", "m/ m/a.bin= m/keep.bin= m/sub/ m/sub/c="},
	} {
		skip, err := NewExcludeFilter(strings.Fields(c.patterns))
		if err != nil {
			t.Fatal(err)
		}
		l, err := ListTree(t.Context(), dir, "m", skip)
		if err != nil {
			t.Fatal(err)
		}
		if got := formatListing(l); got != c.want {
			t.Errorf("ListTree() excluding %q = %s\nwant %s", c.patterns, got, c.want)
		}
	}
	for _, bad := range []string{"", "[", "/"} {
		if _, err := NewExcludeFilter([]string{bad}); err == nil {
			t.Errorf("NewExcludeFilter(%q) succeeded, want an error", bad)
		}
	}
}

func TestExcludeFilterKeepsReleasedDifferencesFromGit(t *testing.T) {
	for _, c := range []struct {
		patterns, path string
		want           bool
	}{
		{"caf?", "café", true},
		{"#*#", "#draft#", true},
		{"* !src/", "src/main.py", false},
	} {
		skip, err := NewExcludeFilter(strings.Fields(c.patterns))
		if err != nil {
			t.Fatal(err)
		}
		if got := skip(c.path, false); got != c.want {
			t.Errorf("the patterns %q exclude %q = %t, want %t", c.patterns, c.path, got, c.want)
		}
	}
}
