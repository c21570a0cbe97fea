package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestZeroedJournalWithRunningTaskIsRejected(t *testing.T) {
	dir := t.TempDir()
	r := newTestAgent(t, dir)
	r.assignTasks(shellTask(firstTaskID, "sleep 1000"))
	r.waitForState(firstTaskID, stateRunning)
	r.stopSupervisor()
	if err := os.WriteFile(filepath.Join(dir, journalDirName, "log"), make([]byte, 300), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := openJournal(dir, discardLogger); err == nil || !strings.Contains(err.Error(), "the entry of the running task "+firstTaskID+" is unreadable") {
		t.Fatalf("openJournal() on a zeroed log = %v, want an error that the running task's entry is unreadable", err)
	}
	r.killTasks()
	j, err := openJournal(dir, discardLogger)
	if err != nil {
		t.Fatal(err)
	}
	j.Close()
}

func TestNewTaskWaitsForTaskMissingFromJournal(t *testing.T) {
	dir := t.TempDir()
	r := newTestAgent(t, dir)
	r.assignTasks(shellTask(firstTaskID, "sleep 1000"))
	r.waitForState(firstTaskID, stateRunning)
	r.stopSupervisor()
	if err := os.RemoveAll(filepath.Join(dir, journalDirName)); err != nil {
		t.Fatal(err)
	}
	again := newTestAgent(t, dir)
	again.assignTasks(shellTask(secondTaskID, "test -e "+filepath.Join(r.site.TaskDir(firstTaskID), "exit.json")))
	if report := again.waitForState(secondTaskID, stateSucceeded, stateFailed); report.GetState() != stateSucceeded {
		t.Fatalf("report of the new task = %v, want SUCCEEDED, which shows that the old task ended first", report)
	}
}
