package agent

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"llmos/agent/exec/procfs"
	"llmos/agent/exec/tasklog"
	"llmos/agent/journal"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
	"llmos/transport/datadir"
)

const (
	stateRunning   = pb.TaskState_TASK_STATE_RUNNING
	stateSucceeded = pb.TaskState_TASK_STATE_SUCCEEDED
	stateFailed    = pb.TaskState_TASK_STATE_FAILED
	stateStopped   = pb.TaskState_TASK_STATE_STOPPED
	stateLost      = pb.TaskState_TASK_STATE_LOST
)

const (
	firstTaskID  = "j-1.e1.r0"
	secondTaskID = "j-1.e2.r0"
)

func (r *testAgent) readTaskLog(id string) string {
	reader := tasklog.NewReader(r.site.TaskDir(id), 0)
	defer reader.Close()
	var b strings.Builder
	for {
		c, ok, err := reader.Next()
		if err != nil {
			r.t.Fatal(err)
		}
		if !ok {
			return b.String()
		}
		b.Write(c.Data)
	}
}

func TestAgentRunsTaskAndReportsItsResult(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	r.assignTasks(shellTask(firstTaskID, "echo hello; exit 4"))
	report := r.waitForState(firstTaskID, stateFailed)
	if report.GetExitCode() != 4 || report.GetReason() != "exit 4" || report.GetStartedMs() == 0 || report.GetEpoch() != 1 {
		t.Fatalf("task report = %v, want exit code 4, a start time and epoch 1", report)
	}
	if out := r.readTaskLog(firstTaskID); out != "hello\n" {
		t.Fatalf("the task's log = %q, want %q", out, "hello\n")
	}
	r.forgetTasks(firstTaskID)
	wait.For(t, "the task to be forgotten", func() bool {
		known, _ := r.journal.Assignments()
		_, err := os.Stat(filepath.Join(r.site.TaskDir(firstTaskID), "spec.json"))
		return len(known) == 0 && len(r.supervisor.taskReports()) == 0 && os.IsNotExist(err)
	})
	if out := r.readTaskLog(firstTaskID); out != "hello\n" {
		t.Fatalf("the log of the forgotten task = %q, want %q", out, "hello\n")
	}
}

func TestStoppedTaskIsReportedAsStopped(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	a := shellTask(firstTaskID, "trap 'exit 0' TERM; echo ready; while :; do sleep 0.05; done")
	r.assignTasks(a)
	r.waitForState(firstTaskID, stateRunning)
	r.waitForReadyLog(firstTaskID)
	stop := shellTask(firstTaskID, "")
	stop.Task.Desired = pb.TaskDesired_TASK_DESIRED_STOP
	r.assignTasks(stop)
	if report := r.waitForState(firstTaskID, stateStopped, stateSucceeded, stateFailed); report.GetState() != stateStopped {
		t.Fatalf("task report after the stop request = %v, want STOPPED", report)
	}
}

func TestTaskStoppedBeforeStartNeverRuns(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	a := shellTask(firstTaskID, "echo ran")
	a.Task.Desired = pb.TaskDesired_TASK_DESIRED_STOP
	r.assignTasks(a)
	if report := r.waitForState(firstTaskID, stateStopped); report.GetStartedMs() != 0 {
		t.Fatalf("report of a task that was stopped before its start = %v, want no start time", report)
	}
	r.assignTasks(shellTask(firstTaskID, "echo ran"))
	r.assignTasks()
	wait.For(t, "the task to be forgotten", func() bool { return len(r.supervisor.taskReports()) == 0 })
	if out := r.readTaskLog(firstTaskID); out != "" {
		t.Fatalf("the stopped task printed %q, want it never to run", out)
	}
}

func TestRestartedAgentAdoptsRunningTask(t *testing.T) {
	dir := t.TempDir()
	gate := filepath.Join(t.TempDir(), "gate")
	if err := syscall.Mkfifo(gate, 0o600); err != nil {
		t.Fatal(err)
	}
	r := newTestAgent(t, dir)
	task := shellTask(firstTaskID, "echo before; read x < "+gate+"; echo after; exit 7")
	r.assignTasks(task)
	start := r.waitForState(firstTaskID, stateRunning).GetStartedMs()
	r.stopSupervisor()
	again := newTestAgent(t, dir)
	if report := again.waitForState(firstTaskID, stateRunning); report.GetStartedMs() != start {
		t.Fatalf("report of the adopted task = %v, want the original start time %d", report, start)
	}
	if list := again.supervisor.taskReports(); len(list) != 1 || list[0].GetState() != stateRunning {
		t.Fatalf("taskReports() after the restart = %v, want one running task", list)
	}
	again.assignTasks(task)
	if err := os.WriteFile(gate, []byte("go\n"), 0); err != nil {
		t.Fatal(err)
	}
	if report := again.waitForState(firstTaskID, stateFailed); report.GetExitCode() != 7 {
		t.Fatalf("report of the adopted task = %v, want exit code 7", report)
	}
	if out := again.readTaskLog(firstTaskID); out != "before\nafter\n" {
		t.Fatalf("the task's log = %q, want %q from a single run", out, "before\nafter\n")
	}
}

// A task that was being prepared when its agent exited is started by the next agent. After a
// reboot, the agent cannot know whether the task ran, so it reports the task as lost and never
// starts it.
func TestUnstartedTaskRestartsUnlessHostRebooted(t *testing.T) {
	for _, stage := range []string{"no directory", "directory", "spec"} {
		for _, boot := range []string{procfs.BootID(), "an earlier boot"} {
			t.Run(stage+", "+boot, func(t *testing.T) {
				dir := t.TempDir()
				task := shellTask(firstTaskID, "echo ran")
				writeJournal(t, dir, boot, task)
				s := taskenv.Site{TasksDir: createDir(t, filepath.Join(dir, tasksDirName)), NodeName: "n1"}
				switch stage {
				case "directory":
					createDir(t, s.TaskDir(firstTaskID))
				case "spec":
					if _, err := s.Prepare(task, 1); err != nil {
						t.Fatal(err)
					}
				}
				r := newTestAgent(t, dir)
				r.assignTasks(task)
				report := r.waitForState(firstTaskID, stateLost, stateSucceeded)
				if boot == procfs.BootID() {
					if report.GetState() != stateSucceeded || r.readTaskLog(firstTaskID) != "ran\n" {
						t.Fatalf("task report after an agent restart = %v with the log %q, want SUCCEEDED and the output of one run", report, r.readTaskLog(firstTaskID))
					}
					return
				}
				if report.GetState() != stateLost || !strings.Contains(report.GetReason(), "before the task was started") {
					t.Fatalf("task report after a reboot = %v, want LOST before the task was started", report)
				}
				r.assignTasks(task)
				r.assignAndWait(task)
				if out := r.readTaskLog(firstTaskID); out != "" {
					t.Fatalf("the lost task printed %q, want it never to run", out)
				}
			})
		}
	}
}

// writeJournal writes the journal of an agent that exited, during the given boot, right after it
// received the task.
func writeJournal(t *testing.T, dir, boot string, task *pb.Assignment) {
	t.Helper()
	j, err := journal.Open(createDir(t, filepath.Join(dir, journalDirName)))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(j.RecordBootID(boot), j.RecordAssignments(7, []*pb.Assignment{task}), j.Close()); err != nil {
		t.Fatal(err)
	}
}

// assignAndWait sends the task as the desired state, and waits until the supervisor has processed
// that state.
func (r *testAgent) assignAndWait(task *pb.Assignment) {
	r.assignTasks(task)
	index := r.index
	wait.For(r.t, "the supervisor to process the desired state", func() bool { return r.supervisor.seenIndex.Load() == index })
}

func createDir(t *testing.T, dir string) string {
	t.Helper()
	if err := os.MkdirAll(dir, 0o711); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestOldAttemptExitsBeforeNewAttemptStarts(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	evidence := filepath.Join(t.TempDir(), "evidence")
	old := shellTask(firstTaskID, "trap 'sleep 0.2; echo old-end >> "+evidence+"; exit 0' TERM; echo ready; while :; do sleep 0.05; done")
	r.assignTasks(old)
	r.waitForState(firstTaskID, stateRunning)
	r.waitForReadyLog(firstTaskID)
	r.assignTasks(shellTask(secondTaskID, "echo new-start >> "+evidence))
	r.waitForState(secondTaskID, stateSucceeded)
	got, err := os.ReadFile(evidence)
	if err != nil || string(got) != "old-end\nnew-start\n" {
		t.Fatalf("the attempts wrote %q (error %v), want old-end before new-start", got, err)
	}
}

func TestTaskNoLongerAssignedToNodeIsStopped(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	r.assignTasks(shellTask(firstTaskID, "sleep 60"))
	r.waitForState(firstTaskID, stateRunning)
	r.assignTasks()
	r.waitForState(firstTaskID, stateStopped)
}

func TestTaskStartFailureIsReportedWithReason(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	a := shellTask(firstTaskID, "")
	a.Role.Workdir = "/no/such/folder"
	r.assignTasks(a)
	report := r.waitForState(firstTaskID, stateFailed)
	if want := "working directory /no/such/folder does not exist on node n1"; report.GetReason() != want || report.GetExitCode() != 125 {
		t.Fatalf("task report = %v, want exit code 125 and the reason %q", report, want)
	}
}

// A suspended shim does not respond to a restarted agent. The agent must still be able to stop the
// shim's task.
func TestRestartedAgentStopsTaskOfSuspendedShim(t *testing.T) {
	dir := t.TempDir()
	r := newTestAgent(t, dir)
	r.assignTasks(shellTask(firstTaskID, "sleep 1000"))
	r.waitForState(firstTaskID, stateRunning)
	r.stopSupervisor()
	var claim struct {
		PID int `json:"pid"`
	}
	if found, err := datadir.ReadJSON(filepath.Join(r.site.TaskDir(firstTaskID), "claim"), &claim); err != nil || !found {
		t.Fatalf("ReadJSON() of the shim's claim = %t, %v; want true, nil", found, err)
	}
	if err := syscall.Kill(claim.PID, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Kill(claim.PID, syscall.SIGCONT) })
	again := newTestAgent(t, dir)
	stop := shellTask(firstTaskID, "")
	stop.Task.Desired = pb.TaskDesired_TASK_DESIRED_STOP
	again.assignTasks(stop)
	if report := again.waitForState(firstTaskID, stateStopped, stateLost, stateFailed); report.GetState() != stateStopped {
		t.Fatalf("report of the suspended shim's task = %v, want STOPPED", report)
	}
}
