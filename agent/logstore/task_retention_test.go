package logstore

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"llmos/agent/exec"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

func TestRetentionKeepsOnlyNewestFinishedTasks(t *testing.T) {
	s := taskenv.Site{TasksDir: t.TempDir()}
	const limit = 200
	c := NewTaskDirRetention(s, slog.New(slog.DiscardHandler))
	c.maxTasks = limit
	name := func(i int) string { return fmt.Sprintf("j-%05d", i) }
	for i := range limit + 3 {
		if err := s.RecordExit(name(i), exec.Exit{State: exec.Succeeded, EndedMS: int64(i)}); err != nil {
			t.Fatal(err)
		}
		c.RetireTask(name(i), "")
	}
	entries, err := os.ReadDir(s.TasksDir)
	if err != nil || len(entries) != limit {
		t.Fatalf("the node keeps %d task directories (error %v), want %d", len(entries), err, limit)
	}
	if _, err := os.Stat(s.TaskDir(name(2))); !os.IsNotExist(err) {
		t.Errorf("Stat() of the oldest task directory returned %v, want it deleted", err)
	}
	again := NewTaskDirRetention(s, slog.New(slog.DiscardHandler))
	again.maxTasks = limit
	if orphans := again.LoadEndedTasks(nil); len(orphans) != 0 || len(again.retained) != limit || again.retained[0] != name(3) {
		t.Errorf("LoadEndedTasks() returned the orphans %v and retained %d tasks from %q, want no orphans and %d from %q",
			orphans, len(again.retained), again.retained[0], limit, name(3))
	}
}

// TestRetentionFollowsQueueLogLimits checks that the directories of finished tasks are deleted
// according to their queue's limits on log age and size, and when the disk needs space. The newest
// few directories always stay.
func TestRetentionFollowsQueueLogLimits(t *testing.T) {
	rules := &pb.LogRules{Queues: map[string]*pb.LogBounds{"brief": {KeepMs: 60_000}, "small": {SizeBytes: 5000}}}
	for _, c := range []struct {
		need int64
		left int
		want string // the oldest remaining task
	}{{0, 12 + 5 + 15, "brief-08"}, {1 << 40, minEndedTasks, "other-10"}} {
		s := taskenv.Site{TasksDir: t.TempDir()}
		clean := NewTaskDirRetention(s, slog.New(slog.DiscardHandler))
		for _, queue := range []string{"brief", "small", "other"} {
			for i := range 20 {
				id := fmt.Sprintf("%s-%02d", queue, i)
				ended := time.Now()
				if queue == "brief" && i < 8 || queue == "other" && i < 5 {
					ended = ended.Add(-8 * 24 * time.Hour)
				}
				log := filepath.Join(s.TaskDir(id), "log")
				if err := errors.Join(s.RecordExit(id, exec.Exit{State: exec.Succeeded, EndedMS: ended.UnixMilli()}), os.MkdirAll(log, 0o700),
					os.WriteFile(filepath.Join(log, fmt.Sprintf("%020d.log", 0)), make([]byte, 1000), 0o600)); err != nil {
					t.Fatal(err)
				}
				clean.RetireTask(id, queue)
			}
		}
		clean.Prune(rules, c.need)
		entries, err := os.ReadDir(s.TasksDir)
		if err != nil || len(entries) != c.left || len(clean.retained) != c.left || clean.retained[0] != c.want {
			t.Errorf("pruning to free %d bytes left %d tasks (error %v) from %s, want %s as the oldest of %d: %v",
				c.need, len(entries), err, clean.retained[0], c.want, c.left, clean.retained)
		}
	}
}
