package controller

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

func TestJobCleanupKeepsJobsWithRetainedCheckpoints(t *testing.T) {
	for retention, want := range map[time.Duration][]string{
		0:                {"plain-0", "plain-1", "plain-2"},
		time.Millisecond: {"single", "tune", "plain-0", "plain-1", "plain-2"},
	} {
		x := state.Begin(state.New(), 1, 1000)
		x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: 7})
		x.PutSchedulerConfig(&pb.SchedulerConfig{CheckpointRetentionMs: retention.Milliseconds()})
		finishedMS := int64(0)
		finish := func(id, parent string, count int32) {
			j := &pb.Job{Id: id, Parent: parent, Spec: &pb.JobSpec{Name: id}, SubmitIndex: 1, SubmitOrdinal: x.NextSubmitOrdinal(), State: pb.JobState_JOB_STATE_PENDING}
			if count > 0 {
				j.Spec.Array = &pb.ArraySpec{Count: count}
			}
			x.PutJob(state.CopyJob(j))
			finishedMS++
			j.State, j.FinishedMs = pb.JobState_JOB_STATE_CANCELLED, finishedMS
			if f := x.PutJob(j); f != nil {
				t.Fatalf("PutJob() = %v, want no fault", f)
			}
		}
		finish("single", "", 0)
		finish("tune", "", 1)
		finish(state.ChildJobID("tune", 0), "tune", 0)
		x.PutCheckpoint(&pb.Checkpoint{JobId: "single"})
		x.PutCheckpoint(&pb.Checkpoint{JobId: state.ChildJobID("tune", 0)})
		for i := range 5 {
			finish(fmt.Sprint("plain-", i), "", 0)
		}
		finish("sweep", "", 100)
		st := x.Commit()
		before, _, deleted := New(Config{MaxRetainedJobs: 2}, st, 0).findExpiredJobs()
		for j := range st.FinishedJobs() {
			if j.FinishedMs < before {
				deleted = append(deleted, j.Id)
			}
		}
		if !slices.Equal(deleted, want) {
			t.Errorf("findExpiredJobs() with a retention of %s selected %v, want %v", retention, deleted, want)
		}
	}
}

func TestCheckpointsOfUserWithMostStorageAreEvictedFirst(t *testing.T) {
	sweep := &pb.JobSpec{Array: &pb.ArraySpec{Count: 4}}
	jobs := []*pb.Job{{Id: "train", User: "ann"}, {Id: "sweep-1", User: "bob", Spec: sweep}, {Id: "sweep-2", User: "bob", Spec: sweep}}
	if got, want := retainJobs(jobs, 0, 8), map[string]bool{"train": true, "sweep-1": false, "sweep-2": true}; !maps.Equal(got, want) {
		t.Errorf("retainJobs() = %v, want %v", got, want)
	}
}

// stateWithOldResults returns a state in which node n lacks the given space. The jobs a, b and c have finished a
// year ago, in that order. Jobs a and b have a checkpoint of 100 bytes on n, and job c has written files there.
func stateWithOldResults(t *testing.T, version uint32, missingBytes int64, config *pb.SchedulerConfig) *state.State {
	x := state.Begin(state.New(), 1, (365 * 24 * time.Hour).Milliseconds())
	x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: version})
	x.PutSchedulerConfig(config)
	node := &pb.Node{Id: "n", Name: "n", State: pb.NodeState_NODE_STATE_READY, LocalData: &pb.LocalData{MissingDiskBytes: missingBytes}}
	if f := x.PutNode(node); f != nil {
		t.Fatal(f)
	}
	for i, id := range []string{"a", "b", "c"} {
		j := &pb.Job{Id: id, Spec: &pb.JobSpec{Name: id}, SubmitIndex: 1, SubmitOrdinal: x.NextSubmitOrdinal()}
		j.State = pb.JobState_JOB_STATE_PENDING
		x.PutJob(state.CopyJob(j))
		j.State = pb.JobState_JOB_STATE_CANCELLED
		j.FinishedMs = int64(i + 1)
		if f := x.PutJob(j); f != nil {
			t.Fatal(f)
		}
		if id != "c" {
			x.PutCheckpoint(&pb.Checkpoint{JobId: id, SizeBytes: 100, NodeIds: []string{"n"}})
			continue
		}
		name := state.WrittenFilesArtifact(j, 0)
		x.PutArtifactVersion(&pb.ArtifactVersion{Artifact: name, Version: 1, JobId: id, KeepMs: 1, NodeIds: []string{"n"}})
		x.PutArtifact(&pb.Artifact{Name: name, Newest: 1})
	}
	return x.Commit()
}

func TestResultsExpireOnlyWithSettingOrOldStateVersion(t *testing.T) {
	for _, c := range []struct {
		version       uint32
		retentionMS   int64
		jobs, expired int
	}{{11, 0, 0, 0}, {11, 1000, 3, 0}, {10, 0, 3, 1}} {
		ctl := New(Config{}, stateWithOldResults(t, c.version, 0, &pb.SchedulerConfig{CheckpointRetentionMs: c.retentionMS}), 0)
		_, jobs, _ := ctl.findExpiredJobs()
		if versions := ctl.findExpiredVersions(); jobs != c.jobs || len(versions) != c.expired {
			t.Errorf("%+v: %d jobs and %d versions have expired", c, jobs, len(versions))
		}
		if lasting := ctl.lastingWrittenVersions(0); len(lasting) > 0 {
			t.Errorf("%+v: lastingWrittenVersions(0) = %v, want none", c, lasting)
		}
	}
}

func TestLowDiskDeletesOnlyEnoughOfTheOldestResults(t *testing.T) {
	const years = 1000 * 24 * time.Hour
	for _, c := range []struct {
		missing, retentionMS int64
		want                 string
	}{{missing: 0}, {missing: 100, want: "a"}, {missing: 101, want: "ab"}, {missing: 999, want: "abc"},
		{missing: 999, retentionMS: years.Milliseconds()}} {
		st := stateWithOldResults(t, 11, c.missing, &pb.SchedulerConfig{CheckpointRetentionMs: c.retentionMS})
		got := ""
		for _, job := range New(Config{}, st, 0).planLowDisk(lowDiskPlan{}).jobs {
			got += job.JobId
		}
		if got != c.want {
			t.Errorf("%+v: planLowDisk() archives %q", c, got)
		}
	}
}

func TestLowDiskDeletesAResultOnlyIfNoOtherNodeCanKeepIt(t *testing.T) {
	for name, c := range map[string]struct {
		other     *pb.LocalData
		isDrained bool
		hasCopy   bool // of job a
		isMoving  bool
		isStalled bool
		isRecent  bool
		want      string
	}{
		"other copy":         {hasCopy: true, want: "delete a on n; "},
		"both lack space":    {hasCopy: true, other: &pb.LocalData{MissingDiskBytes: 1}, want: "delete a on m; "},
		"other has space":    {other: &pb.LocalData{SpareDiskBytes: 100}, want: "move a to m; "},
		"younger job fits":   {other: &pb.LocalData{SpareDiskBytes: 99}, want: "move c to m; "},
		"fetch is under way": {other: &pb.LocalData{SpareDiskBytes: 1}, isMoving: true, want: "move a to m; "},
		"fetch never ends":   {other: &pb.LocalData{SpareDiskBytes: 1}, isMoving: true, isStalled: true, want: "move c to m; "},
		"other is full":      {other: &pb.LocalData{MissingDiskBytes: 1}, want: "archive a; "},
		"drained copy":       {hasCopy: true, isDrained: true, want: "archive b; "},
		"recent jobs":        {hasCopy: true, isRecent: true},
	} {
		st := stateWithOldResults(t, 11, 100, &pb.SchedulerConfig{})
		x := state.Begin(st, 2, st.TimeMS())
		other := &pb.Node{Id: "m", Name: "m", State: pb.NodeState_NODE_STATE_READY, LocalData: c.other}
		if c.isDrained {
			other.Drain = &pb.Drain{}
		}
		if f := x.PutNode(other); f != nil {
			t.Fatal(f)
		}
		if c.hasCopy {
			x.PutCheckpoint(&pb.Checkpoint{JobId: "a", SizeBytes: 100, NodeIds: []string{"m", "n"}})
		}
		for j := range st.FinishedJobs() {
			if c.isRecent {
				j = state.CopyJob(j)
				j.FinishedMs = st.TimeMS()
				x.PutJob(j)
			}
		}
		var previous lowDiskPlan
		key := stored.PartKey(&pb.Checkpoint{JobId: "a"})
		if c.isMoving {
			previous.moves = map[stored.Key]string{key: "m"}
		}
		if c.isStalled {
			previous.movingSince = map[stored.Key]time.Duration{key: -maxMoveTime}
		}
		plan := New(Config{}, x.Commit(), 0).planLowDisk(previous)
		got := ""
		for _, deleted := range plan.copies {
			got += fmt.Sprintf("delete %s on %s; ", deleted.Content.JobId, deleted.NodeId)
		}
		for key, node := range plan.moves {
			got += fmt.Sprintf("move %s to %s; ", cmp.Or(key.JobID, "c"), node)
		}
		for _, job := range plan.jobs {
			got += fmt.Sprintf("archive %s; ", job.JobId)
		}
		if got != c.want {
			t.Errorf("%s: the plan is %q, want %q", name, got, c.want)
		}
	}
}

func TestResultsKeepAPoolHostForALimitedTime(t *testing.T) {
	for _, c := range []struct {
		days      int64
		hasOutput bool
		archived  int
	}{{6, false, 0}, {7, false, 3}, {7, true, 0}} {
		st := stateWithOldResults(t, 11, 0, &pb.SchedulerConfig{})
		x := state.Begin(st, 2, st.TimeMS())
		node := state.CopyNode(st.Node("n"))
		node.Drain = &pb.Drain{ForPool: true, SinceMs: st.TimeMS() - c.days*dayMS}
		if f := x.PutNode(node); f != nil {
			t.Fatal(f)
		}
		if c.hasOutput {
			x.PutArtifactVersion(&pb.ArtifactVersion{Artifact: "model", Version: 1, NodeIds: []string{"n"}})
		}
		if jobs := New(Config{}, x.Commit(), 0).planLowDisk(lowDiskPlan{}).jobs; len(jobs) != c.archived {
			t.Errorf("%+v: planLowDisk() archives %v", c, jobs)
		}
	}
}

func TestScanOfFinishedJobsWaitsUnlessThereIsABacklog(t *testing.T) {
	c := New(Config{}, stateWithOldResults(t, 11, 0, &pb.SchedulerConfig{CheckpointRetentionMs: 1}), 0)
	l := &housekeepingLoop{scanAt: time.Minute}
	if before, old, named := l.scanJobs(c, false); before != 0 || old+len(named) > 0 {
		t.Errorf("an early scanJobs() = %d, %d, %v, want no jobs", before, old, named)
	}
	if _, old, _ := l.scanJobs(c, true); old != 3 {
		t.Errorf("scanJobs() with a backlog found %d jobs, want 3", old)
	}
}

// BenchmarkRetainedResults measures the scans of a cluster that has reached its limits of jobs with results.
func BenchmarkRetainedResults(b *testing.B) {
	x := state.Begin(state.New(), 1, (365 * 24 * time.Hour).Milliseconds())
	x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: 11})
	x.PutNode(&pb.Node{Id: "n", Name: "n", State: pb.NodeState_NODE_STATE_READY, LocalData: &pb.LocalData{MissingDiskBytes: 1}})
	for i := range maxCheckpointedJobs + maxJobsWithFiles {
		j := &pb.Job{Id: fmt.Sprint("j-", i), User: fmt.Sprint(i % 100), Spec: &pb.JobSpec{Name: "j"}, SubmitIndex: 1}
		j.SubmitOrdinal = x.NextSubmitOrdinal()
		j.State = pb.JobState_JOB_STATE_PENDING
		x.PutJob(state.CopyJob(j))
		j.State = pb.JobState_JOB_STATE_CANCELLED
		j.FinishedMs = int64(i + 1)
		if i >= maxCheckpointedJobs {
			j.FilesNotice = "only on a node"
		} else {
			x.PutCheckpoint(&pb.Checkpoint{JobId: j.Id, SizeBytes: 1, NodeIds: []string{"n"}})
		}
		x.PutJob(j)
		if i < maxOldWrittenVersions {
			x.PutArtifactVersion(&pb.ArtifactVersion{Artifact: state.WrittenFilesArtifact(j, 0), Version: 1, JobId: j.Id, KeepMs: 1})
		}
	}
	c := New(Config{}, x.Commit(), 0)
	for name, scan := range map[string]func(){
		"jobs":     func() { c.findExpiredJobs() },
		"versions": func() { c.findExpiredVersions() },
		"low disk": func() { c.planLowDisk(lowDiskPlan{}) },
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				scan()
			}
		})
	}
}
