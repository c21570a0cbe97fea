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

// newPeerWithCheckpoint returns a Manager that represents another node and stores one checkpoint
// under key.
func newPeerWithCheckpoint(t *testing.T, key checkpoint.Key, content string) (*Manager, *pb.Checkpoint) {
	t.Helper()
	v, err := NewManager(ManagerOptions{Dir: t.TempDir(), Report: func(*pb.CheckpointReport) {}, Log: discardLogger})
	if err != nil {
		t.Fatal(err)
	}
	v.Store.Reserve = 0
	return v, addCheckpointToManager(t, v, key, content)
}

func addCheckpointToManager(t *testing.T, v *Manager, key checkpoint.Key, content string) *pb.Checkpoint {
	t.Helper()
	return refToProto(addCheckpointToStore(t, v.Store, key, content))
}

func addCheckpointToStore(t *testing.T, store *checkpoint.Store, key checkpoint.Key, content string) checkpoint.Ref {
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

func checkpointSources(ids ...string) (out []*pb.CheckpointSource) {
	for _, id := range ids {
		out = append(out, &pb.CheckpointSource{NodeId: id})
	}
	return out
}

var testCheckpointKey = checkpoint.Key{Job: "j-1", Epoch: 1, Step: 5}

// TestNodeStoresExactlyTheReplicasThatServersRequest checks that the Manager fetches and reports the
// replicas that the servers request, deletes acknowledged content that is no longer listed, and
// keeps unacknowledged content.
func TestNodeStoresExactlyTheReplicasThatServersRequest(t *testing.T) {
	r := newManagerHarness(t)
	v := r.manager
	other, far := newPeerWithCheckpoint(t, checkpoint.Key{Job: "far-1", Epoch: 2, Step: 9}, "far")
	r.others["n-other"] = other
	mine := addCheckpointToManager(t, v, testCheckpointKey, "mine")
	v.ReportStored(checkpoint.Ref{Key: testCheckpointKey, Name: "s.pt", Digest: checkpoint.Digest(mine.ManifestSha256)})
	v.SetWantedHoldings(&pb.Holdings{Holdings: []*pb.Holding{{Checkpoint: far, Sources: checkpointSources("n-gone", "n-other")}}})
	if next := v.fetchMissingHoldings(context.Background()); !next.IsZero() {
		t.Fatalf("fetchMissingHoldings() scheduled a retry at %s, want none", next)
	}
	if got := r.takeReports(); len(got) != 2 || got[0].Checkpoint.JobId != "j-1" || got[1].Checkpoint.JobId != "far-1" {
		t.Fatalf("the node reported %v, want the checkpoints of j-1 and far-1", got)
	}
	if len(v.Store.Refs()) != 2 {
		t.Fatalf("the store has the references %v, want 2", v.Store.Refs())
	}
	held := &pb.Holding{Checkpoint: far, Held: true}
	release := v.pinDigest(checkpoint.Digest(mine.ManifestSha256))
	v.SetWantedHoldings(&pb.Holdings{Holdings: []*pb.Holding{held}})
	if len(v.Store.Refs()) != 2 {
		t.Errorf("the store has the references %v, want 2 because one is being staged", v.Store.Refs())
	}
	release()
	v.SetWantedHoldings(&pb.Holdings{Holdings: []*pb.Holding{held}})
	if refs := v.Store.Refs(); len(refs) != 1 || refs[0].Job != "far-1" {
		t.Errorf("the store has the references %v, want only the one of job far-1", refs)
	}
	// If the servers list content that this node lacks, the node reports the loss and tries to
	// fetch the content.
	v.Store.DropRef(checkpoint.Key{Job: "far-1", Epoch: 2, Step: 9})
	v.fetchMissingHoldings(context.Background())
	if got := r.takeReports(); len(got) != 1 || !got[0].Lost {
		t.Errorf("the node reported %v, want 1 lost checkpoint", got)
	}
	v.SetWantedHoldings(&pb.Holdings{Holdings: []*pb.Holding{{Checkpoint: far, Sources: checkpointSources("n-gone")}}})
	if next := v.fetchMissingHoldings(context.Background()); next.IsZero() || v.fetchMissingHoldings(context.Background()) != next {
		t.Errorf("fetchMissingHoldings() after a failed fetch returned the retry time %s, want a nonzero time that stays the same", next)
	}
}

// TestReplicaIsNotFetchedOnceServersStopRequestingIt changes the holdings list during a fetch. The Manager
// must neither fetch the removed replicas nor keep retry state for them.
func TestReplicaIsNotFetchedOnceServersStopRequestingIt(t *testing.T) {
	v := newManagerHarness(t).manager
	_, older := newPeerWithCheckpoint(t, testCheckpointKey, "older")
	_, newer := newPeerWithCheckpoint(t, checkpoint.Key{Job: "j-1", Epoch: 1, Step: 6}, "newer")
	newer.SavedMs = older.SavedMs + 1
	both := []*pb.Holding{{Checkpoint: newer, Sources: checkpointSources("n-gone")}, {Checkpoint: older, Sources: checkpointSources("n-gone")}}
	fetches := 0
	v.fetchContent = func(context.Context, FetchRequest) error {
		fetches++
		v.SetWantedHoldings(&pb.Holdings{Holdings: both[:1]})
		return ErrNoSource
	}
	v.SetWantedHoldings(&pb.Holdings{Holdings: both})
	if v.fetchMissingHoldings(t.Context()); fetches != 1 || len(v.retry) != 1 {
		t.Errorf("fetchMissingHoldings() made %d fetches and scheduled %d retries, want 1 and 1", fetches, len(v.retry))
	}
	if v.SetWantedHoldings(&pb.Holdings{}); len(v.retry) != 0 {
		t.Errorf("the retries %v remain after the servers withdrew the request, want none", v.retry)
	}
}

// TestCleanupWithStaleReplicaListKeepsNewInMemoryCheckpoint covers the periodic cleanup of the memory tier. The
// cleanup can run after the servers acknowledge a save but before a holdings list includes that
// save.
func TestCleanupWithStaleReplicaListKeepsNewInMemoryCheckpoint(t *testing.T) {
	r := newManagerHarness(t)
	v := r.manager
	v.SetWantedHoldings(&pb.Holdings{})
	store, release, err := v.memory.AcquireStore(testCheckpointKey.Job)
	if err != nil {
		t.Skip("nothing can be kept in memory here: ", err)
	}
	store.Reserve = 0
	v.ReportStored(addCheckpointToStore(t, store, testCheckpointKey, "mine"))
	release()
	r.takeReports()
	if v.collectMemoryGarbage(t.Context()); len(v.memory.Refs()) != 1 {
		t.Error("collectMemoryGarbage() deleted a checkpoint that is newer than the holdings list, want it kept")
	}
	v.SetWantedHoldings(&pb.Holdings{})
	if v.collectMemoryGarbage(t.Context()); len(v.memory.Refs()) != 0 {
		t.Error("collectMemoryGarbage() kept a checkpoint that the holdings list omits, want it deleted")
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
		{errors.Join(gone, checkpoint.ErrCorrupt), true}, {errors.Join(gone, away), false}, {ErrNoSource, true}, {away, false},
		{errors.Join(nil, errors.Join(gone)), true}, {errors.Join(checkpoint.ErrCorrupt, ErrNoSource), true}, {context.DeadlineExceeded, false},
		{fmt.Errorf("fetch it: %w", errors.Join(swarm.ErrAllSourcesRejected, away)), true}, {fmt.Errorf("fetch it: %w", errors.Join(swarm.ErrStalled, checkpoint.ErrCorrupt)), false},
	} {
		if got := isPermanentFetchError(c.err); got != c.want {
			t.Errorf("isPermanentFetchError(%v) = %v, want %v", c.err, got, c.want)
		}
	}
}
