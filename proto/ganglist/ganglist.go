// Package ganglist converts between the two forms of an assignment. The complete form has the lists that
// grow with the gang. The compact form refers to a pb.GangList, which all tasks of the attempt share.
package ganglist

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// IsEmpty reports whether a list has no entries.
func IsEmpty(list *pb.GangList) bool {
	return len(list.ResumeParts)+len(list.Peers)+len(list.KeeperRanks)+len(list.RoleAddresses)+len(list.Reachable)+len(list.ArrayOutputs) == 0
}

// Encode returns the serialized form of a list. The result is never nil.
func Encode(list *pb.GangList) []byte {
	// The fields come from records that have been decoded before, so they are valid.
	data, _ := proto.MarshalOptions{Deterministic: true}.MarshalAppend([]byte{}, list)
	return data
}

// Decode parses the result of Encode.
func Decode(data []byte) (*pb.GangList, error) {
	list := &pb.GangList{}
	if err := proto.Unmarshal(data, list); err != nil {
		return nil, fmt.Errorf("decode the gang list: %w", err)
	}
	return list, nil
}

// Compact makes an assignment refer to a list. The caller has not set the fields that Expand copies from
// the list, and Compact removes the lists that are nested in other fields. It modifies only a itself.
func Compact(a *pb.Assignment, list *pb.GangList, ref *pb.GangListRef) {
	a.GangList = ref
	removeLostResume(a, list)
	if len(list.KeeperRanks) > 0 {
		a.Attempt = proto.CloneOf(a.Attempt)
		a.Attempt.KeeperRanks = nil
	}
	if len(list.ResumeParts) > 0 && len(a.Resume.GetCheckpoint().GetTree().GetCoveredRanks()) > 0 {
		a.Resume = proto.CloneOf(a.Resume)
		a.Resume.Checkpoint.Tree.CoveredRanks = nil
	}
}

// Expand adds a list to an assignment. It modifies only a itself, which then shares memory with the list.
func Expand(a *pb.Assignment, list *pb.GangList) {
	a.GangList = nil
	a.RoleAddresses = list.RoleAddresses
	a.Reachable = list.Reachable
	a.ArrayOutputs = list.ArrayOutputs
	for _, p := range list.Peers {
		if p.Framework == a.Framework {
			a.Peers = p.Peers
		}
	}
	if a.Attempt != nil && len(a.Attempt.KeeperRanks) < len(list.KeeperRanks) {
		a.Attempt = proto.CloneOf(a.Attempt)
		a.Attempt.KeeperRanks = list.KeeperRanks
	}
	removeLostResume(a, list)
	main := a.Resume.GetCheckpoint()
	if main.GetTree() == nil { // the task starts from scratch, or its checkpoint is lost
		return
	}
	for _, part := range list.ResumeParts {
		covered := part.GetCheckpoint().GetTree().GetCoveredRanks()
		if part.GetCheckpoint().GetRank() != main.Rank {
			a.ResumeParts = append(a.ResumeParts, holdingForNode(part, a.GetTask().GetNodeId()))
		} else if len(main.Tree.CoveredRanks) < len(covered) {
			a.Resume = proto.CloneOf(a.Resume)
			a.Resume.Checkpoint.Tree.CoveredRanks = covered
		}
	}
}

// removeLostResume leaves a lost checkpoint without a digest. The agent then fails the resume, and the next
// attempt uses another step. A list can be newer than the assignment that refers to it.
func removeLostResume(a *pb.Assignment, list *pb.GangList) {
	if at := list.LostResume; at != nil {
		a.Resume = LostResume(a.GetTask(), at)
		a.ResumeParts = nil
	}
}

// LostResume returns Assignment.resume for a task whose checkpoint is lost.
func LostResume(t *pb.Task, at *pb.ResumePoint) *pb.Holding {
	return &pb.Holding{Checkpoint: &pb.Checkpoint{JobId: t.GetJobId(), Epoch: at.Epoch, Step: at.Step, Rank: t.GetRank()}}
}

// holdingForNode returns a part of the list as one node sees it. A node is not its own source.
func holdingForNode(part *pb.Holding, nodeID string) *pb.Holding {
	if !slices.Contains(part.GetCheckpoint().GetNodeIds(), nodeID) {
		return part
	}
	isSelf := func(source *pb.CheckpointSource) bool { return source.GetNodeId() == nodeID }
	return &pb.Holding{Checkpoint: part.Checkpoint, Held: true, Sources: slices.DeleteFunc(slices.Clone(part.Sources), isSelf)}
}
