package jobreport

import (
	"crypto/sha256"
	"fmt"
	"testing"

	"llmos/fsm"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// warningsAfterFirstSave returns the warnings of a job whose 16 ranks have each saved 1 GiB on a node of
// their own.
func warningsAfterFirstSave(t *testing.T, support pb.RestoreSupport, diskGiB int64) []string {
	const ranks = 16
	machine := fsm.New()
	apply := func(command *pb.Command) {
		if f := machine.Apply(machine.State().Index()+1, &pb.Entry{TimeMs: 1000, Proposer: "s-1", Commands: []*pb.Command{command}})[0].GetFault(); f != nil {
			t.Fatalf("Apply(%v) failed: %v", command, f)
		}
	}
	apply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-1", StateVersion: fsm.StateVersion}}}})
	role := &pb.RoleSpec{Name: "worker", Count: ranks, Command: []string{"train"}, Resources: &pb.Resources{CpuMilli: 1}}
	spec := &pb.JobSpec{Name: "train", Kind: pb.JobKind_JOB_KIND_BATCH, Roles: []*pb.RoleSpec{role}, Checkpoint: &pb.CheckpointSpec{Path: "out"}}
	apply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: spec, User: "ada"}}})
	gang := &pb.GangPlacement{JobId: "train-1", Epoch: 1}
	for rank := range ranks {
		id := fmt.Sprint("n-", rank)
		apply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: id, Name: id, Addr: id + ":7301", CpuMilli: 1000, MemoryBytes: 1 << 30,
			PortMin: 20000, PortMax: 20009, CheckpointTrees: true, RestoreSupport: support, DiskBytes: diskGiB<<30 + limits.StoreReserveBytes}}}})
		gang.Tasks = append(gang.Tasks, &pb.TaskPlacement{NodeId: id})
	}
	gang.Tasks[0].Ports = []int32{20000}
	apply(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{gang}}}})
	for rank, task := range gang.Tasks {
		digest := sha256.Sum256([]byte(task.NodeId))
		tree := &pb.CheckpointTree{State: pb.TreeState_TREE_STATE_FINISHED, Saves: []*pb.TreeSave{{Series: 1, Step: 1}}, OtherContent: &pb.CheckpointContent{SizeBytes: 1 << 30}}
		part := &pb.Checkpoint{JobId: "train-1", Epoch: 1, Step: 1, Rank: int32(rank), Revision: 1, Name: "step-1", ManifestSha256: digest[:], Tree: tree}
		apply(&pb.Command{Op: &pb.Command_RegisterCheckpoint{RegisterCheckpoint: &pb.RegisterCheckpoint{NodeId: task.NodeId, Checkpoint: part}}})
	}
	st := machine.State()
	return CheckpointWarnings(st, st.Job("train-1"), st.SavedSteps("train-1"))
}

func TestFirstSaveShowsWhetherARestoreWouldFit(t *testing.T) {
	const remedy = "; lower checkpoint.keep, or set checkpoint: {restore: own} if each rank loads only its own files; " +
		"an upgraded agent that runs as root with /dev/fuse fetches only the files that a task reads"
	for _, c := range []struct {
		support pb.RestoreSupport
		diskGiB int64
		want    string
	}{
		{pb.RestoreSupport_RESTORE_SUPPORT_ON_DEMAND, 10, "[]"},
		{pb.RestoreSupport_RESTORE_SUPPORT_ON_DEMAND, 3, "[a restart would fail, because it needs 4Gi on node n-0, whose disk has 3Gi; lower checkpoint.keep, or use nodes with larger disks]"},
		{pb.RestoreSupport_RESTORE_SUPPORT_COPY, 60, "[]"},
		{pb.RestoreSupport_RESTORE_SUPPORT_COPY, 30, "[a restart would restore only the latest and the best saves, because all saves need 51Gi on node n-0, whose disk has 30Gi" + remedy + "]"},
		{pb.RestoreSupport_RESTORE_SUPPORT_COPY, 10, "[a restart would fail, because it needs 19Gi on node n-0, whose disk has 10Gi" + remedy + "]"},
	} {
		if got := fmt.Sprint(warningsAfterFirstSave(t, c.support, c.diskGiB)); got != c.want {
			t.Errorf("CheckpointWarnings() with %s and %d GiB = %s, want %s", c.support, c.diskGiB, got, c.want)
		}
	}
}
