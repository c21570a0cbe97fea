package fsm

import (
	"bytes"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// saveTreeWithFinalModel registers a revision of step 1. All revisions have the same numbered save.
func saveTreeWithFinalModel(task string, revision byte, final *pb.SavedModel) *pb.Command {
	command := saveStep(task, 1)
	c := command.GetRegisterCheckpoint().Checkpoint
	c.Tree = &pb.CheckpointTree{EntryPath: "step-1", State: pb.TreeState_TREE_STATE_FINISHED, FinalModel: final,
		Model:        &pb.SavedModel{Path: "step-1", Sha256: []byte("step")},
		Saves:        []*pb.TreeSave{{Series: 1, Step: 1}},
		OtherContent: &pb.CheckpointContent{ManifestSha256: c.ManifestSha256}}
	c.Revision = uint32(revision)
	c.ManifestSha256 = bytes.Repeat([]byte{revision}, manifestDigestBytes)
	return command
}

func TestFinalModelIsEvaluatedIfItDiffers(t *testing.T) {
	for _, c := range []struct {
		version                       uint32
		sum, wantModel, wantInherited string
		wantEvaluation                bool
	}{
		{8, "final", "", "", false},
		{9, "final", "final", "step-1", true},
		{9, "step", "final", "step-1", false},
	} {
		s := newTeamState(t, c.version)
		task := s.start(trainerWith(redSpec("eval")))
		s.must(saveTreeWithFinalModel(task, 1, nil))
		s.must(saveTreeWithFinalModel(task, 2, &pb.SavedModel{Path: "final", Sha256: []byte(c.sum)}))
		if got := s.State().Job("train-eval-2") != nil; got != c.wantEvaluation {
			t.Errorf("case %+v: a second evaluation exists: %v", c, got)
		}
		step := state.NewestUsableStep(s.State().SavedSteps("train-1"))
		if got := step.Model().GetPath(); got != c.wantModel {
			t.Errorf("case %+v: the model is %q", c, got)
		}
		step.Epoch = 0
		if got := step.Model().GetPath(); got != c.wantInherited {
			t.Errorf("case %+v: the model of the inherited step is %q", c, got)
		}
	}
}
