package extstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
	"llmos/transport/dirtree"
	"llmos/transport/objstore"
)

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newStore returns an empty store and its directory.
func newStore(t *testing.T) (_ *Store, storeDir string) {
	dir := t.TempDir()
	s, err := Open(dir)
	mustSucceed(t, err)
	return s, dir
}

// newStep returns a checkpoint directory with the given weights, as a version and as open content.
func newStep(t *testing.T, jobID string, originMS, step int64, weights []byte) (*pb.StoredVersion, *chunk.Content) {
	dir := t.TempDir()
	mustSucceed(t, os.Mkdir(filepath.Join(dir, "step"), 0o755))
	mustSucceed(t, os.WriteFile(filepath.Join(dir, "step", "weights ü.pt"), weights, 0o644))
	mustSucceed(t, os.WriteFile(filepath.Join(dir, "step", "empty"), nil, 0o644))
	node, err := chunk.OpenStore(t.TempDir(), chunk.Limits{})
	mustSucceed(t, err)
	m, err := dirtree.SavePath(t.Context(), node, filepath.Join(dir, "step"), dirtree.SaveOptions{})
	mustSucceed(t, err)
	c, err := node.Open(m.Digest())
	mustSucceed(t, err)
	t.Cleanup(func() { _ = c.Close() })
	d := m.Digest()
	return &pb.StoredVersion{Queue: "vision/detection", JobName: "train", JobId: jobID, OriginMs: originMS, Number: step, TimeMs: originMS + step,
		Parts: []*pb.StoredPart{{Name: m.Name(), ManifestSha256: d[:]}}}, c
}

func storeStep(t *testing.T, s *Store, jobID string, originMS, step int64, weights string) {
	t.Helper()
	v, c := newStep(t, jobID, originMS, step, []byte(weights))
	mustSucceed(t, s.UploadPart(t.Context(), v, v.Parts[0], c))
	mustSucceed(t, s.Commit(t.Context(), v, 2))
}

// pullVersion pulls the first part of a version to dest.
func pullVersion(ctx context.Context, s *Store, v *pb.StoredVersion, dest string) error {
	remote, err := clienttransfer.OpenRemote(ctx, v.Parts[0].ManifestSha256, clienttransfer.Source{Read: s.PartReader(v, v.Parts[0])})
	if err != nil {
		return err
	}
	tree, err := dirtree.Read(remote)
	if err != nil {
		return err
	}
	return clienttransfer.Pull(ctx, tree, dest, clienttransfer.PullOptions{})
}

func pullWeights(t *testing.T, s *Store, v *pb.StoredVersion) ([]byte, error) {
	dest := t.TempDir()
	if err := pullVersion(t.Context(), s, v, filepath.Join(dest, "step")); err != nil {
		return nil, err
	}
	return os.ReadFile(filepath.Join(dest, "step", "weights ü.pt"))
}

// fullStore fails to write objects whose names end in a suffix, and counts the other writes.
type fullStore struct {
	objstore.Store
	failSuffix string
	puts       atomic.Int32
}

var errFull = errors.New("the store is full")

func (s *fullStore) Put(ctx context.Context, name string, data io.Reader, size int64) error {
	if strings.HasSuffix(name, s.failSuffix) {
		return errFull
	}
	s.puts.Add(1)
	return s.Store.Put(context.WithoutCancel(ctx), name, data, size)
}

func TestInterruptedUploadResumesAndIsInvisibleUntilCommitted(t *testing.T) {
	s, _ := newStore(t)
	weights := make([]byte, 2*blockBytes+1000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(weights)
	v, c := newStep(t, "train-1", 1000, 7, weights)
	objects := &fullStore{Store: s.objects, failSuffix: "/2"}
	s.objects = objects
	if err := s.UploadPart(t.Context(), v, v.Parts[0], c); !errors.Is(err, errFull) {
		t.Fatalf("UploadPart() to a full store returned %v, want errFull", err)
	}
	if err := s.Commit(t.Context(), v, 1); err == nil {
		t.Error("Commit() of an incomplete version succeeded, want an error")
	}
	query := Query{Queue: v.Queue, Job: "train"}
	if _, err := s.Find(t.Context(), query, 1); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		t.Errorf("Find() before the commit returned %v, want a NOT_FOUND error", err)
	}
	objects.failSuffix = "none"
	mustSucceed(t, s.UploadPart(t.Context(), v, v.Parts[0], c))
	if n := objects.puts.Load(); n != 4 {
		t.Errorf("the two uploads wrote %d objects, want 3 blocks and the manifest", n)
	}
	mustSucceed(t, s.Commit(t.Context(), v, 1))
	found, err := s.Find(t.Context(), query, 1)
	mustSucceed(t, err)
	if got, err := pullWeights(t, s, found[0]); err != nil || !bytes.Equal(got, weights) {
		t.Errorf("Pull() returned error %v or different data, want the uploaded weights", err)
	}
}

// TestJobDeletesOnlyItsOwnOldSteps uses two jobs that have the same ID in different clusters.
func TestJobDeletesOnlyItsOwnOldSteps(t *testing.T) {
	s, dir := newStore(t)
	storeStep(t, s, "train-1", 1000, 9, "first cluster")
	abandoned, c := newStep(t, "train-1", 2000, 1, []byte("abandoned"))
	mustSucceed(t, s.UploadPart(t.Context(), abandoned, abandoned.Parts[0], c))
	for _, name := range []string{"0", manifestObject} {
		mustSucceed(t, os.Chtimes(filepath.Join(dir, partDir(abandoned, abandoned.Parts[0]), name), time.Time{}, time.Unix(1, 0)))
	}
	inProgress, c := newStep(t, "train-1", 2000, 8, []byte("in progress"))
	mustSucceed(t, s.UploadPart(t.Context(), inProgress, inProgress.Parts[0], c))
	for step, weights := range []string{"old", "same", "same", "new"} {
		storeStep(t, s, "train-1", 2000, int64(step+2), weights)
	}
	storeStep(t, s, "train-2", 1500, 3, "another job")
	for query, want := range map[Query]string{
		{Job: "train"}:            "5=new 4=same 3=another job 9=first cluster ",
		{Job: "train-2"}:          "3=another job ",
		{Job: "train", Number: 9}: "9=first cluster ",
	} {
		query.Queue = "vision/detection"
		found, err := s.Find(t.Context(), query, 10)
		mustSucceed(t, err)
		got := ""
		for _, v := range found {
			weights, err := pullWeights(t, s, v)
			mustSucceed(t, err)
			got += fmt.Sprintf("%d=%s ", v.Number, weights)
		}
		if got != want {
			t.Errorf("Find(%+v) returned the steps %q, want %q", query, got, want)
		}
	}
	if left, err := s.list(t.Context(), runDir(abandoned)); err != nil || len(left) != 6 {
		t.Errorf("list() of the run's directory = %v, %v, want two objects each for steps 4, 5 and 8", left, err)
	}
	if _, err := s.Find(t.Context(), Query{Queue: "vision", Job: "train"}, 1); err == nil {
		t.Error("Find() in the parent queue found its child's checkpoints, want an error")
	}
}

func TestDamagedStoreGivesErrorInsteadOfWrongData(t *testing.T) {
	for name, damage := range map[string]func(block, manifest, record string) error{
		"changed block":    func(block, _, _ string) error { return os.WriteFile(block, []byte("WEIGHTS"), 0o600) },
		"truncated block":  func(block, _, _ string) error { return os.Truncate(block, 3) },
		"missing block":    func(block, _, _ string) error { return os.Remove(block) },
		"changed manifest": func(_, manifest, _ string) error { return os.Truncate(manifest, 5) },
		"another queue's content": func(_, _, record string) error {
			text, _ := os.ReadFile(record)
			return os.WriteFile(record, bytes.ReplaceAll(text, []byte("vision/detection"), []byte("language")), 0o600)
		},
	} {
		s, dir := newStore(t)
		v, c := newStep(t, "train-1", 1000, 1, []byte("weights"))
		mustSucceed(t, s.UploadPart(t.Context(), v, v.Parts[0], c))
		mustSucceed(t, s.Commit(t.Context(), v, 0))
		content := filepath.Join(dir, partDir(v, v.Parts[0]))
		mustSucceed(t, damage(filepath.Join(content, "0"), filepath.Join(content, manifestObject), filepath.Join(dir, versionObject(v))))
		found, err := s.Find(t.Context(), Query{Queue: v.Queue, Job: "train"}, 1)
		if err == nil {
			_, err = pullWeights(t, s, found[0])
		}
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND || !strings.Contains(err.Error(), "in the store is missing or corrupt") {
			t.Errorf("%s: finding and pulling the version returned %v, want a NOT_FOUND error about a missing or corrupt object", name, err)
		}
	}
}

func TestMissingDirectoryIsNotCreated(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "unmounted")
	if _, err := Open(dir); err == nil {
		t.Error("Open() of a missing directory succeeded, want an error")
	}
	if _, err := os.Stat(dir); err == nil {
		t.Error("Open() created the missing directory, want it not created")
	}
}
