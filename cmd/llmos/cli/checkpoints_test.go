package cli

import (
	"strings"
	"testing"

	"llmos/cmd/llmos/cli/datacmd"
	"llmos/cmd/llmos/cli/inspectcmd"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/clitest"
)

// TestCheckpointsCommandPrintsTable checks the output of llmos checkpoints when it is not a
// terminal.
func TestCheckpointsCommandPrintsTable(t *testing.T) {
	a, out, _ := clitest.NewTestApp()
	at := func(seconds int64) int64 { return clitest.FixedNow.UnixMilli() - 1000*seconds }
	datacmd.ShowCheckpoints(a, nil, &pb.ListCheckpointsResponse{JobId: "train-1", Checkpoints: []*pb.CheckpointView{
		{Epoch: 2, Step: 1300, SavedMs: at(5), SizeBytes: 3 << 30, State: pb.CheckpointState_CHECKPOINT_STATE_PARTIAL, RanksNeeded: 4, RanksSaved: 3,
			NodeNames: []string{"gpu-1"}, Reason: "only 3 of the 4 required ranks have saved this checkpoint"},
		{Epoch: 2, Step: 1200, SavedMs: at(605), SizeBytes: 4 << 30, State: pb.CheckpointState_CHECKPOINT_STATE_GOOD, RanksNeeded: 4, RanksSaved: 4, NodeNames: []string{"gpu-1", "gpu-2"}},
		{Epoch: 1, Step: 1100, SavedMs: at(1205), SizeBytes: 4 << 30, State: pb.CheckpointState_CHECKPOINT_STATE_BROKEN, RanksNeeded: 4, RanksSaved: 4,
			NodeNames: []string{"gpu-3"}, Reason: "rank 1 could not resume from this checkpoint: the content is corrupt"},
		{Step: 900, SavedMs: at(90_000), SizeBytes: 4 << 30, State: pb.CheckpointState_CHECKPOINT_STATE_UNREACHABLE, RanksNeeded: 4, RanksSaved: 4,
			NodeNames: []string{"gpu-4"}, Origin: "base-7@900", Reason: "for at least one rank, no node that stores this checkpoint is reachable"},
	}})
	clitest.CheckGolden(t, "checkpoints.golden", out.String())
}

// TestRejectedCheckpointIsReported checks that llmos checkpoints and llmos why report a rejected
// checkpoint. llmos why stops reporting it once a newer checkpoint is accepted.
func TestRejectedCheckpointIsReported(t *testing.T) {
	a, out, note := clitest.NewTestApp()
	const why = "checkpoint checkpoint-30 of rank 0 was rejected: it is not whole: the file trainer_state.json, which Trainer writes last, is missing"
	refused := &pb.Event{TimeMs: clitest.FixedNow.UnixMilli() - 5000, Kind: "checkpoint.refused", Message: why}
	datacmd.ShowCheckpoints(a, nil, &pb.ListCheckpointsResponse{JobId: "train-1", Refused: []*pb.Event{refused}})
	if want := "5s ago: " + why + "\n"; !strings.HasSuffix(note.String(), want) {
		t.Errorf("llmos checkpoints printed %q, want the suffix %q", note, want)
	}
	runs := &pb.Explanation{JobId: "train-1", State: pb.JobState_JOB_STATE_RUNNING, Events: []*pb.Event{refused}}
	inspectcmd.ShowExplanation(a, runs, false)
	if want := "train-1 is running\n" + why + "\n"; out.String() != want {
		t.Errorf("llmos why printed %q, want %q", out, want)
	}
	out.Reset()
	runs.Events = append(runs.Events, &pb.Event{Kind: "checkpoint.saved", Message: "step 40 is saved"})
	if inspectcmd.ShowExplanation(a, runs, false); strings.Contains(out.String(), "refused") {
		t.Errorf("llmos why printed %q, want no mention of the rejected checkpoint after a later save", out)
	}
}

func TestStoreStatusDistinguishesSavesOfOneStep(t *testing.T) {
	const (
		current = "store /store has step 7 of job train-1, saved 5s ago\n"
		earlier = "store /store has only an earlier save of step 7; the later changes are not uploaded yet\n"
	)
	stored := &pb.StoredVersion{Location: "/store", JobId: "train-1", Epoch: 2, Number: 7, TimeMs: clitest.FixedNow.UnixMilli() - 5000}
	for isOutdated, want := range map[bool]string{false: current, true: earlier} {
		a, out, _ := clitest.NewTestApp()
		datacmd.ShowStoreStatus(a, &pb.ListCheckpointsResponse{Store: "/store", StoreStatus: &pb.JobStoreStatus{Newest: stored}, StoredStepOutdated: isOutdated})
		if out.String() != want {
			t.Errorf("llmos checkpoints printed %q, want %q", out, want)
		}
	}
}

func TestEmptyListSuggestsACheckpointPathOnlyIfTheJobHasNone(t *testing.T) {
	for path, want := range map[string]string{"": "checkpoint: {path: out}\n", "runs": "job train-1 has saved no checkpoints in runs\n"} {
		a, _, note := clitest.NewTestApp()
		job := &pb.Job{Spec: &pb.JobSpec{Checkpoint: &pb.CheckpointSpec{Path: path}}}
		datacmd.ShowCheckpoints(a, job, &pb.ListCheckpointsResponse{JobId: "train-1"})
		if !strings.HasSuffix(note.String(), want) {
			t.Errorf("with the path %q, llmos checkpoints printed %q, want the suffix %q", path, note, want)
		}
	}
}
