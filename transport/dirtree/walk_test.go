package dirtree

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/transport/chunk"
)

// formatListing formats the entries of a listing as text.
func formatListing(l *Listing) string {
	var text strings.Builder
	for _, e := range l.Entries {
		switch name := joinPath(l.Name, e.Path); {
		case e.Mode.IsDir():
			fmt.Fprintf(&text, "%s/ ", name)
		case e.IsSymlink():
			fmt.Fprintf(&text, "%s->%s ", name, e.Link)
		default:
			data, err := os.ReadFile(e.DiskPath())
			fmt.Fprintf(&text, "%s=%s ", name, data)
			if err != nil || int64(len(data)) != e.Size {
				fmt.Fprintf(&text, "(%d bytes, %v) ", e.Size, err)
			}
		}
	}
	return strings.TrimSpace(text.String())
}

func TestLocalWalkFollowsOnlyLinksThatLeaveTheListing(t *testing.T) {
	dir := createTree(t, map[string]string{
		"cache/blobs/aa": "weights", "cache/snapshots/01/model": "-> ../../blobs/aa", "cache/snapshots/01/onnx/model": "-> ../../../blobs/aa",
		"other/sub/f": "far", "other/back": "-> sub", "other/wide": "-> ../cache/snapshots",
		"mine/far": "-> DIR/other", "mine/runs/7/f": "seven", "mine/latest": "-> runs/7", "mine/whole": "-> DIR/mine/runs",
		"mine/one": "-> runs/7/f", "named": "-> mine",
		"dangling/inner": "-> gone", "dangling/outer": "-> ../gone",
		"loop/one": "-> two", "loop/two": "-> one",
		"round/d/away": "-> DIR/links", "links/back": "-> ../round",
		"up/f/parent": "-> ..", "up/top": "-> ..",
		"partial/skipped": "data", "partial/link": "-> skipped",
	})
	skip := func(path string, _ bool) bool { return path == "skipped" }
	for top, want := range map[string]string{
		"cache/snapshots/01": "m/ m/model=weights m/onnx/ m/onnx/model=weights",
		"cache/blobs/aa":     "m=weights",
		"named": "m/ m/far/ m/far/back->sub m/far/sub/ m/far/sub/f=far m/far/wide/ m/far/wide/01/ m/far/wide/01/model=weights " +
			"m/far/wide/01/onnx/ m/far/wide/01/onnx/model=weights m/latest->runs/7 m/one->runs/7/f " +
			"m/runs/ m/runs/7/ m/runs/7/f=seven m/whole->runs",
		"dangling": "m/ m/inner->gone m/outer->../gone",
		"loop":     "m/ m/one->two m/two->one",
		"round":    "m/ m/d/ m/d/away/ m/d/away/back->../round",
		"up":       "m/ m/f/ m/f/parent->.. m/top->..",
		"partial":  "m/ m/link=data",
	} {
		l, err := Local(filepath.Join(dir, top)).Walk(t.Context(), "m", skip)
		if err != nil {
			t.Errorf("Walk(%s) failed: %v", top, err)
		} else if got := formatListing(l); got != want || l.CheckComplete() != nil {
			t.Errorf("Walk(%s) omits %v and lists:\n%s\nwant:\n%s", top, l.Omitted, got, want)
		}
	}
	if _, err := Local(dir+"/missing").Walk(t.Context(), "m", nil); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Walk() of a missing path returned %v, want ErrNotExist", err)
	}
}

func TestPipesAndSocketsAreOmittedAndNamed(t *testing.T) {
	dir := createTree(t, map[string]string{"x": "data"})
	mustSucceed(t, errors.Join(unix.Mkfifo(dir+"/pipe", 0o600), unix.Mknod(dir+"/socket", unix.S_IFSOCK|0o600, 0)))
	l := list(t, dir)
	if len(l.Omitted) != 2 || l.Omitted[0].Path != "out/pipe" || l.Omitted[1].Path != "out/socket" || len(l.Unreadable()) > 0 {
		t.Errorf("Walk() omits %v, want the pipe and the socket as special files", l.Omitted)
	}
	checkFiles(t, extract(t, read(t, save(t, openStore(t, t.TempDir()), l, SaveOptions{}))), map[string]string{"x": "data"})
	if _, err := Local(dir+"/pipe").Walk(t.Context(), "pipe", nil); !errors.Is(err, ErrSpecialFile) {
		t.Errorf("Walk() of a pipe returned %v, want ErrSpecialFile", err)
	}
}

// denyingRoot does not open the files and directories whose names start with "denied", even for root.
type denyingRoot struct{ Local }

func (r denyingRoot) OpenFile(name string, flag int, perm fs.FileMode) (*os.File, error) {
	if strings.HasPrefix(filepath.Base(name), "denied") {
		return nil, &fs.PathError{Op: "open", Path: name, Err: unix.EACCES}
	}
	return r.Local.OpenFile(name, flag, perm)
}

func TestUnreadableEntriesAreNamedAndTheRestIsStored(t *testing.T) {
	for _, count := range []int{2, FewFiles} {
		readable := numberedFiles(count)
		dir := createTree(t, readable)
		writeFiles(t, dir, map[string]string{"d1/denied": "small", "denied-dir/x": "x", "denied-large": randomText(1, largeFileBytes)})
		s := openStore(t, t.TempDir())
		for route, store := range map[string]func(*Listing) Content{
			"Hash": func(l *Listing) Content { return hash(t, l) },
			"Save": func(l *Listing) Content { return save(t, s, l, SaveOptions{IsLive: true}) },
		} {
			l, err := Walk(t.Context(), denyingRoot{Local(dir)}, ".", "out", WalkOptions{})
			mustSucceed(t, err)
			checkFiles(t, extract(t, read(t, store(l))), readable)
			for _, name := range []string{"d1/denied", "denied-dir", "denied-large"} {
				if got := fmt.Sprint(l.Unreadable()); strings.Count(got, "cannot read out/"+name+": permission denied") != 1 {
					t.Errorf("%s() with %d files omits %s, want %s once", route, count, got, name)
				}
			}
		}
		for _, top := range []string{".", "d1"} {
			l, err := Walk(t.Context(), denyingRoot{Local(dir)}, top, "out", WalkOptions{})
			mustSucceed(t, err)
			if _, err := l.Save(t.Context(), s, SaveOptions{}); !errors.Is(err, chunk.ErrUnsupportedSource) {
				t.Errorf("Save() of the finished directory %s returned %v, want ErrUnsupportedSource", top, err)
			}
		}
	}
}

func TestExcludeFilterUsesGitignorePatterns(t *testing.T) {
	dir := createTree(t, map[string]string{"a.bin": "", "keep.bin": "", "sub/b.bin": "", "sub/c": "", "raw/x": "",
		"sub/raw/y": "", ".git/HEAD": ""})
	for _, c := range []struct{ patterns, want string }{
		{"", "m/ m/.git/ m/.git/HEAD= m/a.bin= m/keep.bin= m/raw/ m/raw/x= " +
			"m/sub/ m/sub/b.bin= m/sub/c= m/sub/raw/ m/sub/raw/y="},
		{"*.bin !keep.bin /raw .git/", "m/ m/keep.bin= m/sub/ m/sub/c= m/sub/raw/ m/sub/raw/y="},
		{"sub/*.bin raw/ .git", "m/ m/a.bin= m/keep.bin= m/sub/ m/sub/c="},
	} {
		skip, err := NewExcludeFilter(strings.Fields(c.patterns))
		if err != nil {
			t.Fatal(err)
		}
		l, err := Local(dir).Walk(t.Context(), "m", skip)
		if err != nil {
			t.Fatal(err)
		}
		if got := formatListing(l); got != c.want {
			t.Errorf("Walk() excluding %q = %s\nwant %s", c.patterns, got, c.want)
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

// BenchmarkWalk measures the part of a pause that grows with the number of files.
func BenchmarkWalk(b *testing.B) {
	for _, perDir := range []int{10, 100, 50_000} {
		b.Run(fmt.Sprint(perDir, "-per-directory"), func(b *testing.B) {
			files := map[string]string{}
			for i := range 50_000 {
				files[fmt.Sprintf("data/package-%d/module_%d.py", i/perDir, i)] = ""
			}
			root, err := os.OpenRoot(createTree(b, files))
			mustSucceed(b, err)
			defer root.Close()
			for b.Loop() {
				_, err := Walk(b.Context(), root, ".", "out", WalkOptions{})
				mustSucceed(b, err)
			}
		})
	}
}
