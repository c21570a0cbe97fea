package volume

import (
	"maps"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

func TestWorkspaceKeepsLabelsOfItsUser(t *testing.T) {
	v := newTestVolume(t)
	labels := map[string]string{"git-commit": "abc", "git-dirty": "true", "git-branch": "main"}
	v.must(writeWorkspaceSpec(v.root(), &pb.JobSpec{Labels: labels}))
	data, err := os.ReadFile(filepath.Join(v.root(), taskconventions.VolumeWorkspaceFile))
	v.must(err)
	var stored pb.JobSpec
	v.must(proto.Unmarshal(data, &stored))
	if want := map[string]string{"git-branch": "main"}; !maps.Equal(stored.Labels, want) {
		t.Errorf("the workspace has the labels %v, want %v", stored.Labels, want)
	}
}
