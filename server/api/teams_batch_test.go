package api

import (
	"errors"
	"io"
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// readManifestBatch returns the batch positions of the manifests that the user receives.
func (t *teamCluster) readManifestBatch(user string, artifacts ...string) (positions []int32, err error) {
	req := &pb.ReadContentRequest{Manifest: true}
	for _, name := range artifacts {
		req.Batch = append(req.Batch, &pb.BatchedRead{Artifact: &pb.ArtifactRef{Name: name}})
	}
	stream, err := t.clusterClient(user).ReadContent(t.ctx, req)
	t.mustSucceed(nil, err)
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return positions, nil
		} else if err != nil {
			return positions, err
		}
		positions = append(positions, part.BatchPosition)
	}
}

func TestBatchNeedsAccessToEveryVersion(t *testing.T) {
	c := newTeamCluster(t)
	c.startContentAgent()
	c.pushModel("bea", "secret", "ab", 200)
	c.pushModel("rita", "own", "cd", 200)
	if got, err := c.readManifestBatch("rita", "own", "own"); err != nil || !slices.Equal(got, []int32{0, 1}) {
		t.Errorf("a readable batch returned the positions %v and the error %v, want [0 1]", got, err)
	}
	got, err := c.readManifestBatch("rita", "own", "secret")
	c.wantError(err, pb.ErrorKind_ERROR_KIND_NOT_FOUND, "secret")
	if len(got) > 0 {
		t.Errorf("a batch with a hidden version returned the positions %v, want none", got)
	}
}
