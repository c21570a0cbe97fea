// The race detector would multiply the memory and time that the generated manifests need.

//go:build !race

package jobtest

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"lukechampine.com/blake3"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/exec"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
	"llmos/transport/swarm"
)

// This file tests a checkpoint of real size. All shards are holes, so the manifests have their real sizes
// and no data is stored.

const (
	largeRanks      = 1024
	ranksPerNode    = 8
	largeShardBytes = 2 << 30
)

// generatedPart is a part that no store has. It also serves as a connection to its holder.
type generatedPart struct {
	manifest *chunk.Manifest
	index    []byte
}

func (p *generatedPart) Manifest(context.Context) (*chunk.Manifest, error) { return p.manifest, nil }
func (p *generatedPart) Close() error                                      { return nil }

// ReadChunk returns the index, which is the only chunk that is not a hole.
func (p *generatedPart) ReadChunk(context.Context, *chunk.Manifest, int) ([]byte, error) {
	return p.index, nil
}

// largeJob is a job of which only some ranks run on real Managers.
type largeJob struct {
	*treeCluster
	zeroSums []byte // of one shard
	parts    map[chunk.Digest]*generatedPart
}

func (j *largeJob) saveTime(step int) time.Time {
	return time.Date(2019, 1, 1, step, 0, 0, 0, time.UTC)
}

// generatePart returns a rank's part with its shards of the given steps, in ascending order.
func (j *largeJob) generatePart(rank int, steps []int, inheritedUpTo int) *generatedPart {
	x := &savetree.Index{Name: "out", Rank: int32(rank), Leads: rank == 0}
	text := fmt.Sprintf("d 755 %q\nd 755 %q\n", chunk.TreeName, savetree.StoredPath(""))
	for _, step := range steps {
		at, dir, inherited := j.saveTime(step).UnixNano(), fmt.Sprint("step-", step), step <= inheritedUpTo
		x.Primary = dir
		x.Recorded = at
		x.Entries = append(x.Entries, savetree.Entry{Path: dir, Kind: savetree.Save, Series: "step-#", Step: int64(step), Rank: int32(rank),
			Inherited: inherited, Began: at, Written: at, WrittenFiles: 1, WrittenBytes: largeShardBytes, Files: []savetree.File{
				{Path: dir, Mode: fs.ModeDir | 0o755, Modified: at, Changed: at, Inherited: inherited},
				{Path: shardName(step, rank), Mode: 0o644, Size: largeShardBytes, Modified: at, Changed: at, Inherited: inherited}}})
		text += fmt.Sprintf("d 755 %q\nf 644 0:%d %q\n", savetree.StoredPath(dir), largeShardBytes, savetree.StoredPath(shardName(step, rank)))
	}
	index, err := x.Encode()
	failOnError(j.t, err)
	text += fmt.Sprintf("f 644 0:%d %q\n", len(index), chunk.TreeName+"/"+savetree.IndexPath)
	indexSum := blake3.Sum256(index)
	header := fmt.Sprintf("llmos-content 3 %d\n", len(steps)*largeShardBytes/chunk.MaxSize+1)
	encoded := slices.Concat([]byte(header+text), slices.Repeat(j.zeroSums, len(steps)), indexSum[:])
	m, err := chunk.DecodeManifest(sha256.Sum256(encoded), encoded)
	failOnError(j.t, err)
	j.parts[m.Digest()] = &generatedPart{m, index}
	return j.parts[m.Digest()]
}

// registerSave registers a generated part for each rank that has no real task.
func (j *largeJob) registerSave(revision uint32, inheritedUpTo int, steps ...int) {
	st := j.machine.State()
	step := steps[len(steps)-1]
	savedMS := j.saveTime(step).UnixMilli()
	for task := range st.JobTasks(j.job, st.Job(j.job).Epoch) {
		if slices.ContainsFunc(j.tasks, func(real *treeTask) bool { return real.assignment.Task.Rank == task.Rank }) {
			continue
		}
		m := j.generatePart(int(task.Rank), steps, inheritedUpTo).manifest
		digest := m.Digest()
		name := fmt.Sprint("step-", step)
		tree := &pb.CheckpointTree{EntryPath: name, State: pb.TreeState_TREE_STATE_FINISHED, Explicit: true,
			Saves: []*pb.TreeSave{{Series: checkpoint.SeriesHash(name), Step: int64(step), BeganMs: savedMS, SavedMs: savedMS}}}
		part := &pb.Checkpoint{JobId: j.job, Epoch: task.Epoch, Step: int64(step), Rank: task.Rank, Revision: revision, Name: name,
			ManifestSha256: digest[:], SizeBytes: m.TotalSize(), Files: int32(m.NumFiles()), SavedMs: savedMS, Tree: tree}
		j.mustApply(&pb.Command{Op: &pb.Command_RegisterCheckpoint{RegisterCheckpoint: &pb.RegisterCheckpoint{NodeId: task.NodeId, Checkpoint: part}}})
	}
	j.mustApply(&pb.Command{Op: &pb.Command_PruneCheckpoints{PruneCheckpoints: &pb.PruneCheckpoints{JobId: j.job}}})
}

// connect lets a node read the generated parts.
func (j *largeJob) connect(o *nodeOptions) {
	o.restorer.CanMount = true
	o.manager.Dial = func(_ context.Context, source swarm.Source, ticket *pb.SignedTicket) (content.PeerConn, error) {
		if part := j.parts[chunk.Digest(ticket.Ticket)]; part != nil {
			return part, nil
		}
		return j.dialPeer(o.node, source, ticket)
	}
	o.manager.Fetch = func(ctx context.Context, p content.FetchRequest) error {
		mgr := o.node.manager
		if j.parts[p.Digest] == nil {
			return j.fetchFromPeers(ctx, mgr, p)
		}
		c, err := mgr.Store.OpenFilesForWrite(ctx, j.parts[p.Digest].manifest, p.Files)
		if err != nil {
			return err
		}
		return c.Close()
	}
}

// place places the next attempt on new nodes, and stages the given ranks.
func (j *largeJob) place(staged ...int32) {
	gang := &pb.GangPlacement{JobId: j.job, Epoch: j.machine.State().Job(j.job).Epoch + 1}
	for range largeRanks / ranksPerNode {
		node := j.addNode()
		for range ranksPerNode {
			gang.Tasks = append(gang.Tasks, &pb.TaskPlacement{NodeId: node})
		}
	}
	gang.Tasks[0].Ports = []int32{20000}
	j.clock.now = j.clock.now.Add(time.Hour)
	j.clock.started = j.clock.now
	j.mustApply(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{gang}}}})
	st := j.machine.State()
	for _, rank := range staged {
		task := j.stageTask(j.buildAssignment(st, st.Task(state.TaskID(j.job, gang.Epoch, rank))))
		task.startSaver(j.t)
		j.tasks = append(j.tasks, task)
	}
	j.clock.now = j.clock.now.Add(time.Minute)
}

func (j *largeJob) crash() {
	j.endAttempt(exec.Exit{State: exec.Failed, Code: 137, Signal: 9})
	st := j.machine.State()
	for task := range st.JobTasks(j.job, st.Job(j.job).Epoch) {
		if !state.IsTaskTerminal(task.State) {
			report := &pb.TaskReport{TaskId: task.Id, Epoch: task.Epoch, State: pb.TaskState_TASK_STATE_FAILED, ExitCode: 137}
			j.mustApply(&pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: task.NodeId, Reports: []*pb.TaskReport{report}}}})
		}
	}
}

func (j *largeJob) checkDirectory(t *testing.T, task *treeTask, steps ...int) {
	const maxJournalRecordBytes = 4 << 20
	if size := proto.Size(task.assignment); size > maxJournalRecordBytes/4 {
		t.Errorf("the assignment has %d bytes, want at most a quarter of a journal record", size)
	}
	for _, step := range steps {
		shards, err := os.ReadDir(filepath.Join(task.files.dir, fmt.Sprint("step-", step)))
		if err != nil || len(shards) != largeRanks {
			t.Fatalf("step-%d has %d shards and the error %v, want %d shards", step, len(shards), err, largeRanks)
		}
	}
	if saves, _ := os.ReadDir(task.files.dir); len(saves) != len(steps) {
		t.Errorf("the directory has %v, want the steps %v", saves, steps)
	}
}

func TestCheckpointOfTwoTerabytesIsSavedRestoredAndSavedAgain(t *testing.T) {
	dir := fastTempDir(t)
	if testing.Short() || !canMountOnDemand(dir) {
		t.Skip("is slow, and needs root, FUSE and overlays")
	}
	zeroSum := blake3.Sum256(make([]byte, chunk.MaxSize))
	j := &largeJob{newTreeCluster(t, dir), slices.Repeat(zeroSum[:], largeShardBytes/chunk.MaxSize), map[chunk.Digest]*generatedPart{}}
	t.Cleanup(j.close)
	j.configure = j.connect
	j.submitJob(largeRanks, &pb.CheckpointSpec{Path: "out"}, nil)
	j.place()
	j.registerSave(1, 0, 1)
	j.registerSave(2, 0, 1, 2)
	j.registerSave(3, 0, 1, 2, 3)
	j.crash()

	j.place(0, largeRanks-1)
	for _, task := range j.tasks {
		j.checkDirectory(t, task, 1, 2, 3)
		shard := fmt.Sprintf(".new/shard-%d.dat", task.assignment.Task.Rank)
		task.files.writeWholeFile(shard, "")
		failOnError(t, os.Truncate(filepath.Join(task.files.dir, shard), largeShardBytes))
		task.files.setModTime(shard)
		task.files.rename(".new", "step-4")
		task.scanCheckpointDir(false)
	}
	j.registerSave(1, 3, 2, 3, 4)
	newest := state.NewestUsableStep(j.machine.State().SavedSteps(j.job))
	if newest.Step != 4 || len(j.skipped) > 0 {
		t.Fatalf("the newest usable step is %d, want 4; the agents reported:\n%s", newest.Step, strings.Join(j.skipped, "\n"))
	}
	for _, part := range newest.Ranks {
		if shards := part.SizeBytes / largeShardBytes; shards != 3 {
			t.Errorf("the part of rank %d has %d shards, want 3", part.Rank, shards)
		}
	}
	j.crash()

	j.place(7)
	j.checkDirectory(t, j.tasks[0], 2, 3, 4)
}
