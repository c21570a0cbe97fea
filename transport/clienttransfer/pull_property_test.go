package clienttransfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

func mustSucceed(t rapid.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("a test setup step failed: %v", err)
	}
}

// treeNames is short, so that two random trees often have the same paths.
var treeNames = []string{"a", "b", ".llmos-a"}

// drawTree creates a random directory. Symbolic links point to one of targets.
func drawTree(t *rapid.T, dir string, depth int, targets []string) {
	mustSucceed(t, os.Mkdir(dir, 0o755))
	for _, name := range treeNames {
		drawEntry(t, filepath.Join(dir, name), depth, targets)
	}
	mustSucceed(t, os.Chmod(dir, rapid.SampledFrom([]fs.FileMode{0o755, 0o700, 0o555}).Draw(t, "mode")))
}

func drawEntry(t *rapid.T, path string, depth int, targets []string) {
	switch kind := rapid.SampledFrom([]string{"none", "file", "dir", "link"}).Draw(t, filepath.Base(path)); {
	case kind == "file":
		mustSucceed(t, os.WriteFile(path, []byte(rapid.SampledFrom([]string{"one", "two", ""}).Draw(t, "data")), 0o600))
		mustSucceed(t, os.Chmod(path, rapid.SampledFrom([]fs.FileMode{0o644, 0o555}).Draw(t, "mode")))
	case kind == "dir" && depth > 0:
		drawTree(t, path, depth-1, targets)
	case kind == "link" && len(targets) > 0:
		mustSucceed(t, os.Symlink(rapid.SampledFrom(targets).Draw(t, "target"), path))
	}
}

// snapshotTree returns the type, permissions and content of every path under dir.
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
			content = string(data)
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

// partStream is a read stream that returns prepared parts.
type partStream struct {
	grpc.ClientStream
	ctx   context.Context
	parts []*pb.ContentPart
}

func (s *partStream) Recv() (*pb.ContentPart, error) {
	if err := s.ctx.Err(); err != nil {
		return nil, err
	}
	if len(s.parts) == 0 {
		return nil, io.EOF
	}
	part := s.parts[0]
	s.parts = s.parts[1:]
	return part, nil
}

// publishContent stores dir/model as a task's output, and returns a function that pulls the
// content.
func publishContent(t rapid.TB, dir string) (chunk.Digest, func(ctx context.Context, destDir string, remove bool) error) {
	store, err := chunk.OpenStore(filepath.Join(dir, "store"), chunk.Limits{})
	mustSucceed(t, err)
	root, err := os.OpenRoot(dir)
	mustSucceed(t, err)
	defer root.Close()
	m, err := store.Add(context.Background(), chunk.Source{Root: root, Path: "model", OwnerUID: -1, Quiescent: true})
	mustSucceed(t, err)
	d := m.Digest()
	open := func(ctx context.Context, manifest bool, chunks *pb.ContentRanges) (grpc.ServerStreamingClient[pb.ContentPart], error) {
		stream := &partStream{ctx: ctx}
		req := &pb.ReadContentRequest{ManifestSha256: d[:], Manifest: manifest, Chunks: chunks}
		return stream, ServeContent(context.Background(), store, req, func(p *pb.ContentPart) error {
			stream.parts = append(stream.parts, proto.CloneOf(p))
			return nil
		})
	}
	return d, func(ctx context.Context, destDir string, remove bool) error {
		_, err := os.Lstat(filepath.Join(destDir, "model"))
		return Pull(ctx, PullRequest{Digest: d, DestDir: destDir, Name: "model", Update: err == nil, Delete: remove, OpenStream: open, OnCompared: func(int64) {}})
	}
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
		defer func() { mustSucceed(t, removeTree(top)) }()
		source, fresh, work, outside := top+"/source", top+"/fresh", top+"/work", top+"/outside"
		mustSucceed(t, errors.Join(os.Mkdir(source, 0o755), os.Mkdir(work, 0o755)))

		// Content with symlinks is stored as packs. The target "." is a directory and "missing" is
		// dangling.
		if targets := rapid.SampledFrom([][]string{nil, {".", "missing"}, {"missing"}, {}}).Draw(t, "links"); targets != nil && len(targets) == 0 {
			mustSucceed(t, os.WriteFile(source+"/model", []byte("one"), 0o644))
		} else {
			drawTree(t, source+"/model", 2, targets)
		}
		digest, pull := publishContent(t, source)
		mustSucceed(t, pull(context.Background(), fresh, false))
		want := snapshotTree(t, fresh)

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
				name := rapid.SampledFrom(append([]string{stagingName(digest)}, treeNames...)).Draw(t, "edited")
				mustSucceed(t, withWritableDir(dest, func() error {
					mustSucceed(t, removeTree(dest+"/"+name))
					if isStagingPath(name) {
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
				return strings.HasPrefix(path, "work/") || strings.HasPrefix(path, "source/store/")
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
		for _, checks := range rapid.SliceOfN(rapid.Int64Range(0, 40), 0, 3).Draw(t, "interruptions") {
			ctx := &countdownContext{}
			ctx.Context, ctx.cancel = context.WithCancel(context.Background())
			ctx.remaining.Store(checks)
			_ = pull(ctx, work, remove)
			ctx.cancel()
			for path := range snapshotTree(t, work) {
				if before[path] == "" && want[path] == "" && !slices.ContainsFunc(strings.Split(path, "/"), isStagingPath) {
					t.Fatalf("an interrupted pull left %s, want new files only in the staging directory", path)
				}
			}
		}
		err = pull(context.Background(), work, remove)

		if after := outsideSnapshot(); !maps.Equal(after, outsideBefore) {
			t.Fatalf("the pull changed files outside the destination, want them unchanged:\nbefore %v\nafter %v", outsideBefore, after)
		}
		got := snapshotTree(t, work)
		maps.DeleteFunc(before, func(path, _ string) bool { return isStagingPath(path) })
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
	})
}

func TestPushIgnoresStagingDirOfInterruptedPull(t *testing.T) {
	source, work := t.TempDir(), t.TempDir()
	writeTree(t, source, map[string]string{"model/weights": "new"})
	writeTree(t, work, map[string]string{"model/weights": "old", "model/.llmos-notes": "mine"})
	pushed := func() chunk.Digest {
		files, err := PreparePush(t.Context(), work, "work", nil, nil)
		mustSucceed(t, err)
		if n := files.Manifest().NumFiles(); n != 2 {
			t.Errorf("PreparePush() listed %d files, want 2", n)
		}
		return files.Manifest().Digest()
	}
	before := pushed()
	list, err := chunk.ListTree(t.Context(), source+"/model", "model", nil)
	mustSucceed(t, err)
	origin, err := chunk.HashListing(t.Context(), list, nil)
	mustSucceed(t, err)
	u := &syncOperation{Manifest: origin.Manifest(), Dest: work + "/model", OnCompared: func(int64) {},
		Fetch: func(context.Context, *chunk.Manifest, []int32, *chunk.Store) error { return context.Canceled }}
	if err := u.Run(t.Context()); !errors.Is(err, context.Canceled) || !isRealDir(filepath.Join(u.Dest, stagingName(u.Manifest.Digest()))) {
		t.Fatalf("Run() returned %v, want context.Canceled and the staging directory kept", err)
	}
	if pushed() != before {
		t.Error("PreparePush() returned another digest after an interrupted pull, want the same digest")
	}
}

func TestPullDeletesOnlyItsOwnAbandonedStaging(t *testing.T) {
	source, work := t.TempDir(), t.TempDir()
	writeTree(t, source, map[string]string{"model/weights": "new"})
	_, pull := publishContent(t, source)
	abandon := func(content byte, destinations ...string) string {
		path := filepath.Join(work, stagingName(chunk.Digest{content}))
		for _, name := range destinations {
			_, err := openStagingDir(path, filepath.Join(work, name))
			mustSucceed(t, err)
		}
		writeTree(t, path, map[string]string{"downloaded": "x"})
		return path
	}
	wantKept := map[string]bool{abandon(1, "model"): false, abandon(2, "other"): true, abandon(3, "model", "other"): true, abandon(4): true}
	mustSucceed(t, pull(t.Context(), work, false))
	for path, want := range wantKept {
		if got := isRealDir(path); got != want {
			t.Errorf("after Pull(), %s exists = %v, want %v", filepath.Base(path), got, want)
		}
	}
}

// TestPullRecoversFromKillDuringExtraction pulls into a destination that still has the staging
// directory of a killed pull.
func TestPullRecoversFromKillDuringExtraction(t *testing.T) {
	source := t.TempDir()
	writeTree(t, source, map[string]string{"model/weights": "new"})
	digest, pull := publishContent(t, source)
	for _, leftover := range []string{"out/model/stale", "out.moving/model/stale"} {
		for parent, existing := range map[string]map[string]string{"": nil, "model": {"model/weights": "old"}, "model/.": {"model/weights": "new"}} {
			work := t.TempDir()
			writeTree(t, work, existing)
			writeTree(t, filepath.Join(work, parent, stagingName(digest)), map[string]string{leftover: "stale"})
			mustSucceed(t, pull(t.Context(), work, false))
			if got := readTree(t, work); !maps.Equal(got, map[string]string{"model/weights": "new"}) {
				t.Errorf("Pull() with the leftover %s over %v produced %v, want only the new model/weights", leftover, existing, got)
			}
		}
	}
}

func TestPullFollowsSymlinkedDestination(t *testing.T) {
	source, work := t.TempDir(), t.TempDir()
	writeTree(t, source, map[string]string{"model/weights": "new"})
	writeTree(t, work, map[string]string{"disk/weights": "old", "model": "-> disk"})
	_, pull := publishContent(t, source)
	mustSucceed(t, pull(t.Context(), work, true))
	if got, want := readTree(t, work), map[string]string{"disk/weights": "new", "model": "-> disk"}; !maps.Equal(got, want) {
		t.Errorf("files after Pull() = %v, want %v", got, want)
	}
}

func TestPullReplacesLinkInReadOnlyDirectory(t *testing.T) {
	source, work := t.TempDir(), t.TempDir()
	writeTree(t, source, map[string]string{"model/sub/best/weights": "tuned"})
	writeTree(t, work, map[string]string{"outside/weights": "early", "model/sub/best": "-> ../../outside", "model/old/extra": "extra"})
	for _, dir := range []string{"model/sub", "model/old", "model"} {
		mustSucceed(t, os.Chmod(filepath.Join(work, dir), 0o555))
	}
	defer func() { mustSucceed(t, removeTree(work+"/model")) }()
	_, pull := publishContent(t, source)
	mustSucceed(t, pull(t.Context(), work, true))
	if got, want := readTree(t, work), map[string]string{"outside/weights": "early", "model/sub/best/weights": "tuned"}; !maps.Equal(got, want) {
		t.Errorf("files after Pull() = %v, want %v", got, want)
	}
}
