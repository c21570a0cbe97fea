package content

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestContentIsKeptUntilServersAcknowledgeIt(t *testing.T) {
	v, c := aVault(t, oneKey, "mine")
	v.reportStored(v.Store.Refs()[0])
	if v.SetWantedHoldings(&pb.Holdings{}); len(v.Store.Refs()) != 1 {
		t.Fatal("a holdings list removed content before the acknowledgment")
	}
	v.MarkAcked([]*pb.CheckpointReport{{Checkpoint: c}})
	if v.SetWantedHoldings(&pb.Holdings{}); len(v.Store.Refs()) != 0 {
		t.Error("a holdings list did not remove unlisted content after the acknowledgment")
	}
}
