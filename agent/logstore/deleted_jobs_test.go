package logstore

import (
	"log/slog"
	"testing"
	"time"

	"llmos/agent/exec"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

var (
	rulesWithDeletedJob = &pb.LogRules{DeletedJobs: []*pb.DeletedJob{{JobId: "a-1", FirstEpoch: 5}}}
	isDeletedTask       = map[string]bool{
		"a-1.e5.r0": true, "a-1_7.e6.r1": true,
		"a-1.e4.r0": false, "a-10.e5.r0": false, "a-1_7-1.e5.r0": false, "a-1.e5.r0-1.e5.r0": false,
	}
)

func TestPruneRemovesOnlyTaskDirsOfDeletedJobs(t *testing.T) {
	for _, isHeld := range []bool{false, true} {
		site := taskenv.Site{TasksDir: t.TempDir()}
		retention := NewTaskDirRetention(site, slog.New(slog.DiscardHandler))
		for id := range isDeletedTask {
			if err := site.RecordExit(id, exec.Exit{State: exec.Succeeded, EndedMS: time.Now().UnixMilli()}); err != nil {
				t.Fatal(err)
			}
			if isHeld {
				if err := exec.RetainWorkdir(site.TaskDir(id)); err != nil {
					t.Fatal(err)
				}
			}
			retention.RetireTask(id, "")
		}
		retention.Prune(rulesWithDeletedJob, 0)
		for id, want := range isDeletedTask {
			if got := !pathExists(site.TaskDir(id)); got != want {
				t.Errorf("Prune() deleted the directory of %s (held: %t): %t, want %t", id, isHeld, got, want)
			}
		}
	}
}

func TestPruneRemovesOnlyReplicasOfDeletedJobs(t *testing.T) {
	for kind, replicas := range newReplicaStores(t, t.TempDir()) {
		for id := range isDeletedTask {
			piece := newLogPiece(t, 0, "text\n", true)
			piece.TaskId = id
			if _, err := replicas.appendPiece(t.Context(), "n-1", piece); err != nil {
				t.Fatal(err)
			}
		}
		if deleted, err := replicas.prune(t.Context(), rulesWithDeletedJob, time.Now(), 0); deleted != 2 || err != nil {
			t.Errorf("%s: prune() = %d, %v, want 2 deleted segments", kind, deleted, err)
		}
		for info, err := range replicas.store.List(t.Context(), "") {
			if err != nil || newDeletedJobSet(rulesWithDeletedJob).hasTask(taskFromSegmentKey(info.Name)) {
				t.Errorf("%s: List() returned %s, %v, want no segment of the deleted job", kind, info.Name, err)
			}
		}
	}
}
