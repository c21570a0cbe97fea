package agent

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"llmos/agent/exec"
	"llmos/agent/journal"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// This file handles tasks that have a directory but no journal entry.

// openJournal opens the journal in a data directory. A task starts only after its journal write is
// synced, so a running task without an entry proves that an incomplete last write is corruption.
func openJournal(dataDir string, log *slog.Logger) (*journal.Journal, error) {
	return journal.OpenChecked(filepath.Join(dataDir, journalDirName), func(kept []*pb.Assignment) error {
		site := taskenv.Site{TasksDir: filepath.Join(dataDir, tasksDirName)}
		known := map[string]bool{}
		for _, a := range kept {
			id := a.GetTask().GetId()
			known[id], known[site.LinkedProcessDir(id)] = true, true
		}
		entries, err := os.ReadDir(site.TasksDir)
		if err != nil {
			return fmt.Errorf("the last write is incomplete, and the tasks cannot be listed: %w", err)
		}
		for _, e := range entries {
			if !known[e.Name()] && exec.IsRunning(site.RecordDir(e.Name())) {
				return fmt.Errorf("the entry of the running task %s is unreadable", e.Name())
			}
		}
		log.Warn("discarding the incomplete last write to the journal, which a crash or power loss interrupted")
		return nil
	})
}

// killUnjournaledTasks kills the given tasks in the background. reconcile.Plan delays conflicting
// tasks until the kills are complete.
func (sup *supervisor) killUnjournaledTasks(ctx context.Context, ids []string) {
	sup.unjournaled = slices.Clone(ids)
	for _, id := range ids {
		sup.work.Go(func() {
			sup.log.Warn("killing a task that has no journal entry", "task", id)
			if sup.runner.killAndWait(ctx, id); ctx.Err() == nil {
				sup.post(unjournaledTaskEndedEvent{id})
			}
		})
	}
}
