package clienttransfer

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"pgregory.net/rapid"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/removeall"
	"llmos/transport/dirtree"
)

func mustSucceed(t rapid.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("a test setup step failed: %v", err)
	}
}

// treeNames is short, so that two random trees often have the same paths.
var treeNames = []string{"a", "b", "model", ".llmos-a"}

// drawTree creates a random directory. Symbolic links point to one of targets.
func drawTree(t *rapid.T, dir string, depth int, targets []string) {
	mustSucceed(t, os.Mkdir(dir, 0o755))
	for _, name := range treeNames {
		drawEntry(t, filepath.Join(dir, name), depth, targets)
	}
	mustSucceed(t, os.Chmod(dir, rapid.SampledFrom([]fs.FileMode{0o755, 0o700, 0o555}).Draw(t, "mode")))
}

func drawEntry(t *rapid.T, path string, depth int, targets []string) {
	switch kind := rapid.SampledFrom([]string{"none", "file", "dir", "link", "hard link"}).Draw(t, filepath.Base(path)); {
	case kind == "file":
		mustSucceed(t, os.WriteFile(path, []byte(rapid.SampledFrom([]string{"one", "two", ""}).Draw(t, "data")), 0o600))
		mustSucceed(t, os.Chmod(path, rapid.SampledFrom([]fs.FileMode{0o644, 0o555}).Draw(t, "mode")))
		mustSucceed(t, os.Chtimes(path, time.Time{}, time.Unix(rapid.Int64Range(0, 1).Draw(t, "time"), 0)))
	case kind == "hard link":
		if info, err := os.Lstat(filepath.Dir(path) + "/a"); err == nil && info.Mode().IsRegular() {
			mustSucceed(t, os.Link(filepath.Dir(path)+"/a", path))
		}
	case kind == "dir" && depth > 0:
		drawTree(t, path, depth-1, targets)
	case kind == "link" && len(targets) > 0:
		mustSucceed(t, os.Symlink(rapid.SampledFrom(targets).Draw(t, "target"), path))
	}
}

// snapshotTree returns the type, permissions, content and file time of every path under dir.
func snapshotTree(t rapid.TB, dir string) map[string]string {
	paths := map[string]string{}
	mustSucceed(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil || path == dir {
			return err
		}
		content, _ := os.Readlink(path)
		if info.Mode().IsRegular() {
			data, err := os.ReadFile(path)
			mustSucceed(t, err)
			content = fmt.Sprint(string(data), " ", info.ModTime().UnixNano())
		}
		paths[path[len(dir)+1:]] = fmt.Sprint(info.Mode(), " ", content)
		return nil
	}))
	return paths
}

// countdownContext is a context that is canceled after a given number of calls to Err. A test can
// therefore interrupt a pull at each point where the pull checks for cancellation.
type countdownContext struct {
	context.Context
	cancel    context.CancelFunc
	remaining atomic.Int64
}

func (c *countdownContext) Err() error {
	if c.remaining.Add(-1) < 0 {
		c.cancel()
	}
	return c.Context.Err()
}

func isTemporaryPath(path string) bool {
	return slices.ContainsFunc(strings.Split(path, "/"), dirtree.IsTemporaryName)
}

// TestPullOverExistingDirectoryMatchesFreshPull checks that a pull over any local tree, after any
// interruptions, equals a fresh pull. The pull must keep the user's other files and change nothing
// outside the destination.
func TestPullOverExistingDirectoryMatchesFreshPull(t *testing.T) {
	if testing.Short() {
		t.Skip("runs hundreds of pulls")
	}
	parent := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		top, err := os.MkdirTemp(parent, "")
		mustSucceed(t, err)
		defer func() { mustSucceed(t, removeall.Writable(top)) }()
		source, fresh, work, outside := top+"/source", top+"/fresh", top+"/work", top+"/outside"
		mustSucceed(t, errors.Join(os.Mkdir(source, 0o755), os.Mkdir(work, 0o755)))

		isSingleFile := rapid.IntRange(0, 3).Draw(t, "kind") == 3
		if isSingleFile {
			mustSucceed(t, os.WriteFile(source+"/model", []byte("one"), 0o644))
		} else {
			drawTree(t, source+"/model", 2, []string{".", "a", "missing", outside})
		}
		origin := publish(t, source+"/model", rapid.SampledFrom([]int{dirtree.FewFiles, 1}).Draw(t, "unpacked entries"))
		pull := func(ctx context.Context, parent string, remove bool) error {
			err := origin.pull(ctx, parent+"/model", remove)
			if err == nil && isSingleFile { // a single file has no stored time
				err = os.Chtimes(parent+"/model", time.Time{}, time.Unix(1, 0))
			}
			return err
		}
		mustSucceed(t, pull(context.Background(), fresh, false))
		want := snapshotTree(t, fresh)
		if !isSingleFile {
			checkCopy(t, fresh+"/model", source+"/model")
		}

		drawTree(t, outside, 1, nil)
		targets := []string{".", "..", "a", "b", "missing", outside, outside + "/a", outside + "/new", fresh + "/model/a", fresh + "/model/b"}
		switch dest := work + "/model"; rapid.SampledFrom([]string{"tree", "edited copy", "tree", "other"}).Draw(t, "destination") {
		case "tree":
			drawTree(t, dest, 2, targets)
		case "other":
			drawEntry(t, dest, 0, []string{"missing", outside + "/new"})
		default:
			mustSucceed(t, pull(context.Background(), work, false))
			if isRealDir(dest) {
				name := rapid.SampledFrom(append([]string{downloadDirName("model")}, treeNames...)).Draw(t, "edited")
				mustSucceed(t, dirtree.WithWritableDir(dest, func() error {
					mustSucceed(t, removeall.Writable(dest+"/"+name))
					if isTemporaryPath(name) {
						return os.Symlink(outside, dest+"/"+name)
					}
					if !rapid.Bool().Draw(t, "hard link") || os.Link(outside+"/a", dest+"/"+name) != nil {
						drawEntry(t, dest+"/"+name, 1, targets)
					}
					return nil
				}))
			}
		}
		before := snapshotTree(t, work)
		outsideSnapshot := func() map[string]string {
			paths := snapshotTree(t, top)
			maps.DeleteFunc(paths, func(path, _ string) bool {
				return strings.HasPrefix(path, "work/")
			})
			return paths
		}
		outsideBefore := outsideSnapshot()

		remove := rapid.Bool().Draw(t, "delete")
		wantConflict := false
		for path, was := range before {
			isArtifactFile := func(path string) bool { return want[path] != "" && want[path][0] != 'd' }
			wantConflict = wantConflict || path == "model" && was[0] == 'd' && isArtifactFile(path) || !remove && isArtifactFile(filepath.Dir(path))
		}
		for _, checks := range rapid.SliceOfN(rapid.Int64Range(0, 120), 0, 3).Draw(t, "interruptions") {
			ctx := &countdownContext{}
			ctx.Context, ctx.cancel = context.WithCancel(context.Background())
			ctx.remaining.Store(checks)
			_ = pull(ctx, work, remove)
			ctx.cancel()
			for path := range snapshotTree(t, work) {
				if before[path] == "" && want[path] == "" && !isTemporaryPath(path) {
					t.Fatalf("an interrupted pull left %s, want new files only under temporary names", path)
				}
			}
		}
		err = pull(context.Background(), work, remove)

		if after := outsideSnapshot(); !maps.Equal(after, outsideBefore) {
			t.Fatalf("the pull changed files outside the destination, want them unchanged:\nbefore %v\nafter %v", outsideBefore, after)
		}
		got := snapshotTree(t, work)
		maps.DeleteFunc(before, func(path, _ string) bool { return isTemporaryPath(path) })
		if wantConflict {
			if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT || !maps.Equal(got, before) {
				t.Fatalf("Pull() returned %v, want a CONFLICT error that changes nothing:\nbefore %v\nafter %v", err, before, got)
			}
			return
		}
		mustSucceed(t, err)
		for path, was := range before {
			if want[path] == "" && !remove || path == "model" && was[0] == 'd' {
				want[path] = was
			}
		}
		if !maps.Equal(got, want) {
			t.Fatalf("Pull() produced the wrong directory tree:\nbefore %v\ngot %v\nwant %v", before, got, want)
		}
		if remove && !isSingleFile { // also compares the hard links
			checkCopy(t, work+"/model", source+"/model")
		}
	})
}
