package fsm

import (
	"slices"
	"testing"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// newGangWithResults returns a finished job with a checkpoint and written files.
func newGangWithResults(t *testing.T, version uint32) *testGang {
	g := newTestGang(t, version, 2, 2, &pb.JobSpec{Checkpoint: &pb.CheckpointSpec{Path: "ckpt", Keep: 1}})
	g.mustApply(g.taskReports(pb.TaskState_TASK_STATE_RUNNING)...)
	g.mustApply(registerCommand(g.node(0), g.part(0, 1, 1)))
	files := &pb.ArtifactVersion{Artifact: state.WrittenFilesArtifact(g.job(), 0), JobId: g.jobID, Epoch: 1,
		ManifestSha256: make([]byte, 32), ContentName: "files", SizeBytes: 1, Files: 1}
	g.mustApply(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: g.node(0), Version: files}}})
	g.mustApply(g.taskReports(pb.TaskState_TASK_STATE_SUCCEEDED)...)
	return g
}

func deletionMessages(events []*pb.Event) (messages []string) {
	for _, e := range events {
		if e.Kind == state.ResultDeletedEvent {
			messages = append(messages, e.Message)
		}
	}
	return messages
}

func TestArchivedJobRecordsDeletionOfItsResults(t *testing.T) {
	const limit = "because the cluster reached its limit of finished jobs with results"
	for name, c := range map[string]struct {
		version    uint32
		isLowDisk  bool
		keepsFiles bool
		want       []string
	}{
		"low disk": {StateVersion, true, false,
			[]string{"llmos deleted the checkpoints and the stored written files, " +
				"because less than 10% of the disk of node n-0000 was free"}},
		"limit": {StateVersion, false, true,
			[]string{"llmos deleted the checkpoints, " + limit, "the stored written files expire 7 days after their last use, " + limit}},
		"old version": {stateversion.LastingResults - 1, false, true, nil},
	} {
		t.Run(name, func(t *testing.T) {
			g := newGangWithResults(t, c.version)
			job := g.job()
			var got []string
			g.fsm.SetArchiver(func(_ uint64, jobs []state.ArchivedJob) error {
				got = deletionMessages(jobs[0].Events)
				return nil
			})
			collect := &pb.Collect{JobIds: []string{g.jobID}}
			if c.isLowDisk {
				collect.LowDiskJobs = []*pb.LowDiskJob{{JobId: g.jobID, NodeId: g.node(0)}}
			}
			g.mustApply(&pb.Command{Op: &pb.Command_Collect{Collect: collect}})
			if g.job() != nil || !slices.Equal(got, c.want) {
				t.Errorf("the archive has the deletions %q, want an archived job with %q", got, c.want)
			}
			if hasFiles := len(g.fsm.State().WrittenFiles(job, 0)) > 0; hasFiles != c.keepsFiles {
				t.Errorf("the written files exist: %t, want %t", hasFiles, c.keepsFiles)
			}
		})
	}
}

func TestDeletionOnNodeIsRecordedOnce(t *testing.T) {
	g := newGangWithResults(t, StateVersion)
	deleted := []*pb.DeletedFiles{{TaskId: state.TaskID(g.jobID, 1, 0), Cause: "of a"}, {TaskId: "archived-1.e1.r0", Cause: "of b"}}
	for i := range deleted {
		node := state.CopyNode(g.fsm.State().Node(g.node(0)))
		node.LocalData = &pb.LocalData{DeletedFiles: deleted[:i+1]}
		g.mustApply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: node}}})
	}
	got := deletionMessages(slices.Concat(g.fsm.State().JobEvents(g.jobID), g.fsm.State().NodeEvents(g.node(0))))
	want := []string{"node n-0000 deleted the files of rank 0 in attempt 1, because of a",
		"node n-0000 deleted the files of a finished task, because of b"}
	if !slices.Equal(got, want) {
		t.Errorf("the recorded deletions are %q, want %q", got, want)
	}
}

func TestLowDiskCopyIsDeletedUnlessItIsTheLast(t *testing.T) {
	g := newGangWithResults(t, StateVersion)
	part := slices.Collect(g.fsm.State().Checkpoints())[0]
	files := g.fsm.State().WrittenFiles(g.job(), 0)[0]
	g.mustApply(registerCommand(g.node(1), g.part(0, 1, 1)))
	hold := &pb.HoldArtifact{NodeId: g.node(1), Artifact: files.Artifact, Version: files.Version, ManifestSha256: files.ManifestSha256}
	g.mustApply(&pb.Command{Op: &pb.Command_HoldArtifact{HoldArtifact: hold}})
	collect := &pb.Collect{}
	for i := range int32(2) {
		for _, key := range []stored.Key{stored.PartKey(part), stored.VersionKey(files)} {
			collect.LowDiskCopies = append(collect.LowDiskCopies, &pb.LowDiskCopy{NodeId: g.node(i), Content: key.Wire()})
		}
	}
	g.mustApply(&pb.Command{Op: &pb.Command_Collect{Collect: collect}})
	st := g.fsm.State()
	for _, holders := range [][]string{st.CheckpointRecord(part).GetNodeIds(), st.WrittenFiles(g.job(), 0)[0].NodeIds} {
		if want := []string{g.node(1)}; !slices.Equal(holders, want) {
			t.Errorf("the holders are %v, want %v", holders, want)
		}
	}
}

func TestArchivedJobRecordsTheFateOfItsUnstoredFiles(t *testing.T) {
	g := newTestGang(t, StateVersion, 2, 2, &pb.JobSpec{})
	g.mustApply(g.taskReports(pb.TaskState_TASK_STATE_RUNNING)...)
	reports := g.taskReports(pb.TaskState_TASK_STATE_SUCCEEDED)
	reports[0].GetReportTasks().Reports[0].FilesNotice = "only on the node"
	g.mustApply(reports...)
	var got []string
	g.fsm.SetArchiver(func(_ uint64, jobs []state.ArchivedJob) error {
		got = deletionMessages(jobs[0].Events)
		return nil
	})
	g.mustApply(&pb.Command{Op: &pb.Command_Collect{Collect: &pb.Collect{JobIds: []string{g.jobID}}}})
	want := []string{"llmos no longer records when a node deletes the files that were not stored, " +
		"because the cluster reached its limit of finished jobs with results"}
	if !slices.Equal(got, want) {
		t.Errorf("the archive has the deletions %q, want %q", got, want)
	}
}
