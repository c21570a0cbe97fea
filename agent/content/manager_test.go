package content

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/checkpoint"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/swarm"
)

// aVault returns a Manager that represents another node and stores one checkpoint under key.
func aVault(t *testing.T, key checkpoint.Key, content string) (*Manager, *pb.Checkpoint) {
	t.Helper()
	v, err := NewManager(ManagerOptions{Dir: t.TempDir(), Report: func(*pb.CheckpointReport) {}, Log: quiet})
	if err != nil {
		t.Fatal(err)
	}
	v.Store.Reserve = 0
	return v, saveIn(t, v, key, content)
}

func saveIn(t *testing.T, v *Manager, key checkpoint.Key, content string) *pb.Checkpoint {
	t.Helper()
	return refToProto(takeInto(t, v.Store, key, content))
}

func takeInto(t *testing.T, store *checkpoint.Store, key checkpoint.Key, content string) checkpoint.Ref {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "s.pt"), []byte(content), 0o644); err != nil {
		t.Fatal(err)
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	ref, err := store.AddCheckpoint(context.Background(), checkpoint.Source{Root: root, Path: "s.pt", Owner: -1}, key, 1)
	if err != nil {
		t.Fatal(err)
	}
	return ref
}

func sources(ids ...string) (out []*pb.CheckpointSource) {
	for _, id := range ids {
		out = append(out, &pb.CheckpointSource{NodeId: id})
	}
	return out
}

var oneKey = checkpoint.Key{Job: "j-1", Epoch: 1, Step: 5}

// TestNodeStoresExactlyTheReplicasThatServersRequest checks that the Manager fetches and reports the
// replicas that the servers request, deletes acknowledged content that is no longer listed, and
// keeps unacknowledged content.
func TestNodeStoresExactlyTheReplicasThatServersRequest(t *testing.T) {
	r := newRig(t)
	v := r.vault
	other, far := aVault(t, checkpoint.Key{Job: "far-1", Epoch: 2, Step: 9}, "far")
	r.others["n-other"] = other
	mine := saveIn(t, v, oneKey, "mine")
	v.reportStored(checkpoint.Ref{Key: oneKey, Name: "s.pt", Digest: checkpoint.Digest(mine.ManifestSha256)})
	v.SetWantedHoldings(&pb.Holdings{Holdings: []*pb.Holding{{Checkpoint: far, Sources: sources("n-gone", "n-other")}}})
	if next := v.fetchMissingHoldings(context.Background()); !next.IsZero() {
		t.Fatalf("it is to be tried again at %s", next)
	}
	if got := r.said(); len(got) != 2 || got[0].Checkpoint.JobId != "j-1" || got[1].Checkpoint.JobId != "far-1" {
		t.Fatalf("reported: %v", got)
	}
	if len(v.Store.Refs()) != 2 {
		t.Fatalf("held: %v", v.Store.Refs())
	}
	held := &pb.Holding{Checkpoint: far, Held: true}
	release := v.pinDigest(checkpoint.Digest(mine.ManifestSha256))
	v.SetWantedHoldings(&pb.Holdings{Holdings: []*pb.Holding{held}})
	if len(v.Store.Refs()) != 2 {
		t.Errorf("what is being staged went: %v", v.Store.Refs())
	}
	release()
	v.SetWantedHoldings(&pb.Holdings{Holdings: []*pb.Holding{held}})
	if refs := v.Store.Refs(); len(refs) != 1 || refs[0].Job != "far-1" {
		t.Errorf("held: %v", refs)
	}
	// If the servers list content that this node lacks, the node reports the loss and tries to
	// fetch the content.
	v.Store.DropRef(checkpoint.Key{Job: "far-1", Epoch: 2, Step: 9})
	v.fetchMissingHoldings(context.Background())
	if got := r.said(); len(got) != 1 || !got[0].Lost {
		t.Errorf("reported: %v", got)
	}
	v.SetWantedHoldings(&pb.Holdings{Holdings: []*pb.Holding{{Checkpoint: far, Sources: sources("n-gone")}}})
	if next := v.fetchMissingHoldings(context.Background()); next.IsZero() || v.fetchMissingHoldings(context.Background()) != next {
		t.Errorf("tried again at %s", next)
	}
}

// TestReplicaIsNotFetchedOnceServersStopRequestingIt changes the holdings list during a fetch. The Manager
// must neither fetch the removed replicas nor keep retry state for them.
func TestReplicaIsNotFetchedOnceServersStopRequestingIt(t *testing.T) {
	v := newRig(t).vault
	_, older := aVault(t, oneKey, "older")
	_, newer := aVault(t, checkpoint.Key{Job: "j-1", Epoch: 1, Step: 6}, "newer")
	newer.SavedMs = older.SavedMs + 1
	both := []*pb.Holding{{Checkpoint: newer, Sources: sources("n-gone")}, {Checkpoint: older, Sources: sources("n-gone")}}
	fetches := 0
	v.fetchContent = func(context.Context, FetchRequest) error {
		fetches++
		v.SetWantedHoldings(&pb.Holdings{Holdings: both[:1]})
		return errNoSource
	}
	v.SetWantedHoldings(&pb.Holdings{Holdings: both})
	if v.fetchMissingHoldings(t.Context()); fetches != 1 || len(v.retry) != 1 {
		t.Errorf("%d fetches, of which %d are to be tried again", fetches, len(v.retry))
	}
	if v.SetWantedHoldings(&pb.Holdings{}); len(v.retry) != 0 {
		t.Errorf("it remembers %v", v.retry)
	}
}

// TestCleanupWithStaleReplicaListKeepsNewInMemoryCheckpoint covers the periodic cleanup of the memory tier. The
// cleanup can run after the servers acknowledge a save but before a holdings list includes that
// save.
func TestCleanupWithStaleReplicaListKeepsNewInMemoryCheckpoint(t *testing.T) {
	r := newRig(t)
	v := r.vault
	v.SetWantedHoldings(&pb.Holdings{})
	store, release, err := v.memory.AcquireStore(oneKey.Job)
	if err != nil {
		t.Skip("nothing can be kept in memory here: ", err)
	}
	store.Reserve = 0
	v.reportStored(takeInto(t, store, oneKey, "mine"))
	release()
	r.said()
	if v.collectMemoryGarbage(t.Context()); len(v.memory.Refs()) != 1 {
		t.Error("it went by a list that could not know of it")
	}
	v.SetWantedHoldings(&pb.Holdings{})
	if v.collectMemoryGarbage(t.Context()); len(v.memory.Refs()) != 0 {
		t.Error("it stays, though it is not wanted")
	}
	v.memory.CollectGarbage()
}

func TestFetchErrorsAreClassifiedAsPermanentOrTransient(t *testing.T) {
	gone := fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "gone")
	away := fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "away")
	for _, c := range []struct {
		err  error
		want bool
	}{
		{errors.Join(gone, checkpoint.ErrCorrupt), true}, {errors.Join(gone, away), false}, {errNoSource, true}, {away, false},
		{errors.Join(nil, errors.Join(gone)), true}, {errors.Join(checkpoint.ErrCorrupt, errNoSource), true}, {context.DeadlineExceeded, false},
		{fmt.Errorf("fetch it: %w", errors.Join(swarm.ErrAllSourcesRejected, away)), true}, {fmt.Errorf("fetch it: %w", errors.Join(swarm.ErrStalled, checkpoint.ErrCorrupt)), false},
	} {
		if got := isPermanentFetchError(c.err); got != c.want {
			t.Errorf("%v is hopeless: %v", c.err, got)
		}
	}
}
