package datacmd

import (
	"context"
	"errors"
	"reflect"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/clienttransfer"
)

// TestDiskUsageCountsSharedFilesOnce checks that a file shared by several versions or artifacts is counted once
// per disk.
func TestDiskUsageCountsSharedFilesOnce(t *testing.T) {
	file := func(sum byte, size int64) clienttransfer.FileFingerprint {
		return clienttransfer.FileFingerprint{Sum: [16]byte{sum}, Size: size}
	}
	content := map[string][]clienttransfer.FileFingerprint{"a": {file(1, 100), file(2, 10)}, "b": {file(1, 100), file(3, 20)}, "c": {file(3, 20), file(4, 3)}}
	version := func(digest string, size int64, nodes ...string) *pb.ArtifactVersion {
		return &pb.ArtifactVersion{ManifestSha256: []byte(digest), SizeBytes: size, NodeIds: nodes}
	}
	list := []*pb.ArtifactView{
		{Artifact: &pb.Artifact{Name: "llama"}, Versions: []*pb.ArtifactVersion{version("b", 120, "n1", "n2"), version("a", 110, "n1")}},
		{Artifact: &pb.Artifact{Name: "tuned"}, Versions: []*pb.ArtifactVersion{version("c", 23, "n1"), version("c", 23, "n1")}},
		{Artifact: &pb.Artifact{Name: "away"}, Versions: []*pb.ArtifactVersion{version("d", 7, "n3")}},
	}
	got := computeDiskUsage(t.Context(), list, func(_ context.Context, v *pb.ArtifactVersion) ([]clienttransfer.FileFingerprint, error) {
		files, is := content[string(v.ManifestSha256)]
		if !is {
			return nil, errors.New("the node does not answer")
		}
		return files, nil
	})
	want := &diskUsage{Total: 140, Unknown: 1, Nodes: map[string]int64{"n1": 133, "n2": 120, "n3": 7}, Artifacts: []artifactUsage{
		{"llama", "", 2, 110, 20, 250}, {"tuned", "", 2, 3, 20, 23}, {"away", "", 1, 7, 0, 7}}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("the disk usage summary is\n%+v, want\n%+v", got, want)
	}
}
