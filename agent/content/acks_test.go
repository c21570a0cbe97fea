package content

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestContentIsKeptUntilServersAcknowledgeIt(t *testing.T) {
	v, c := newPeerWithCheckpoint(t, testCheckpointKey, "mine")
	v.ReportStored(v.Store.Refs()[0])
	if v.SetWantedHoldings(&pb.Holdings{}); len(v.Store.Refs()) != 1 {
		t.Fatal("SetWantedHoldings() removed content before the servers acknowledged it, want it kept")
	}
	v.MarkAcked([]*pb.CheckpointReport{{Checkpoint: c}})
	if v.SetWantedHoldings(&pb.Holdings{}); len(v.Store.Refs()) != 0 {
		t.Error("SetWantedHoldings() kept unlisted content after the acknowledgment, want it removed")
	}
}
