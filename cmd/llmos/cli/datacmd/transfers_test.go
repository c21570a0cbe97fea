package datacmd

import (
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/clitest"
)

// TestTransfersCommandPrintsTable checks the output of llmos transfers when it is not a terminal.
func TestTransfersCommandPrintsTable(t *testing.T) {
	a, out, _ := clitest.NewTestApp()
	showTransfers(a, &pb.ListTransfersResponse{Transfers: []*pb.TransferView{
		{NodeName: "gpu-2", SourceNames: []string{"gpu-1", "gpu-3"}, Transfer: &pb.Transfer{Name: "checkpoint train-1@1200, rank 0", SizeBytes: 8 << 30, DoneBytes: 3 << 30,
			MovedBytes: 2 << 30, WireBytes: 1400 << 20, Rate: 160 << 20, Reason: "bf16 sent as huff at 66 % of its size: 0.17 GB/s expected, held by the link, against 0.11 plain"}},
		{NodeName: "gpu-4", SourceNames: []string{"gpu-2"}, Transfer: &pb.Transfer{Name: "checkpoint train-1@1200, rank 1", SizeBytes: 1 << 30, DoneBytes: 1 << 20,
			MovedBytes: 1 << 20, WireBytes: 1 << 20, Rate: 1 << 20, Background: true}},
		{NodeName: "gpu-5", Transfer: &pb.Transfer{ContentSha256: []byte{0x12, 0x34, 0x56, 0x78, 0x9a, 0xbc, 0xde}}},
	}})
	clitest.CheckGolden(t, "transfers.golden", out.String())
}
