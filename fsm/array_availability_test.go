package fsm

import (
	"testing"

	"pgregory.net/rapid"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func newPartVersion(number uint64, index int32, nodeIDs ...string) *pb.ArtifactVersion {
	return &pb.ArtifactVersion{Artifact: "part", Version: number, Array: "cut-1", JobId: state.ChildJobID("cut-1", index), NodeIds: nodeIDs}
}

func nextTxn(st *state.State) *state.Txn { return state.Begin(st, st.Index()+1, st.TimeMS()) }

// Servers have different caches, so a difference from a new scan would make their states diverge.
func TestCachedAvailabilityEqualsNewScan(t *testing.T) {
	initial := newRestoredScenario(t).fsm.State()
	rapid.Check(t, func(t *rapid.T) {
		var cache availabilityCache
		txn := nextTxn(initial)
		savepoint := txn.Savepoint()
		nodeID := rapid.SampledFrom([]string{"n-a", "n-b"})
		actions := rapid.SampledFrom([]string{"put", "find", "commit", "rollback", "node", "delete", "restore"})
		for range 200 {
			number := rapid.Uint64Range(1, 5).Draw(t, "version")
			switch actions.Draw(t, "action") {
			case "put":
				holders := rapid.SliceOfDistinct(nodeID, rapid.ID).Draw(t, "holders")
				txn.PutArtifactVersion(newPartVersion(number, rapid.Int32Range(0, 1).Draw(t, "index"), holders...))
			case "delete":
				txn.DeleteArtifactVersion(newPartVersion(number, 0))
			case "node":
				node := state.CopyNode(txn.Node(nodeID.Draw(t, "node")))
				node.State = rapid.SampledFrom([]pb.NodeState{pb.NodeState_NODE_STATE_READY, pb.NodeState_NODE_STATE_SILENT}).Draw(t, "state")
				if f := txn.PutNode(node); f != nil {
					t.Fatal(f)
				}
			case "commit":
				txn = nextTxn(txn.Commit())
				savepoint = txn.Savepoint()
			case "restore":
				txn = nextTxn(initial)
				savepoint = txn.Savepoint()
			case "rollback":
				txn.Rollback(savepoint)
			case "find":
				newest := newPartVersion(3, 0)
				if got, want := cache.find(txn, newest), new(availabilityCache).find(txn, newest); got != want {
					t.Fatalf("the cached availability is %+v, want %+v", got, want)
				}
			}
		}
	})
}

func TestReadersOfAnArrayShareOneScan(t *testing.T) {
	const count = 10_000
	txn := nextTxn(newRestoredScenario(t).fsm.State())
	for index := range int32(count) {
		txn.PutArtifactVersion(newPartVersion(uint64(index+1), index, "n-b"))
	}
	var cache availabilityCache
	scans := map[*outputScan]bool{}
	for index := range int32(count) { // each reader adds a copy of a part
		txn = nextTxn(txn.Commit())
		txn.PutArtifactVersion(newPartVersion(uint64(index+1), index, "n-a", "n-b"))
		found := cache.find(txn, txn.ArtifactVersion("part", count))
		scans[cache.scans[outputKey{"part", "cut-1", count}]] = true
		if found.unreachable != "" || len(scans) != 1 {
			t.Fatalf("reader %d got %+v after %d scans, want a reachable output and 1 scan", index, found, len(scans))
		}
	}
}
