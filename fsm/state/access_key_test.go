package state

import (
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestAccessKeysOfAttemptFollowsWritesAndRestores(t *testing.T) {
	txn := Begin(New(), 1, 1)
	put := func(id, job string, epoch uint64) {
		txn.PutAccessKey(&pb.AccessKey{Id: id, Personal: &pb.PersonalKey{JobId: job, Epoch: epoch}})
	}
	txn.PutAccessKey(&pb.AccessKey{Id: "operator"})
	put("login", "", 0)
	put("kept", "a-1", 1)
	put("deleted", "a-1", 1)
	put("replaced", "a-1", 1)
	put("replaced", "a-1", 2)
	put("other", "a-10", 1)
	txn.DeleteAccessKey("deleted")
	committed := txn.Commit()

	restorer := NewRestorer()
	for record := range committed.SnapshotRecords() {
		if err := restorer.Add(record); err != nil {
			t.Fatal(err)
		}
	}
	for name, st := range map[string]*State{"committed": committed, "restored": restorer.Finish(1, 1)} {
		got := Begin(st, 2, 2).AccessKeysOfAttempt("a-1", 1)
		if want := []string{"kept"}; !slices.Equal(got, want) {
			t.Errorf("%s state: AccessKeysOfAttempt(a-1, 1) = %q, want %q", name, got, want)
		}
	}
}
