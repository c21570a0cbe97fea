package datacmd

import (
	"context"
	"slices"
	"testing"

	"google.golang.org/grpc"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
)

// versionPages serves pages of versions by their cursor.
type versionPages struct {
	pb.ClusterServiceClient
	pages map[uint64][]uint64
}

func (p versionPages) ListArtifacts(_ context.Context, req *pb.ListArtifactsRequest, _ ...grpc.CallOption) (*pb.ListArtifactsResponse, error) {
	numbers := p.pages[req.BeforeVersion]
	view := &pb.ArtifactView{}
	for _, number := range numbers {
		view.Versions = append(view.Versions, &pb.ArtifactVersion{Version: number})
	}
	return &pb.ListArtifactsResponse{Artifacts: []*pb.ArtifactView{view}, UnreachableVersions: numbers, More: !slices.Contains(numbers, 1)}, nil
}

func TestPagesOfVersionsAreJoined(t *testing.T) {
	want := []uint64{5, 4, 3, 2, 1}
	pages := map[uint64][]uint64{0: {5, 4}, 4: {3, 2}, 2: {1}}
	s := &clibase.Session{Client: &client.Client{ClusterServiceClient: versionPages{pages: pages}}}
	list, err := ListArtifacts(t.Context(), s, "tokens", "")
	if err != nil {
		t.Fatal(err)
	}
	if len(list.Artifacts[0].Versions) != len(want) || !slices.Equal(list.UnreachableVersions, want) || list.More {
		t.Errorf("ListArtifacts() = %v, want the versions %v", list, want)
	}
}
