package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestZeroedJournalWithRunningTaskIsRejected(t *testing.T) {
	dir := t.TempDir()
	r := newRig(t, dir)
	r.desire(shellTask(first, "sleep 1000"))
	r.await(first, running)
	r.close()
	if err := os.WriteFile(filepath.Join(dir, journalDirName, "log"), make([]byte, 300), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := openJournal(dir, quiet); err == nil || !strings.Contains(err.Error(), "the entry of the running task "+first+" is unreadable") {
		t.Fatalf("got %v", err)
	}
	r.endTasks()
	j, err := openJournal(dir, quiet)
	if err != nil {
		t.Fatal(err)
	}
	j.Close()
}

func TestNewTaskWaitsForTaskMissingFromJournal(t *testing.T) {
	dir := t.TempDir()
	r := newRig(t, dir)
	r.desire(shellTask(first, "sleep 1000"))
	r.await(first, running)
	r.close()
	if err := os.RemoveAll(filepath.Join(dir, journalDirName)); err != nil {
		t.Fatal(err)
	}
	again := newRig(t, dir)
	again.desire(shellTask(second, "test -e "+filepath.Join(r.site.TaskDir(first), "exit.json")))
	if report := again.await(second, succeeded, failed); report.GetState() != succeeded {
		t.Fatalf("the new task started before the old task ended: %v", report)
	}
}
