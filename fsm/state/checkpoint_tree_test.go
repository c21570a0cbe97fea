package state

import (
	"cmp"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

const randomTreeRanks = 5

func TestTreeGroupsAndSelectedPartsMatchOracles(t *testing.T) {
	specs := []*pb.CheckpointSpec{{}, {MemoryEveryMs: 1}, {Restore: pb.CheckpointRestore_CHECKPOINT_RESTORE_OWN}}
	for seed := range uint64(500) {
		parts := randomTreeParts(rand.New(rand.NewPCG(seed, 0)))
		steps := groupAttemptTrees(parts)
		if want := groupWithMaps(parts); !reflect.DeepEqual(steps, want) {
			t.Fatalf("seed %d: groupAttemptTrees() = %v, want %v", seed, steps, want)
		}
		for _, step := range steps {
			for _, spec := range specs {
				for rank := range int32(randomTreeRanks) {
					got := step.OtherPartsForRank(spec, rank, randomTreeRanks)
					if want := otherPartsByScan(&step, spec, rank, randomTreeRanks); !slices.Equal(got, want) {
						t.Fatalf("seed %d: OtherPartsForRank(%v, %d) = %v, want %v", seed, spec, rank, got, want)
					}
				}
			}
		}
	}
}

// randomTreeParts returns the parts of one attempt in key order. Rank 0 leads.
func randomTreeParts(r *rand.Rand) (parts []*pb.Checkpoint) {
	const revisions = 3
	for step := range int64(3) {
		for i := range int32(revisions * randomTreeRanks) {
			if r.IntN(3) > 0 {
				continue
			}
			c := &pb.Checkpoint{Step: step, Revision: uint32(1 + i/randomTreeRanks), Rank: i % randomTreeRanks, WorldSize: randomTreeRanks}
			c.Tree = &pb.CheckpointTree{State: pb.TreeState_TREE_STATE_FINISHED, CoveredRanks: []int32{r.Int32N(randomTreeRanks)}}
			if r.IntN(5) == 0 {
				c.Tree.State = pb.TreeState_TREE_STATE_WRITING
			}
			for rank := int32(0); c.Rank == 0 && rank < randomTreeRanks; rank++ {
				member := &pb.TreeMember{Rank: rank, Revision: r.Uint32N(revisions + 1), Required: r.IntN(2) == 0}
				c.Tree.Members = append(c.Tree.Members, member)
			}
			parts = append(parts, c)
		}
	}
	return parts
}

type partID struct {
	rank     int32
	revision uint32
}

// groupWithMaps is the oracle for groupAttemptTrees.
func groupWithMaps(parts []*pb.Checkpoint) []SavedStep {
	byID := make(map[partID]*pb.Checkpoint, len(parts))
	for _, c := range parts {
		byID[partID{c.Rank, c.Revision}] = c
	}
	var points []SavedStep
	listed := make(map[*pb.Checkpoint]bool, len(parts))
	newestListed := map[int32]uint32{} // revision by rank
	for _, leader := range parts {
		if len(leader.Tree.Members) == 0 {
			continue
		}
		var found []*pb.Checkpoint
		for _, m := range leader.Tree.Members {
			found = append(found, byID[partID{m.Rank, m.Revision}])
		}
		point := recoveryPoint(leader, found)
		for _, c := range point.Ranks {
			listed[c] = true
			newestListed[c.Rank] = max(newestListed[c.Rank], c.Revision)
		}
		points = append(points, point)
	}
	slices.SortFunc(points, func(a, b SavedStep) int { return cmp.Compare(b.Revision, a.Revision) })
	for i := range points {
		points[i].Superseded = slices.ContainsFunc(points[:i], func(newer SavedStep) bool { return newer.Usable && newer.Step == points[i].Step })
	}
	var ahead, behind []*pb.Checkpoint
	for _, c := range parts {
		switch {
		case listed[c]:
		case c.Revision > newestListed[c.Rank]:
			ahead = append(ahead, c)
		default:
			behind = append(behind, c)
		}
	}
	return slices.Concat(groupUnlisted(ahead, points, 0), points, groupUnlisted(behind, nil, obsoleteRevision))
}

// otherPartsByScan is the oracle for PartSelector.
func otherPartsByScan(s *SavedStep, spec *pb.CheckpointSpec, rank, world int32) []*pb.Checkpoint {
	if s.Leader == nil {
		return nil
	}
	main := s.entryPart(rank)
	onlyOwn := spec.GetRestore() == pb.CheckpointRestore_CHECKPOINT_RESTORE_OWN
	if spec.GetRestore() == pb.CheckpointRestore_CHECKPOINT_RESTORE_UNSPECIFIED && spec.GetMemoryEveryMs() > 0 {
		onlyOwn = !slices.ContainsFunc(s.Ranks, func(c *pb.Checkpoint) bool { return c.Tree.State != pb.TreeState_TREE_STATE_FINISHED })
	}
	onlyOwn = onlyOwn && world == s.Leader.WorldSize
	return slices.DeleteFunc(slices.Clone(s.Ranks), func(c *pb.Checkpoint) bool {
		return c == main || onlyOwn && c.Rank != rank && (s.PartOfRank(rank) != nil || !slices.Contains(c.Tree.CoveredRanks, rank))
	})
}
