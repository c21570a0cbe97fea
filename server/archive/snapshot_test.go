package archive

import (
	"bytes"
	"fmt"
	"io"
	"testing"

	"github.com/hashicorp/raft"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func addFinishedJob(t *testing.T, a *Archive, index uint64, name string) {
	t.Helper()
	if err := a.AddFinishedJobs(index, []state.ArchivedJob{{Job: &pb.Job{Id: name + "-1", SubmitIndex: index, Spec: &pb.JobSpec{Name: name}}}}); err != nil {
		t.Fatal(err)
	}
}

// TestRaftSnapshotTransferIncludesJobArchive sends a Raft snapshot in chunks of several sizes. A
// canceled or truncated transfer must not change the receiver's archive.
func TestRaftSnapshotTransferIncludesJobArchive(t *testing.T) {
	const text = "llmos\x00s\nthe state"
	for _, filled := range []bool{false, true} {
		for _, piece := range []int{1, 7, 1000} {
			for _, sent := range []string{"whole", "cut off", "given up"} {
				from, to, dir := openTestArchive(t, DefaultRetention), openTestArchive(t, DefaultRetention), t.TempDir()
				if filled {
					addFinishedJob(t, from, 5, "mine")
					addFinishedJob(t, from, 9, "later")
				}
				addFinishedJob(t, to, 1, "old")
				r, size, cleanup, err := PrependToSnapshot(from, dir, 7, bytes.NewReader([]byte(text)), int64(len(text)))
				if err != nil {
					t.Fatal(err)
				}
				all, err := io.ReadAll(r)
				if err != nil || int64(len(all)) != size {
					t.Fatalf("PrependToSnapshot() produced %d bytes with error %v, want the reported size %d", len(all), err, size)
				}
				if err := cleanup(); err != nil {
					t.Fatal(err)
				}
				inner := raft.NewInmemSnapshotStore()
				sink, err := (&SnapshotStore{inner, to}).Create(1, 7, 1, raft.Configuration{}, 0, nil)
				if err != nil {
					t.Fatal(err)
				}
				if sent == "cut off" && filled {
					all = all[:20]
				}
				for len(all) > 0 && err == nil {
					n := min(piece, len(all))
					_, err = sink.Write(all[:n])
					all = all[n:]
				}
				if sent == "given up" {
					err = sink.Cancel()
				} else if err == nil {
					err = sink.Close()
				}
				name := fmt.Sprintf("filled %v, in pieces of %d, %s", filled, piece, sent)
				if cut := sent == "cut off" && filled; (err != nil) != cut {
					t.Errorf("%s: writing the snapshot returned %v, want failure = %v", name, err, cut)
				}
				old, _ := to.FindJob("old")
				mine, _ := to.FindJob("mine")
				later, _ := to.FindJob("later")
				if imported := filled && sent == "whole"; (mine != nil) != imported || old == nil || later != nil {
					t.Errorf("%s: FindJob() returned old = %v, mine = %v, later = %v, want old found, mine found = %v and later missing", name, old, mine, later, imported)
				}
				if sent != "whole" {
					continue
				}
				_, stored, err := inner.Open(sink.ID())
				if err != nil {
					t.Fatal(err)
				}
				if got, err := io.ReadAll(stored); string(got) != text || err != nil {
					t.Errorf("%s: stored snapshot = %q, %v, want %q", name, got, err, text)
				}
			}
		}
	}
}
