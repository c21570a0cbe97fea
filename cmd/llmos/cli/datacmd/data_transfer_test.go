package datacmd

import (
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/clienttransfer"
)

func TestTransferProgressIsFormatted(t *testing.T) {
	for want, p := range map[string]clienttransfer.Progress{
		"━━━━──── 1Gi of 2Gi, 256Mi/s, compressed to 50%, 4s left": {Bytes: 1 << 30, Total: 2 << 30, Moved: 1 << 30, Wire: 1 << 29},
		"0": {},
	} {
		if got := formatTransferProgress(p, 4*time.Second); got != want {
			t.Errorf("formatTransferProgress() = %q, want %q", got, want)
		}
	}
}

func TestArtifactVersionIsFoundByReference(t *testing.T) {
	v := &pb.ArtifactView{Artifact: &pb.Artifact{Tags: []*pb.ArtifactTag{{Name: "v1", Version: 1}}}, Versions: []*pb.ArtifactVersion{
		{Version: 2, ManifestSha256: []byte{2, 9}}, {Version: 1, ManifestSha256: []byte{1, 9}}}}
	for want, ref := range map[uint64]*pb.ArtifactRef{2: {}, 1: {Tag: "v1"}, 0: {Tag: "v2"}} {
		if got := FindArtifactVersion(v, ref).GetVersion(); got != want {
			t.Errorf("findArtifactVersion(%v) returned version %d, want %d", ref, got, want)
		}
	}
	if got := FindArtifactVersion(v, &pb.ArtifactRef{ManifestSha256: []byte{1}}).GetVersion(); got != 1 {
		t.Errorf("findArtifactVersion() by digest returned version %d, want 1", got)
	}
}
