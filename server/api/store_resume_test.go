package api

import (
	"context"
	"testing"

	"google.golang.org/grpc"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// storedTreeAgent finds a checkpoint that a cluster at state version 9 stored.
type storedTreeAgent struct{ pb.AgentServiceClient }

func (storedTreeAgent) FindStored(context.Context, *pb.FindStoredRequest, ...grpc.CallOption) (*pb.StoredVersion, error) {
	tree := &pb.CheckpointTree{EntryPath: "step-1", Model: &pb.SavedModel{Path: "step-1"}, FinalModel: &pb.SavedModel{Path: "final"}}
	return &pb.StoredVersion{Parts: []*pb.StoredPart{{Tree: tree}}}, nil
}

func TestFindStoredClearsNewerFields(t *testing.T) {
	for _, version := range []uint32{8, 9} {
		stored, err := findStored(t.Context(), storedTreeAgent{}, nil, version)
		if err != nil {
			t.Fatal(err)
		}
		if got := stored.Parts[0].Tree.GetEntryPath(); got != "step-1" {
			t.Errorf("version %d: the entry is %q, want step-1", version, got)
		}
		if name, _ := compat.FindNewerField(stored, 8); (name != "") != (version == 9) {
			t.Errorf("version %d: the newer field is %q, want one only at version 9", version, name)
		}
	}
}
