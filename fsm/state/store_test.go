package state

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestOrderOfSaveAndStoredCheckpoint(t *testing.T) {
	newSave := func() *SavedStep {
		s := &SavedStep{Epoch: 2, Step: 7, Revision: 3, Usable: true, RequiredRanks: []int32{0, 1, 2}}
		for rank := range int32(2) {
			s.Ranks = append(s.Ranks, &pb.Checkpoint{Rank: rank, RegisteredMs: 1000, ManifestSha256: []byte{1}, Tree: &pb.CheckpointTree{}})
		}
		s.Leader = s.Ranks[0]
		return s
	}
	stored := &pb.StoredVersion{Epoch: 2, Number: 7, TimeMs: 1000, Parts: newSave().StoredParts(), Order: &pb.SaveOrder{Revision: 3}}
	for _, test := range []struct {
		name       string
		change     func(*SavedStep)
		want       int
		isOutdated bool
	}{
		{"same save", func(*SavedStep) {}, 0, false},
		{"later time", func(s *SavedStep) { s.Ranks[1].RegisteredMs++ }, 1, true},
		{"later revision", func(s *SavedStep) { s.Revision++ }, 1, true},
		{"earlier revision", func(s *SavedStep) { s.Revision-- }, -1, false},
		{"replaced part", func(s *SavedStep) { s.Ranks[1].ManifestSha256 = []byte{2} }, 1, true},
		{"added part", func(s *SavedStep) { s.Ranks = append(s.Ranks, &pb.Checkpoint{Rank: 2}) }, 1, true},
		{"single entries", func(s *SavedStep) { s.Leader, s.Revision = nil, 0 }, 1, true},
		{"later revision with a lower step", func(s *SavedStep) { s.Revision, s.Step = 4, 6 }, 1, false},
		{"partial or broken save", func(s *SavedStep) { s.Revision, s.Usable = 4, false }, 1, false},
		{"later attempt", func(s *SavedStep) { s.Epoch++ }, 1, true},
		{"late part of an earlier attempt", func(s *SavedStep) { s.Epoch, s.Ranks[1].RegisteredMs = 1, 1001 }, -1, false},
		{"another step", func(s *SavedStep) { s.Step++ }, 1, false},
	} {
		save := newSave()
		test.change(save)
		if got := compareWithStored(save, stored); got != test.want {
			t.Errorf("%s: compareWithStored() = %d, want %d", test.name, got, test.want)
		}
		if got := HasLaterSaveOfStep([]SavedStep{*save}, stored); got != test.isOutdated {
			t.Errorf("%s: HasLaterSaveOfStep() = %v, want %v", test.name, got, test.isOutdated)
		}
	}
}
