package ganglist

import (
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

func TestListOfIncompleteCheckpointFailsTheResume(t *testing.T) {
	own := &pb.Holding{Checkpoint: &pb.Checkpoint{ManifestSha256: []byte{1}, Tree: &pb.CheckpointTree{}}}
	a := &pb.Assignment{Resume: own, GangList: &pb.GangListRef{}}
	remaining := &pb.Holding{Checkpoint: &pb.Checkpoint{Rank: 1}}
	Expand(a, &pb.GangList{ResumeParts: []*pb.Holding{own, remaining}, LostResume: &pb.ResumePoint{Step: 7}})
	if want := (&pb.Assignment{Resume: &pb.Holding{Checkpoint: &pb.Checkpoint{Step: 7}}}); !proto.Equal(a, want) {
		t.Errorf("Expand() = %v, want %v", a, want)
	}
}

func TestExpandRestoresCompactAssignment(t *testing.T) {
	nodeA, nodeB := &pb.CheckpointSource{NodeId: "a"}, &pb.CheckpointSource{NodeId: "b"}
	part := func(rank int32, holders ...string) *pb.Checkpoint {
		return &pb.Checkpoint{Rank: rank, NodeIds: holders, Tree: &pb.CheckpointTree{CoveredRanks: []int32{rank + 10}}}
	}
	list := &pb.GangList{
		KeeperRanks: []int32{0, 1, 2},
		ResumeParts: []*pb.Holding{
			{Checkpoint: part(0, "a", "b"), Sources: []*pb.CheckpointSource{nodeA, nodeB}},
			{Checkpoint: part(1, "a"), Sources: []*pb.CheckpointSource{nodeA}},
			{Checkpoint: part(2, "b"), Sources: []*pb.CheckpointSource{nodeB}},
		},
		Peers: []*pb.FrameworkPeers{{Framework: pb.Framework_FRAMEWORK_RAY, Peers: []*pb.Peer{{Host: "a"}}}},
	}
	attempt := &pb.Attempt{KeeperRanks: list.KeeperRanks}
	a := &pb.Assignment{Task: &pb.Task{NodeId: "a"}, Attempt: attempt, Resume: &pb.Holding{Checkpoint: part(1, "a"), Held: true}}
	want := proto.CloneOf(a)
	want.ResumeParts = []*pb.Holding{{Checkpoint: part(0, "a", "b"), Held: true, Sources: []*pb.CheckpointSource{nodeB}}, list.ResumeParts[2]}

	Compact(a, list, &pb.GangListRef{})
	if len(a.Attempt.KeeperRanks)+len(a.Resume.Checkpoint.Tree.CoveredRanks) > 0 || len(attempt.KeeperRanks) == 0 {
		t.Errorf("Compact() left %v and changed the attempt to %v, want no lists and an unchanged attempt", a, attempt)
	}
	decoded, err := Decode(Encode(list))
	if err != nil {
		t.Fatal(err)
	}
	if Expand(a, decoded); !proto.Equal(a, want) || !proto.Equal(decoded, list) {
		t.Errorf("Expand() = %v with the list %v, want %v and an unchanged list", a, decoded, want)
	}
}
