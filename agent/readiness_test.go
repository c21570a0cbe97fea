package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// waitForReadiness waits for a report in which the running task's readiness equals want. It
// acknowledges every report that it receives.
func (r *testAgent) waitForReadiness(id string, want bool) *pb.TaskReport {
	r.t.Helper()
	var report *pb.TaskReport
	wait.For(r.t, fmt.Sprintf("a report of task %s with readiness %t", id, want), func() bool {
		report = r.waitForState(id, stateRunning)
		return report.GetAnswers() == want
	})
	return report
}

// serviceTask returns a shell task for a service replica. The replica is ready while file exists.
func serviceTask(id, script, file string) *pb.Assignment {
	a := shellTask(id, script)
	a.Role.Env = map[string]string{"PATH": "/usr/bin:/bin"}
	a.Service = &pb.ServiceSpec{Readiness: &pb.Probe{Command: []string{"test", "-e", file}, PeriodMs: 20, Failures: 2, TimeoutMs: 10_000}}
	return a
}

// TestReadinessSurvivesAgentRestart checks that a ready replica is still ready in a restarted
// agent's first report. The replica must become unready as soon as it is ordered to stop, before it
// exits.
func TestReadinessSurvivesAgentRestart(t *testing.T) {
	dir, file := t.TempDir(), filepath.Join(t.TempDir(), "ready")
	r := newTestAgent(t, dir)
	task := serviceTask(firstTaskID, "trap 'echo stopping; while [ -e "+file+" ]; do sleep 0.02; done; exit 0' TERM; echo ready; while :; do sleep 0.02; done", file)
	r.assignTasks(task)
	if report := r.waitForState(firstTaskID, stateRunning); report.GetAnswers() {
		t.Fatalf("task report before the readiness file exists = %v, want unready", report)
	}
	if err := os.WriteFile(file, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	r.waitForReadiness(firstTaskID, true)
	r.waitForReadyLog(firstTaskID)
	r.stopSupervisor()

	again := newTestAgent(t, dir)
	if report := again.waitForState(firstTaskID, stateRunning); !report.GetAnswers() {
		t.Fatalf("the restarted agent's first report = %v, want ready", report)
	}
	if list := again.supervisor.taskReports(); len(list) != 1 || !list[0].GetAnswers() {
		t.Fatalf("taskReports() after the restart = %v, want one ready task", list)
	}
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	// The probe keeps failing, so the latest report can count more than the two required failures.
	wantReason := regexp.MustCompile("^readiness probe: command `test -e .* exited with code 1 (twice|[a-z0-9]+ times)$")
	if report := again.waitForReadiness(firstTaskID, false); !wantReason.MatchString(report.GetReason()) {
		t.Fatalf("the unready reason = %q, want a match for %s", report.GetReason(), wantReason)
	}
	if err := os.WriteFile(file, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	again.waitForReadiness(firstTaskID, true)
	stop := serviceTask(firstTaskID, "", file)
	stop.Task.Desired = pb.TaskDesired_TASK_DESIRED_STOP
	again.assignTasks(stop)
	if report := again.waitForReadiness(firstTaskID, false); report.GetReason() != "the task is stopping" { // The task keeps running while the file exists.
		t.Fatalf("the unready reason after the stop request = %q, want %q", report.GetReason(), "the task is stopping")
	}
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	again.waitForState(firstTaskID, stateStopped)
}

// TestLivenessFailureStopsTaskGracefully checks that a task that fails its liveness probe gets its
// grace period to clean up, and counts as failed even if it exits with code 0.
func TestLivenessFailureStopsTaskGracefully(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	task := serviceTask(firstTaskID, "trap 'echo cleaned up; exit 0' TERM; touch up; while :; do sleep 0.02; done", "/")
	const probe = "test -e up || exit 0; echo no database; exit 3" // passes until the trap is set
	task.Service.Liveness = &pb.Probe{Command: []string{"sh", "-c", probe}, PeriodMs: 200, TimeoutMs: 10_000}
	r.assignTasks(task)
	report := r.waitForState(firstTaskID, stateFailed, stateStopped, stateSucceeded)
	const reason = "liveness probe: command `sh -c " + probe + "` exited with code 3 (no database) three times"
	if report.GetState() != stateFailed || report.GetReason() != reason || report.GetExitCode() != 1 || report.GetAnswers() {
		t.Fatalf("task report = %v, want unready and FAILED with exit code 1 and the reason %q", report, reason)
	}
	if out := r.readTaskLog(firstTaskID); !strings.Contains(out, "cleaned up") {
		t.Errorf("the task printed %q, want %q from its SIGTERM handler", out, "cleaned up")
	}
}

// TestNonzeroRanksAreReadyWhileRunning checks that ranks other than rank 0 are not probed, because
// they do not serve requests.
func TestNonzeroRanksAreReadyWhileRunning(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	second := serviceTask("j-1.e1.r1", "sleep 1000", "/no/such")
	r.assignTasks(second)
	if report := r.waitForState("j-1.e1.r1", stateRunning); !report.GetAnswers() {
		t.Fatalf("report of running rank 1 = %v, want ready", report)
	}
	r.assignTasks()
	r.waitForState("j-1.e1.r1", stateStopped)
}
