package state

import (
	"fmt"
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestRollbackUndoesWritesAfterSavepoint checks that a rollback restores the records, the indexes
// and the state hash.
func TestRollbackUndoesWritesAfterSavepoint(t *testing.T) {
	s := newSampleState(t)
	x := Begin(s, 2, 2000)
	before := x.Savepoint()
	x.ReleaseAllocation(x.Task("lost-1.e1.r0"))
	x.DeleteJob("done-1")
	x.NextSubmitOrdinal()
	for n := range 3 * maxLinearScanDirty {
		x.AddEvent(&pb.Event{Message: fmt.Sprint(n)})
		x.PutQueue(&pb.Queue{Name: fmt.Sprint("q", n)})
	}
	x.Rollback(before)
	if x.NextSubmitOrdinal() != 0 {
		t.Error("NextSubmitOrdinal() after Rollback() is not 0, want the rolled-back submit not to count")
	}
	next := x.Commit()
	if next.Hash() != s.Hash() {
		t.Errorf("Hash() after Rollback() = %x, want the original hash %x", next.Hash(), s.Hash())
	}
	if err := CheckInvariants(next); err != nil {
		t.Error(err)
	}
	if got, want := len(slices.Collect(next.SnapshotRecords())), len(slices.Collect(s.SnapshotRecords())); got != want {
		t.Errorf("SnapshotRecords() after Rollback() returned %d records, want %d", got, want)
	}
}

// TestStateHashDependsOnlyOnRecords checks that different sequences of writes give the same hash if
// they produce the same records.
func TestStateHashDependsOnlyOnRecords(t *testing.T) {
	token := func(id string) *pb.JoinToken { return &pb.JoinToken{Id: id} }
	x := Begin(New(), 1, 1)
	x.PutToken(token("a"))
	x.PutToken(token("b"))
	one := x.Commit()
	x = Begin(New(), 1, 1)
	x.PutToken(token("c"))
	x.PutToken(token("b"))
	x = Begin(x.Commit(), 2, 1)
	x.PutToken(token("a"))
	x.DeleteToken("c")
	two := x.Commit()
	if one.Hash() != two.Hash() || one.Hash() == New().Hash() {
		t.Errorf("two states with the same records have the hashes %x and %x, want equal hashes that differ from the empty state's",
			one.Hash(), two.Hash())
	}
	x = Begin(two, 3, 1)
	x.DeleteToken("a")
	x.DeleteToken("b")
	if x.Commit().Hash() != New().Hash() {
		t.Error("Hash() after deleting all records differs from the empty state's hash, want equal hashes")
	}
}

func TestMalformedTaskIDsAreRejected(t *testing.T) {
	for _, id := range []string{"a-1.e1.r0", "x.e2-1.e18446744073709551615.r2147483647"} {
		if _, ok := taskIDKey(id); !ok {
			t.Errorf("taskIDKey(%q) rejected a valid task ID, want it accepted", id)
		}
	}
	for _, id := range []string{"", "a-1", "a-1.e1", "a-1.r1", "a-1.e1.r", "a-1.e.r1", "a-1.e+1.r0", "a-1.e01.r0", "a-1.e1.r-1", "a-1.e1.r00",
		"a-1.e1.r2147483648", "a-1.e18446744073709551616.r0", "a-1.e1.r0 "} {
		if _, ok := taskIDKey(id); ok {
			t.Errorf("taskIDKey(%q) accepted a malformed task ID, want it rejected", id)
		}
	}
}

func TestOnlyWellFormedIDsAreValid(t *testing.T) {
	for id, want := range map[string]bool{"a": true, "n-0123456789ab": true, "": false, "a b": false, "a\x00": false, "é": false, "\x7f": false,
		fmt.Sprintf("%0*d", MaxIDBytes, 1): true, fmt.Sprintf("%0*d", MaxIDBytes+1, 1): false} {
		if IsValidID(id) != want {
			t.Errorf("IsValidID(%q) = %t, want %t", id, !want, want)
		}
	}
}

func TestStateLookupsAndIteratorsReturnStoredRecords(t *testing.T) {
	s := newSampleState(t)
	if s.FindJob("run") != s.Job("run-1") || s.FindJob("run-1") == nil || s.FindJob("nobody") != nil || s.Task("nobody") != nil || s.Allocation("x") != nil {
		t.Error("FindJob(), Task() or Allocation() returned a wrong record, want job run-1 by name and by ID, and nil for unknown IDs")
	}
	var unfinished []string
	for j := range s.UnfinishedJobs() {
		unfinished = append(unfinished, j.Id)
	}
	if !slices.Equal(unfinished, []string{"wait-1", "run-1", "lost-1"}) || s.JobCount() != 4 {
		t.Errorf("the unfinished jobs are %v of %d jobs, want [wait-1 run-1 lost-1] of 4", unfinished, s.JobCount())
	}
	for range s.Jobs() { // the iterator must support an early break
		break
	}
	for range s.SnapshotRecords() {
		break
	}
	var held []string
	for k := range s.NodeTasks("n-a") {
		held = append(held, k.Id)
	}
	if !slices.Equal(held, []string{"lost-1.e1.r0", "run-1.e1.r0", "run-1.e1.r1"}) {
		t.Errorf("the tasks on the node are %v, want [lost-1.e1.r0 run-1.e1.r0 run-1.e1.r1]", held)
	}
	if len(slices.Collect(s.Accounts())) != 1 || len(slices.Collect(s.Tokens())) != 1 || s.Token("t1") == nil || s.RequestRecord("r-run") == nil ||
		s.NodeByName("a") != s.Node("n-a") || s.NodeByName("b") != nil || s.Queue("default") == nil || len(slices.Collect(s.Queues())) != 1 {
		t.Error("a lookup of accounts, tokens, request records, nodes or queues returned a wrong result, want exactly the stored records")
	}
	if len(s.NodeEvents("n-a")) != 1 || len(s.JobEvents("run-1")) != 1 || len(s.ClusterEvents()) != 0 {
		t.Errorf("NodeEvents(), JobEvents() and ClusterEvents() returned %d, %d and %d events, want 1, 1 and 0",
			len(s.NodeEvents("n-a")), len(s.JobEvents("run-1")), len(s.ClusterEvents()))
	}
}
