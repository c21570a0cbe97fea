package clienttransfer

import (
	"cmp"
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
	"testing"

	"google.golang.org/grpc"
	"pgregory.net/rapid"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/removeall"
	"llmos/test/harness/dirgen"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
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

// checkCopy fails unless the directory got is a plain copy of the directory want.
func checkCopy(t rapid.TB, got, want string) {
	t.Helper()
	copied, err := dirgen.Read(got)
	mustSucceed(t, err)
	original, err := dirgen.Read(want)
	mustSucceed(t, err)
	if err := dirgen.Compare(copied, original); err != nil {
		t.Fatalf("%v", err)
	}
}

// fakeOrigin serves content from memory.
type fakeOrigin struct {
	content   dirtree.Content
	requested []int // the chunks that were sent, apart from the index
	// If set, edit can change the chunks of a response. Its error ends the stream after those chunks.
	edit func([]*pb.ContentPart) ([]*pb.ContentPart, error)
}

// publish returns an origin for the file or directory at path. few is the argument of Divide.
func publish(t rapid.TB, path string, few int) *fakeOrigin {
	t.Helper()
	l, err := dirtree.Walk(context.Background(), dirtree.Local(path), ".", "model", dirtree.WalkOptions{})
	mustSucceed(t, err)
	var files []chunk.TreeFile
	for _, p := range l.Divide(few) {
		f := p.Describe(chunk.TreeFile{})
		f.Reader = io.NewSectionReader(p, 0, f.Size)
		files = append(files, f)
	}
	content, err := chunk.HashFiles(context.Background(), l.Name, append(files, l.IndexFiles()...), nil, nil)
	mustSucceed(t, err)
	return &fakeOrigin{content: content}
}

// partStream is a read stream that returns prepared parts, and then an error.
type partStream struct {
	grpc.ClientStream
	ctx   context.Context
	parts []*pb.ContentPart
	err   error
}

func (s *partStream) Recv() (*pb.ContentPart, error) {
	if err := s.ctx.Err(); err != nil {
		return nil, err
	}
	if len(s.parts) == 0 {
		return nil, cmp.Or(s.err, io.EOF)
	}
	part := s.parts[0]
	s.parts = s.parts[1:]
	return part, nil
}

func (o *fakeOrigin) read(
	ctx context.Context, manifest bool, chunks *pb.ContentRanges,
) (grpc.ServerStreamingClient[pb.ContentPart], error) {
	m := o.content.Manifest()
	stream := &partStream{ctx: ctx}
	if manifest {
		stream.parts = []*pb.ContentPart{{Part: &pb.ContentPart_Manifest{Manifest: m.Encode()}}}
		return stream, nil
	}
	wanted := rangesFromProto(m, chunks)
	for _, r := range wanted {
		for i := r.From; i < r.To; i++ {
			raw, err := o.content.ReadChunk(i, nil)
			if err != nil {
				return nil, err
			}
			k := &pb.ContentChunk{Number: int32(i), Data: raw}
			stream.parts = append(stream.parts, &pb.ContentPart{Part: &pb.ContentPart_Chunk{Chunk: k}})
		}
	}
	if len(wanted) == 0 || wanted[0] == dirtree.IndexChunks(m) {
		return stream, nil
	}
	if o.edit != nil {
		stream.parts, stream.err = o.edit(stream.parts)
	}
	for _, part := range stream.parts {
		o.requested = append(o.requested, int(part.GetChunk().Number))
	}
	return stream, nil
}

func (o *fakeOrigin) open(ctx context.Context) (*dirtree.Tree, error) {
	d := o.content.Manifest().Digest()
	remote, err := OpenRemote(ctx, d[:], Source{Read: o.read, FailsFast: true})
	if err != nil {
		return nil, err
	}
	return dirtree.Read(remote)
}

func (o *fakeOrigin) pull(ctx context.Context, dest string, remove bool) error {
	tree, err := o.open(ctx)
	if err != nil {
		return err
	}
	return Pull(ctx, tree, dest, PullOptions{Delete: remove})
}

var errBroken = errors.New("the connection is broken")

// interruptPull starts a pull that fails after it has received some chunks.
func (o *fakeOrigin) interruptPull(t *testing.T, dest string, chunks int) {
	t.Helper()
	o.edit = func(parts []*pb.ContentPart) ([]*pb.ContentPart, error) { return parts[:chunks], errBroken }
	defer func() { o.edit = nil }()
	if err := o.pull(t.Context(), dest, false); err == nil || !strings.Contains(err.Error(), errBroken.Error()) {
		t.Fatalf("Pull() over a broken connection returned %v, want %v", err, errBroken)
	}
}

// syncDirectory pulls the content of the directory from into the directory to, and returns the
// number of chunks that were requested.
func syncDirectory(t *testing.T, from, to string, remove bool) (requested int, err error) {
	t.Helper()
	origin := publish(t, from, dirtree.FewFiles)
	err = origin.pull(t.Context(), to, remove)
	return len(origin.requested), err
}

// smallFiles returns enough files for several packs.
func smallFiles() map[string]string {
	files := map[string]string{"latest": "-> sub"}
	for i := range dirtree.FewFiles {
		files[fmt.Sprint("small/", i)] = strings.Repeat(fmt.Sprintln(i), 2000)
	}
	return files
}

// TestGeneratedDirectoriesSurvivePushAndPull also updates the copy after each round of edits.
func TestGeneratedDirectoriesSurvivePushAndPull(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	for _, config := range []dirgen.Config{{Seed: 1, Count: 20}, {Seed: 2, First: 8, Count: 8}, {Seed: 3, Count: 5}} {
		if testing.Short() && config.Count > 8 {
			continue
		}
		top := t.TempDir()
		defer func() { mustSucceed(t, dirgen.Remove(top)) }()
		source, dest := top+"/source", top+"/dest"
		config.Outside = []string{top + "/outside"}
		config.FinalPath = source
		mustSucceed(t, errors.Join(dirgen.CreateLinkTargets(top+"/outside"), dirgen.Create(source, config)))
		for round := 1; round <= 3; round++ {
			l, err := ListPush(t.Context(), source, "data", nil)
			mustSucceed(t, err)
			files, err := l.Hash(t.Context(), nil)
			mustSucceed(t, err)
			want, err := dirgen.PushRules().Expect(source)
			mustSucceed(t, err)
			for _, isRepeated := range []bool{false, true} {
				origin := &fakeOrigin{content: files}
				mustSucceed(t, origin.pull(t.Context(), dest, true))
				got, err := dirgen.Read(dest)
				if err := errors.Join(err, dirgen.Compare(got, want)); err != nil {
					t.Errorf("round %d of seed %d: %v", round, config.Seed, err)
				}
				if isRepeated && len(origin.requested) > 0 {
					t.Errorf("round %d of seed %d: a repeated pull requested the chunks %v, want none", round, config.Seed,
						origin.requested)
				}
			}
			mustSucceed(t, dirgen.Edit(source, config, round))
		}
	}
}

// TestPullFetchesOnlyChangedChunksAndKeepsLocalFiles also checks that the destination directory is
// updated in place, because it may be a user's working directory.
func TestPullFetchesOnlyChangedChunksAndKeepsLocalFiles(t *testing.T) {
	large := strings.Repeat("0123456789abcdef", 3<<20/16)
	for kind, more := range map[string]map[string]string{"listed": {}, "packed": smallFiles()} {
		from, to := t.TempDir(), t.TempDir()
		want := map[string]string{"large": large, "same": "same", "sub/new": "new", "changed": "after", "kind/file": "was a file"}
		maps.Copy(want, more)
		writeTree(t, from, want)
		writeTree(t, to, map[string]string{"large": large[:2<<20] + "x" + large[2<<20+1:], "same": "same", "changed": "before",
			"kind": "file", "own": "mine", "sub/own": "mine"})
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
		if requested, err := syncDirectory(t, from, to, true); err != nil || requested > 0 {
			t.Errorf("%s: a repeated pull requested %d chunks with error %v, want none", kind, requested, err)
		}
		if err := os.Remove(filepath.Join(to, "empty")); err != nil {
			t.Error(err)
		}
		if requested, err := syncDirectory(t, from, to, false); err != nil || requested > 0 {
			t.Errorf("%s: the pull of a missing empty directory requested %d chunks with error %v, want 0 chunks", kind, requested, err)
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
		t.Errorf("the pull without --delete requested %d chunks and returned %v, want 0 chunks and an error that b is a directory",
			requested, err)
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
	from := t.TempDir()
	want := map[string]string{"large": strings.Repeat("ab", 2<<20)}
	writeTree(t, from, want)
	for _, to := range []string{t.TempDir(), t.TempDir() + "/new"} {
		origin := publish(t, from, dirtree.FewFiles)
		origin.interruptPull(t, to, 2)
		if err := origin.pull(t.Context(), to, false); err != nil || !slices.Equal(origin.requested, []int{2, 3, 4, 5}) {
			t.Errorf("the pulls requested the chunks %v with error %v, want chunks 2 to 5 once each", origin.requested, err)
		}
		if !maps.Equal(readTree(t, to), want) || isRealDir(filepath.Dir(to)+"/"+downloadDirName("new")) {
			t.Error("the destination differs from the source, or the download remains")
		}
	}
}

func TestPullRejectsChunkWithWrongData(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	writeTree(t, from, map[string]string{"weights": "new"})
	writeTree(t, to, map[string]string{"weights": "old"})
	origin := publish(t, from, dirtree.FewFiles)
	origin.edit = func(parts []*pb.ContentPart) ([]*pb.ContentPart, error) {
		parts[0].GetChunk().Data[0] ^= 1
		return parts, nil
	}
	if err := origin.pull(t.Context(), to, false); err == nil || !maps.Equal(readTree(t, to), map[string]string{"weights": "old"}) {
		t.Errorf("Pull() returned %v and left %v, want an error and only the old file", err, readTree(t, to))
	}
}

func TestPullUpdatesFileWithTheNameOfItsDirectory(t *testing.T) {
	source, work := t.TempDir(), t.TempDir()
	want := map[string]string{"model/model": "new", "model/other": "new"}
	writeTree(t, source, want)
	writeTree(t, work, map[string]string{"model/model": "old"})
	if _, err := syncDirectory(t, source+"/model", work+"/model", false); err != nil || !maps.Equal(readTree(t, work), want) {
		t.Errorf("Pull() returned %v and left %v, want %v", err, readTree(t, work), want)
	}
}

// The changes to an environment can mark a directory as a replacement, and a file as deleted.
func TestPullOfChangesDeletesNoLocalFiles(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	writeTree(t, from, map[string]string{"lib/new": "new"})
	writeTree(t, to, map[string]string{"lib/own": "mine", "own": "mine"})
	tree, err := publish(t, from, dirtree.FewFiles).open(t.Context())
	mustSucceed(t, err)
	tree.Entries[1].Xattrs = "trusted.overlay.opaque=\"y\"\n"
	tree.Entries = append(tree.Entries, dirtree.Entry{Path: "own", Mode: dirtree.ModeDeleted})
	mustSucceed(t, Pull(t.Context(), tree, to, PullOptions{}))
	if got, want := readTree(t, to), map[string]string{"lib/new": "new", "lib/own": "mine", "own": "mine"}; !maps.Equal(got, want) {
		t.Errorf("files after Pull() = %v, want %v", got, want)
	}
}

func TestPushIgnoresDownloadOfInterruptedPull(t *testing.T) {
	source, work := t.TempDir(), t.TempDir()
	writeTree(t, source, map[string]string{"model/a": "new", "model/weights": "new"})
	writeTree(t, work, map[string]string{"model/weights": "old", "model/.llmos-notes": "mine"})
	publish(t, source+"/model", dirtree.FewFiles).interruptPull(t, work+"/model", 1)
	if !isRealDir(work + "/model/" + downloadDirName("model")) {
		t.Fatal("the interrupted pull kept no download")
	}
	l, err := ListPush(t.Context(), work, "work", nil)
	mustSucceed(t, err)
	var got []string
	for _, e := range l.Entries {
		got = append(got, e.Path)
	}
	if want := []string{".", "model", "model/.llmos-notes", "model/weights"}; !slices.Equal(got, want) {
		t.Errorf("ListPush() listed %q, want %q", got, want)
	}
}

func TestPullDeletesOnlyItsOwnAbandonedDownload(t *testing.T) {
	older, newer, work := t.TempDir(), t.TempDir(), t.TempDir()
	writeTree(t, older, map[string]string{"a": "old", "b": "older"})
	writeTree(t, newer, map[string]string{"weights": "new"})
	for _, name := range []string{"model", "other"} {
		publish(t, older, dirtree.FewFiles).interruptPull(t, work+"/"+name, 1)
	}
	mustSucceed(t, publish(t, newer, dirtree.FewFiles).pull(t.Context(), work+"/model", false))
	for name, want := range map[string]bool{"model": false, "other": true} {
		if got := isRealDir(work + "/" + downloadDirName(name)); got != want {
			t.Errorf("after Pull(), the download for %s exists = %v, want %v", name, got, want)
		}
	}
}

func TestPullRecoversFromKillDuringExtraction(t *testing.T) {
	source := t.TempDir()
	want := map[string]string{"model/weights": "new"}
	writeTree(t, source, want)
	download := downloadDirName("model")
	for _, leftovers := range []map[string]string{
		{download + "/stale": "stale", dirtree.TemporaryName("model/") + "/stale": "stale"},
		{"model/weights": "old", "model/" + download + "/stale": "stale", "model/" + dirtree.TemporaryName("weights"): "stale"},
		{"model/weights": "new", "model/" + download + "/stale": "stale"},
	} {
		work := t.TempDir()
		writeTree(t, work, leftovers)
		if _, err := syncDirectory(t, source+"/model", work+"/model", false); err != nil || !maps.Equal(readTree(t, work), want) {
			t.Errorf("Pull() over %v returned %v and produced %v, want only the new model/weights", leftovers, err, readTree(t, work))
		}
	}
}

func TestPullFollowsSymlinkedDestination(t *testing.T) {
	source, work := t.TempDir(), t.TempDir()
	writeTree(t, source, map[string]string{"model/weights": "new"})
	writeTree(t, work, map[string]string{"disk/weights": "old", "model": "-> disk"})
	mustSucceed(t, publish(t, source+"/model", dirtree.FewFiles).pull(t.Context(), work+"/model", true))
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
	defer func() { mustSucceed(t, removeall.Writable(work+"/model")) }()
	mustSucceed(t, publish(t, source+"/model", dirtree.FewFiles).pull(t.Context(), work+"/model", true))
	want := map[string]string{"outside/weights": "early", "model/sub/best/weights": "tuned"}
	if got := readTree(t, work); !maps.Equal(got, want) {
		t.Errorf("files after Pull() = %v, want %v", got, want)
	}
}
