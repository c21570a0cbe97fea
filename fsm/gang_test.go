package fsm

import (
	"crypto/sha256"
	"fmt"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// testGang drives a state machine that runs one checkpointing job.
type testGang struct {
	tb           testing.TB
	fsm          *FSM
	jobID        string
	ranks        int32
	ranksPerNode int32
	timeMS       int64
}

// newTestGang submits a job and places its first attempt.
func newTestGang(tb testing.TB, version uint32, ranks, ranksPerNode int32, spec *pb.JobSpec) *testGang {
	g := &testGang{tb: tb, fsm: New(), ranks: ranks, ranksPerNode: ranksPerNode, timeMS: 1_700_000_000_000}
	meta := &pb.ClusterMeta{ClusterId: "c-1", StateVersion: version}
	g.mustApply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: meta}}})
	for rank := int32(0); rank < ranks; rank += ranksPerNode {
		node := &pb.Node{Id: g.node(rank), Name: g.node(rank), Addr: "127.0.0.1:1", CpuMilli: 64_000, MemoryBytes: 1 << 40,
			PortMin: 20000, PortMax: 29999, CheckpointTrees: true, RestoreSupport: pb.RestoreSupport_RESTORE_SUPPORT_ON_DEMAND}
		g.mustApply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: node}}})
	}
	spec.Name = "train"
	spec.Kind = pb.JobKind_JOB_KIND_BATCH
	spec.Retries = maxRetries
	spec.Roles = []*pb.RoleSpec{{Name: "task", Count: ranks, Command: []string{"train"}, Resources: &pb.Resources{CpuMilli: 1, MemoryBytes: 1 << 20}}}
	g.jobID = g.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{User: "admin", Spec: spec}}})[0].JobId
	g.mustApply(g.placement())
	return g
}

func (g *testGang) job() *pb.Job { return g.fsm.State().Job(g.jobID) }

func (g *testGang) node(rank int32) string { return fmt.Sprintf("n-%04d", rank%g.ranks/g.ranksPerNode) }

func (g *testGang) mustApply(commands ...*pb.Command) []*pb.Result {
	g.tb.Helper()
	g.timeMS++
	results := g.fsm.Apply(g.fsm.State().Index()+1, &pb.Entry{TimeMs: g.timeMS, Commands: commands})
	for _, r := range results {
		if r.Fault != nil || len(r.Gangs) > 0 && r.Gangs[0].Fault != nil {
			g.tb.Fatalf("Apply() = %v, want success", r)
		}
	}
	return results
}

// placement returns the command that places the job's next attempt.
func (g *testGang) placement() *pb.Command {
	gang := &pb.GangPlacement{JobId: g.jobID, Epoch: g.job().Epoch + 1}
	for rank := range g.ranks {
		gang.Tasks = append(gang.Tasks, &pb.TaskPlacement{NodeId: g.node(rank)})
	}
	gang.Tasks[0].Ports = []int32{20000}
	return &pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{gang}}}}
}

// taskReports returns one command for each rank that reports the given state.
func (g *testGang) taskReports(to pb.TaskState) (commands []*pb.Command) {
	epoch := g.job().Epoch
	for rank := range g.ranks {
		report := &pb.TaskReport{TaskId: state.TaskID(g.jobID, epoch, rank), Epoch: epoch, State: to}
		reports := &pb.ReportTasks{NodeId: g.node(rank), Reports: []*pb.TaskReport{report}}
		commands = append(commands, &pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: reports}})
	}
	return commands
}

// part returns a rank's finished part of a step, as an agent reports it.
func (g *testGang) part(rank int32, step int64, revision uint32) *pb.Checkpoint {
	digest := sha256.Sum256(fmt.Append(nil, rank, step, revision, g.timeMS))
	save := &pb.TreeSave{Series: 1, Step: step, BeganMs: g.timeMS, SavedMs: g.timeMS}
	tree := &pb.CheckpointTree{State: pb.TreeState_TREE_STATE_FINISHED, Saves: []*pb.TreeSave{save}, First: revision == 1, Explicit: true}
	return &pb.Checkpoint{JobId: g.jobID, Epoch: g.job().Epoch, Rank: rank, Step: step, Revision: revision, Name: fmt.Sprint("step-", step),
		ManifestSha256: digest[:], SizeBytes: 1, Files: 1, SavedMs: g.timeMS, Tree: tree}
}

func (g *testGang) prune() *pb.Command {
	return &pb.Command{Op: &pb.Command_PruneCheckpoints{PruneCheckpoints: &pb.PruneCheckpoints{JobId: g.jobID}}}
}

func registerCommand(nodeID string, c *pb.Checkpoint) *pb.Command {
	return &pb.Command{Op: &pb.Command_RegisterCheckpoint{RegisterCheckpoint: &pb.RegisterCheckpoint{NodeId: nodeID, Checkpoint: c}}}
}

func loseCommand(nodeID string, c *pb.Checkpoint) *pb.Command {
	return &pb.Command{Op: &pb.Command_LoseCheckpoint{LoseCheckpoint: &pb.LoseCheckpoint{NodeId: nodeID, Checkpoint: c}}}
}
