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
	"llmos/transport/datadir"
)

const (
	running   = pb.TaskState_TASK_STATE_RUNNING
	succeeded = pb.TaskState_TASK_STATE_SUCCEEDED
	failed    = pb.TaskState_TASK_STATE_FAILED
	stopped   = pb.TaskState_TASK_STATE_STOPPED
	lost      = pb.TaskState_TASK_STATE_LOST
)

const (
	first  = "j-1.e1.r0"
	second = "j-1.e2.r0"
)

func (r *rig) logOf(id string) string {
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
	r := newRig(t, t.TempDir())
	r.desire(shellTask(first, "echo hello; exit 4"))
	report := r.await(first, failed)
	if report.GetExitCode() != 4 || report.GetReason() != "exit 4" || report.GetStartedMs() == 0 || report.GetEpoch() != 1 {
		t.Fatalf("report %v", report)
	}
	if out := r.logOf(first); out != "hello\n" {
		t.Fatalf("log %q", out)
	}
	r.forget(first)
	eventually(t, "the task is forgotten", func() bool {
		known, _ := r.journal.Assignments()
		_, err := os.Stat(filepath.Join(r.site.TaskDir(first), "spec.json"))
		return len(known) == 0 && len(r.supervisor.taskReports()) == 0 && os.IsNotExist(err)
	})
	if out := r.logOf(first); out != "hello\n" {
		t.Fatalf("log after forgetting %q", out)
	}
}

func TestStoppedTaskIsReportedAsStopped(t *testing.T) {
	r := newRig(t, t.TempDir())
	a := shellTask(first, "trap 'exit 0' TERM; echo up; while :; do sleep 0.05; done")
	r.desire(a)
	r.await(first, running)
	eventually(t, "the trap is set", func() bool { return r.logOf(first) == "up\n" })
	stop := shellTask(first, "")
	stop.Task.Desired = pb.TaskDesired_TASK_DESIRED_STOP
	r.desire(stop)
	if report := r.await(first, stopped, succeeded, failed); report.GetState() != stopped {
		t.Fatalf("report %v", report)
	}
}

func TestTaskStoppedBeforeStartNeverRuns(t *testing.T) {
	r := newRig(t, t.TempDir())
	a := shellTask(first, "echo ran")
	a.Task.Desired = pb.TaskDesired_TASK_DESIRED_STOP
	r.desire(a)
	if report := r.await(first, stopped); report.GetStartedMs() != 0 {
		t.Fatalf("report %v", report)
	}
	r.desire(shellTask(first, "echo ran"))
	r.desire()
	eventually(t, "cleaned", func() bool { return len(r.supervisor.taskReports()) == 0 })
	if out := r.logOf(first); out != "" {
		t.Fatalf("it ran: %q", out)
	}
}

func TestRestartedAgentAdoptsRunningTask(t *testing.T) {
	dir := t.TempDir()
	gate := filepath.Join(t.TempDir(), "gate")
	if err := syscall.Mkfifo(gate, 0o600); err != nil {
		t.Fatal(err)
	}
	r := newRig(t, dir)
	task := shellTask(first, "echo before; read x < "+gate+"; echo after; exit 7")
	r.desire(task)
	start := r.await(first, running).GetStartedMs()
	r.close()
	again := newRig(t, dir)
	if report := again.await(first, running); report.GetStartedMs() != start {
		t.Fatalf("adopted with another start: %v, first %d", report, start)
	}
	if list := again.supervisor.taskReports(); len(list) != 1 || list[0].GetState() != running {
		t.Fatalf("hello would hold %v", list)
	}
	again.desire(task)
	if err := os.WriteFile(gate, []byte("go\n"), 0); err != nil {
		t.Fatal(err)
	}
	if report := again.await(first, failed); report.GetExitCode() != 7 {
		t.Fatalf("report %v", report)
	}
	if out := again.logOf(first); out != "before\nafter\n" {
		t.Fatalf("log %q: it was not started exactly once", out)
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
				task := shellTask(first, "echo ran")
				journalOf(t, dir, boot, task)
				s := taskenv.Site{TasksDir: mkdir(t, filepath.Join(dir, tasksDirName)), NodeName: "n1"}
				switch stage {
				case "directory":
					mkdir(t, s.TaskDir(first))
				case "spec":
					if _, err := s.Prepare(task, 1); err != nil {
						t.Fatal(err)
					}
				}
				r := newRig(t, dir)
				r.desire(task)
				report := r.await(first, lost, succeeded)
				if boot == procfs.BootID() {
					if report.GetState() != succeeded || r.logOf(first) != "ran\n" {
						t.Fatalf("report %v, log %q", report, r.logOf(first))
					}
					return
				}
				if report.GetState() != lost || !strings.Contains(report.GetReason(), "before the task was started") {
					t.Fatalf("report %v", report)
				}
				r.desire(task)
				r.await2(task)
				if out := r.logOf(first); out != "" {
					t.Fatalf("it ran: %q", out)
				}
			})
		}
	}
}

// journalOf writes the journal of an agent that exited, during the given boot, right after it
// received the task.
func journalOf(t *testing.T, dir, boot string, task *pb.Assignment) {
	t.Helper()
	j, err := journal.Open(mkdir(t, filepath.Join(dir, journalDirName)))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(j.RecordBootID(boot), j.RecordAssignments(7, []*pb.Assignment{task}), j.Close()); err != nil {
		t.Fatal(err)
	}
}

// await2 sends the task as the desired state again, and waits until the supervisor has processed
// that state.
func (r *rig) await2(task *pb.Assignment) {
	r.desire(task)
	index := r.index
	eventually(r.t, "the loop has seen the set", func() bool { return r.supervisor.seenIndex.Load() == index })
}

func mkdir(t *testing.T, dir string) string {
	t.Helper()
	if err := os.MkdirAll(dir, 0o711); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestOldAttemptExitsBeforeNewAttemptStarts(t *testing.T) {
	r := newRig(t, t.TempDir())
	evidence := filepath.Join(t.TempDir(), "evidence")
	old := shellTask(first, "trap 'sleep 0.2; echo old-end >> "+evidence+"; exit 0' TERM; echo up; while :; do sleep 0.05; done")
	r.desire(old)
	r.await(first, running)
	eventually(t, "the trap is set", func() bool { return r.logOf(first) == "up\n" })
	r.desire(shellTask(second, "echo new-start >> "+evidence))
	r.await(second, succeeded)
	got, err := os.ReadFile(evidence)
	if err != nil || string(got) != "old-end\nnew-start\n" {
		t.Fatalf("order %q (%v)", got, err)
	}
}

func TestTaskNoLongerAssignedToNodeIsStopped(t *testing.T) {
	r := newRig(t, t.TempDir())
	r.desire(shellTask(first, "sleep 60"))
	r.await(first, running)
	r.desire()
	r.await(first, stopped)
}

func TestTaskStartFailureIsReportedWithReason(t *testing.T) {
	r := newRig(t, t.TempDir())
	a := shellTask(first, "")
	a.Role.Workdir = "/no/such/folder"
	r.desire(a)
	report := r.await(first, failed)
	if want := "working directory /no/such/folder does not exist on node n1"; report.GetReason() != want || report.GetExitCode() != 125 {
		t.Fatalf("report %v, want %q", report, want)
	}
}

// A suspended shim does not respond to a restarted agent. The agent must still be able to stop the
// shim's task.
func TestRestartedAgentStopsTaskOfSuspendedShim(t *testing.T) {
	dir := t.TempDir()
	r := newRig(t, dir)
	r.desire(shellTask(first, "sleep 1000"))
	r.await(first, running)
	r.close()
	var claim struct {
		PID int `json:"pid"`
	}
	if found, err := datadir.ReadJSON(filepath.Join(r.site.TaskDir(first), "claim"), &claim); err != nil || !found {
		t.Fatal(found, err)
	}
	if err := syscall.Kill(claim.PID, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Kill(claim.PID, syscall.SIGCONT) })
	again := newRig(t, dir)
	stop := shellTask(first, "")
	stop.Task.Desired = pb.TaskDesired_TASK_DESIRED_STOP
	again.desire(stop)
	if report := again.await(first, stopped, lost, failed); report.GetState() != stopped {
		t.Fatalf("report %v", report)
	}
}
