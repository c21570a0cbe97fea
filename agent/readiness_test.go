package agent

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

// awaitAnswers waits for a report in which the running task's readiness equals want. It
// acknowledges every report that it receives.
func (r *rig) awaitAnswers(id string, want bool) *pb.TaskReport {
	r.t.Helper()
	for deadline := time.Now().Add(testTimeout); time.Now().Before(deadline); {
		if report := r.await(id, running); report.GetAnswers() == want {
			return report
		}
	}
	r.t.Fatalf("task %s was never reported with answers=%v", id, want)
	return nil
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
	r := newRig(t, dir)
	task := serviceTask(first, "trap 'echo stopping; while [ -e "+file+" ]; do sleep 0.02; done; exit 0' TERM; while :; do sleep 0.02; done", file)
	r.desire(task)
	if report := r.await(first, running); report.GetAnswers() {
		t.Fatalf("ready before anybody has asked: %v", report)
	}
	if err := os.WriteFile(file, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	r.awaitAnswers(first, true)
	r.close()

	again := newRig(t, dir)
	if report := again.await(first, running); !report.GetAnswers() {
		t.Fatalf("the next agent says first %v", report)
	}
	if list := again.supervisor.taskReports(); len(list) != 1 || !list[0].GetAnswers() {
		t.Fatalf("hello would hold %v", list)
	}
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	// The probe keeps failing, so the latest report can count more than the two required failures.
	wantReason := regexp.MustCompile("^readiness probe: command `test -e .* exited with code 1 (twice|[a-z0-9]+ times)$")
	if report := again.awaitAnswers(first, false); !wantReason.MatchString(report.GetReason()) {
		t.Fatalf("unready because %q", report.GetReason())
	}
	if err := os.WriteFile(file, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	again.awaitAnswers(first, true)
	stop := serviceTask(first, "", file)
	stop.Task.Desired = pb.TaskDesired_TASK_DESIRED_STOP
	again.desire(stop)
	if report := again.awaitAnswers(first, false); report.GetReason() != "the task is stopping" { // The task keeps running while the file exists.
		t.Fatalf("unready because %q", report.GetReason())
	}
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	again.await(first, stopped)
}

// TestLivenessFailureStopsTaskGracefully checks that a task that fails its liveness probe gets its
// grace period to clean up, and counts as failed even if it exits with code 0.
func TestLivenessFailureStopsTaskGracefully(t *testing.T) {
	r := newRig(t, t.TempDir())
	task := serviceTask(first, "trap 'echo cleaned up; exit 0' TERM; touch up; while :; do sleep 0.02; done", "/")
	const probe = "test -e up || exit 0; echo no database; exit 3" // passes until the trap is set
	task.Service.Liveness = &pb.Probe{Command: []string{"sh", "-c", probe}, PeriodMs: 200, TimeoutMs: 10_000}
	r.desire(task)
	report := r.await(first, failed, stopped, succeeded)
	const reason = "liveness probe: command `sh -c " + probe + "` exited with code 3 (no database) three times"
	if report.GetState() != failed || report.GetReason() != reason || report.GetExitCode() != 1 || report.GetAnswers() {
		t.Fatalf("report %v, want %q", report, reason)
	}
	if out := r.logOf(first); !strings.Contains(out, "cleaned up") {
		t.Errorf("it had no grace; its log is %q", out)
	}
}

// TestNonzeroRanksAreReadyWhileRunning checks that ranks other than rank 0 are not probed, because
// they do not serve requests.
func TestNonzeroRanksAreReadyWhileRunning(t *testing.T) {
	r := newRig(t, t.TempDir())
	second := serviceTask("j-1.e1.r1", "sleep 1000", "/no/such")
	r.desire(second)
	if report := r.await("j-1.e1.r1", running); !report.GetAnswers() {
		t.Fatalf("report %v", report)
	}
	r.desire()
	r.await("j-1.e1.r1", stopped)
}
