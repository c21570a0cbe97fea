package extstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fakes3"
	"llmos/transport/chunk"
	"llmos/transport/objstore"
)

var uploadFuncsByLayout = map[string]func(*Store, context.Context, *pb.StoredVersion, *pb.StoredPart, *chunk.Content) error{
	"block": (*Store).UploadPart,
	"tree":  (*Store).UploadTreePart,
}

// observedStore counts the written bytes. It calls the hooks that are set before it changes an
// object.
type observedStore struct {
	objstore.Store
	sent                    atomic.Int64
	beforePut, beforeDelete func(name string)
}

// reopenWithObserver returns a second client of s, and the wrapper that observes its requests.
func reopenWithObserver(s *Store) (*Store, *observedStore) {
	objects := &observedStore{Store: s.objects}
	return &Store{s.location, objects}, objects
}

func (s *observedStore) Put(ctx context.Context, name string, data io.Reader, size int64) error {
	if s.beforePut != nil {
		s.beforePut(name)
	}
	s.sent.Add(size)
	return s.Store.Put(ctx, name, data, size)
}

func (s *observedStore) Delete(ctx context.Context, name string) error {
	if s.beforeDelete != nil {
		s.beforeDelete(name)
	}
	return s.Store.Delete(ctx, name)
}

// treeVersion is a version whose part is a directory tree.
type treeVersion struct {
	version *pb.StoredVersion
	content *chunk.Content
	files   fstest.MapFS
}

func newTreeVersion(t *testing.T, step int64, files fstest.MapFS) treeVersion {
	src := chunk.TreeSource{Name: "out", OwnerUID: -1}
	for name, f := range files {
		src.Files = append(src.Files, chunk.TreeFile{Path: name, Mode: 0o644, Size: int64(len(f.Data)), Data: f.Data})
	}
	node, err := chunk.OpenStore(t.TempDir(), chunk.Limits{})
	mustSucceed(t, err)
	m, err := node.AddTree(t.Context(), src)
	mustSucceed(t, err)
	c, err := node.Open(m.Digest())
	mustSucceed(t, err)
	t.Cleanup(func() { _ = c.Close() })
	d := m.Digest()
	v := &pb.StoredVersion{Queue: trainQuery.Queue, JobName: "train", JobId: "train-1", OriginMs: 1000, Number: step, TimeMs: 1000 + step}
	v.Parts = []*pb.StoredPart{{Name: m.Name(), ManifestSha256: d[:]}}
	return treeVersion{v, c, maps.Clone(files)}
}

// newSmallTreeVersion returns a tree of files that contain their own names.
func newSmallTreeVersion(t *testing.T, step int64, names ...string) treeVersion {
	files := fstest.MapFS{}
	for _, name := range names {
		files[name] = &fstest.MapFile{Data: []byte(name)}
	}
	return newTreeVersion(t, step, files)
}

func (tr treeVersion) uploadTo(t *testing.T, s *Store) error {
	return s.UploadTreePart(t.Context(), tr.version, tr.version.Parts[0], tr.content)
}

// uploadAndCommit uploads and commits the tree, and keeps no other version.
func (tr treeVersion) uploadAndCommit(t *testing.T, s *Store) {
	t.Helper()
	mustSucceed(t, tr.uploadTo(t, s))
	mustSucceed(t, s.Commit(t.Context(), tr.version, 1))
}

func (tr treeVersion) pullFrom(t *testing.T, s *Store) (dir string, err error) {
	dir = filepath.Join(t.TempDir(), "out")
	return dir, pullVersion(t.Context(), s, tr.version, dir)
}

func (tr treeVersion) checkPullReturnsUploadedFiles(t *testing.T, s *Store) {
	t.Helper()
	dir, err := tr.pullFrom(t, s)
	mustSucceed(t, err)
	for name, want := range tr.files {
		if got, err := os.ReadFile(filepath.Join(dir, name)); err != nil || !bytes.Equal(got, want.Data) {
			t.Fatalf("Pull() wrote %d bytes to %s (%v), want the %d uploaded bytes", len(got), name, err, len(want.Data))
		}
	}
}

// backdateFiles makes all files below dir old enough to count as abandoned.
func backdateFiles(t *testing.T, dir string) {
	mustSucceed(t, filepath.WalkDir(dir, func(name string, _ fs.DirEntry, err error) error {
		return errors.Join(err, os.Chtimes(name, time.Time{}, time.Unix(1, 0)))
	}))
}

// checkNoUnusedObjects checks that the run has only the content of its versions, and no claims.
func checkNoUnusedObjects(t *testing.T, s *Store) {
	t.Helper()
	versions, err := s.Find(t.Context(), trainQuery, 10)
	mustSucceed(t, err)
	used := map[string]bool{}
	for _, v := range versions {
		used[versionObject(v)] = true
		used[partDir(v, v.Parts[0])] = true
		shared, err := s.sharedObjectsOf(t.Context(), v, v.Parts)
		mustSucceed(t, err)
		for o := range shared {
			used[sharedObjectsDir(v)+o.Name] = true
		}
	}
	objects, err := s.list(t.Context(), "")
	mustSucceed(t, err)
	for _, o := range objects {
		if !used[o.Name] && !used[path.Dir(o.Name)+"/"] {
			t.Errorf("Commit() left the unused object %s, want none", o.Name)
		}
	}
}

func TestTreeUploadSendsOnlyNewSave(t *testing.T) {
	for name, c := range map[string]struct {
		path  string // format for the numbers of the save and of the file
		sizes []int
	}{
		"small files":             {"checkpoint-%d/shard-%d.json", slices.Repeat([]int{1000}, 40)},
		"interleaved small files": {"rank-%[2]d/step-%[1]d.pt", slices.Repeat([]int{2000}, 20)},
		"mixed files":             {"step-%d-%d", []int{100, smallFileBytes + 1, 0, 30_000}},
	} {
		t.Run(name, func(t *testing.T) {
			if testing.Short() && name != "mixed files" {
				t.Skip("slow test; run make test-all")
			}
			base, _ := newStore(t)
			s, objects := reopenWithObserver(base)
			random := rand.NewChaCha8([32]byte{})
			files := fstest.MapFS{}
			var tr treeVersion
			var saveBytes int64
			for step := 1; step <= 22; step++ {
				saveBytes = 0
				for i, size := range c.sizes {
					data := make([]byte, size)
					_, _ = random.Read(data)
					files[fmt.Sprintf(c.path, step, i)] = &fstest.MapFile{Data: data}
					delete(files, fmt.Sprintf(c.path, step-21, i))
					saveBytes += int64(size)
				}
				files["latest"] = &fstest.MapFile{Data: fmt.Append(nil, step)}
				if step < 20 && step != 7 { // a slow store skips versions
					continue
				}
				tr = newTreeVersion(t, int64(step), files)
				objects.sent.Store(0)
				tr.uploadAndCommit(t, s)
				if sent := objects.sent.Load(); step > 20 && sent > saveBytes*11/10 {
					t.Errorf("UploadTreePart() and Commit() sent %d bytes for step %d, want at most 1.1 times %d", sent, step, saveBytes)
				}
			}
			tr.checkPullReturnsUploadedFiles(t, s)
			checkNoUnusedObjects(t, s)
		})
	}
}

func TestTreeUploadSendsRepeatedAndRenamedBlocksOnce(t *testing.T) {
	base, _ := newStore(t)
	s, objects := reopenWithObserver(base)
	weights := &fstest.MapFile{Data: make([]byte, blockBytes+1000)}
	_, _ = rand.NewChaCha8([32]byte{}).Read(weights.Data)
	newTreeVersion(t, 1, fstest.MapFS{"last": weights}).uploadAndCommit(t, s)
	tr := newTreeVersion(t, 2, fstest.MapFS{"best": weights, "copy": weights})
	tr.uploadAndCommit(t, s)
	tr.checkPullReturnsUploadedFiles(t, s)
	if sent := objects.sent.Load(); sent > blockBytes*11/10 {
		t.Errorf("UploadTreePart() sent %d bytes, want one copy of %d bytes", sent, len(weights.Data))
	}
}

func TestPruningKeepsObjectsOfRunningUpload(t *testing.T) {
	// The upload reuses the file a. Another node drops the last version with that file.
	for _, pruneBefore := range []string{".gz", "/" + manifestObject, ".json"} {
		s, dir := newStore(t)
		newSmallTreeVersion(t, 1, "a").uploadAndCommit(t, s)
		backdateFiles(t, dir)
		uploader, objects := reopenWithObserver(s)
		objects.beforePut = func(name string) {
			if strings.HasSuffix(name, pruneBefore) {
				newSmallTreeVersion(t, 2, "b").uploadAndCommit(t, s)
			}
		}
		running := newSmallTreeVersion(t, 3, "a", "c")
		running.uploadAndCommit(t, uploader)
		running.checkPullReturnsUploadedFiles(t, s)
	}
}

func TestPruningSparesUploadThatStartsBeforeItsClaim(t *testing.T) {
	s, _ := newStore(t)
	weights := &fstest.MapFile{Data: bytes.Repeat([]byte("w"), smallFileBytes)}
	newTreeVersion(t, 1, fstest.MapFS{"weights": weights}).uploadAndCommit(t, s)
	late := newTreeVersion(t, 3, fstest.MapFS{"weights": weights})
	pruner, objects := reopenWithObserver(s)
	objects.beforePut = func(name string) {
		if strings.Contains(name, deleteClaimPrefix) {
			mustSucceed(t, late.uploadTo(t, s))
		}
	}
	newSmallTreeVersion(t, 2, "b").uploadAndCommit(t, pruner)
	mustSucceed(t, s.Commit(t.Context(), late.version, 1))
	late.checkPullReturnsUploadedFiles(t, s)
}

func TestUploadFailsWhileItsObjectsAreBeingDeleted(t *testing.T) {
	s, _ := newStore(t)
	newSmallTreeVersion(t, 1, "a").uploadAndCommit(t, s)
	late := newSmallTreeVersion(t, 3, "a")
	pruner, objects := reopenWithObserver(s)
	var once sync.Once
	var err error
	objects.beforeDelete = func(name string) {
		if strings.HasPrefix(name, sharedObjectsDir(late.version)) {
			once.Do(func() { err = late.uploadTo(t, s) })
		}
	}
	newSmallTreeVersion(t, 2, "b").uploadAndCommit(t, pruner)
	if err == nil {
		t.Error("UploadTreePart() succeeded during the deletion, want an error")
	}
	late.uploadAndCommit(t, s)
	late.checkPullReturnsUploadedFiles(t, s)
}

func TestAbandonedUploadIsPrunedAndCannotBeCommitted(t *testing.T) {
	s, dir := newStore(t)
	abandoned := newSmallTreeVersion(t, 1, "a")
	mustSucceed(t, abandoned.uploadTo(t, s))
	backdateFiles(t, dir)
	newSmallTreeVersion(t, 2, "b").uploadAndCommit(t, s)
	checkNoUnusedObjects(t, s)
	if err := s.Commit(t.Context(), abandoned.version, 1); err == nil {
		t.Error("Commit() accepted a pruned upload, want an error")
	}
}

func TestDamagedSharedObjectIsReportedAndUploadedAgain(t *testing.T) {
	for _, pattern := range []string{"*.gz", "*[^z]"} {
		s, dir := newStore(t)
		first := newSmallTreeVersion(t, 1, "first")
		first.uploadAndCommit(t, s)
		names, err := filepath.Glob(filepath.Join(dir, sharedObjectsDir(first.version), pattern))
		mustSucceed(t, err)
		mustSucceed(t, os.Truncate(names[0], 1))
		if _, err := first.pullFrom(t, s); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
			t.Errorf("Pull() with a damaged %s returned %v, want NOT_FOUND", pattern, err)
		}
		if err := s.Commit(t.Context(), first.version, 1); err == nil {
			t.Errorf("Commit() with a damaged %s succeeded, want an error", pattern)
		}
		second := newSmallTreeVersion(t, 2, "first", "second")
		second.uploadAndCommit(t, s)
		second.checkPullReturnsUploadedFiles(t, s)
	}
}

func TestInvalidIndexIsRejected(t *testing.T) {
	m := newSmallTreeVersion(t, 1, "four").content.Manifest()
	for _, e := range []extent{{1, 0, 4}, {-1, 0, 4}, {0, -1, 4}, {0, 1, 4}, {0, 0, 3}, {0, 0, 5}, {0, 0, -4}, {0, math.MaxInt, 4}} {
		invalid := treeIndex{Objects: []sharedObject{{"name", 4}}, Chunks: []extent{e}}
		index, err := decodeTreeIndex(invalid.encode())
		if err == nil {
			_, err = index.blocks(m)
		}
		if !errors.Is(err, errInvalidIndex) {
			t.Errorf("decoding the extent %+v returned %v, want %v", e, err, errInvalidIndex)
		}
	}
}

// TestReleasedBlockLayoutIsReadableAndPrunable uses a store that the release with state
// version 7 wrote.
func TestReleasedBlockLayoutIsReadableAndPrunable(t *testing.T) {
	s, dir := newStore(t)
	mustSucceed(t, os.CopyFS(dir, os.DirFS("testdata/block_layout")))
	checkReadableStepsEqual(t, s, "2=second 1=first", 0)
	for i, want := range []string{"3=tree 2=second", "4=tree 3=tree"} {
		v, c := newStep(t, "train-1", 1000, int64(i+3), []byte("tree"))
		mustSucceed(t, s.UploadTreePart(t.Context(), v, v.Parts[0], c))
		mustSucceed(t, s.Commit(t.Context(), v, 2))
		checkReadableStepsEqual(t, s, want, 0)
		checkNoUnusedObjects(t, s)
	}
}

func TestBlockLayoutKeepsReleasedBoundariesAndIsNotConverted(t *testing.T) {
	s, _ := newStore(t)
	tr := newTreeVersion(t, 1, fstest.MapFS{"a": {Data: []byte("a")}, "b": {Data: bytes.Repeat([]byte("b"), 16<<20+5)}})
	v := tr.version
	mustSucceed(t, s.UploadPart(t.Context(), v, v.Parts[0], tr.content))
	tr.uploadAndCommit(t, s)
	got, err := s.listSizes(t.Context(), partDir(v, v.Parts[0]))
	mustSucceed(t, err)
	want := map[string]int{"0": 16<<20 + 1, "1": 5, manifestObject: len(tr.content.Manifest().Encode())}
	if !maps.Equal(got, want) {
		t.Errorf("object sizes after the uploads = %v, want %v", got, want)
	}
}

func TestUploadToBucketReportsCorruptLocalChunk(t *testing.T) {
	for layout, upload := range uploadFuncsByLayout {
		s, err := Open(fakes3.NewBucket(t))
		mustSucceed(t, err)
		intact := newSmallTreeVersion(t, 1, "a", "b")
		mustSucceed(t, upload(s, t.Context(), intact.version, intact.version.Parts[0], intact.content))
		mustSucceed(t, s.Commit(t.Context(), intact.version, 1))
		intact.checkPullReturnsUploadedFiles(t, s)

		corrupt := newSmallTreeVersion(t, 2, "c")
		file, err := corrupt.content.OpenChunk(0)
		mustSucceed(t, err)
		mustSucceed(t, errors.Join(file.Close(), os.Chmod(file.Name(), 0o600), os.WriteFile(file.Name(), []byte("x"), 0o600)))
		if err := upload(s, t.Context(), corrupt.version, corrupt.version.Parts[0], corrupt.content); !errors.Is(err, chunk.ErrCorrupt) {
			t.Errorf("the %s upload returned %v, want %v", layout, err, chunk.ErrCorrupt)
		}
	}
}
