package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// TestEarlyEvictionOfOutputsDoesNotFailTask covers servers that acknowledge a task's outputs and
// then tell the node to stop storing them, before the task's exit is processed. The task must still
// succeed.
func TestEarlyEvictionOfOutputsDoesNotFailTask(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	a := shellTask("j-1.e1.r0", `echo one > a; echo two > b`)
	a.Outputs = []*pb.OutputSpec{{Path: "a", Artifact: "first"}, {Path: "b", Artifact: "second"}}
	r.assignTasks(a)
	stored, ended := map[string]bool{}, false
	wait.For(t, "the task to succeed", func() bool {
		m := r.outbox.TakeReports()
		for _, report := range m.GetReports() {
			ended = ended || report.GetState() == pb.TaskState_TASK_STATE_SUCCEEDED
		}
		for _, report := range m.GetCheckpoints() {
			stored[report.GetCheckpoint().GetArtifact()] = true
		}
		r.ackReports(m.GetSeq())
		r.content.SetWantedHoldings(&pb.Holdings{})
		return ended
	})
	if len(stored) != 2 || len(r.content.Store.Refs()) != 0 {
		t.Errorf("the agent reported the outputs %v and still stores %v, want 2 outputs reported and none stored", stored, r.content.Store.Refs())
	}
}

// TestOutputStaysInWorkdirIfCopyIsCorrupt checks that a stored output that turns out to be
// corrupt before the servers record it counts as not stored. The task's original file must stay on
// the node.
func TestOutputStaysInWorkdirIfCopyIsCorrupt(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	a := shellTask("j-1.e1.r0", `echo one > a`)
	a.Outputs = []*pb.OutputSpec{{Path: "a", Artifact: "first"}}
	r.assignTasks(a)
	var d checkpoint.Digest
	wait.For(t, "the report of the output", func() bool {
		m := r.outbox.TakeReports()
		for _, report := range m.GetCheckpoints() {
			d = checkpoint.Digest(report.GetCheckpoint().GetManifestSha256())
			r.content.ReportCorrupt(d, "a test says so")
			return true
		}
		return false
	})
	r.waitForUnstoredOutput("a", "cannot store output a as artifact first: the stored copy was found to be corrupt before the servers recorded it")
}

// TestTaskSucceedsEvenIfOutputCannotBeStored checks that a successful task stays successful if
// its output cannot be stored, and that the output survives the cleanup of the task's directory. A
// task that never wrote its output fails.
func TestTaskSucceedsEvenIfOutputCannotBeStored(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	a := shellTask("j-1.e1.r0", `mkdir out; echo one > out/a; ln -s /etc/hostname out/link`)
	a.Outputs = []*pb.OutputSpec{{Path: "out", Artifact: "made"}}
	r.assignTasks(a)
	r.waitForUnstoredOutput("out", "cannot store output out as artifact made: out/link is a symbolic link that points outside the working directory")
	if err := exec.PruneTaskDir(r.site.TaskDir("j-1.e1.r0")); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(r.site.TaskDir("j-1.e1.r0"), "work", "out", "a")); err != nil {
		t.Errorf("Stat() of the unstored output after PruneTaskDir() = %v, want the file to remain", err)
	}
	b := shellTask("j-2.e1.r0", `true`)
	b.Outputs = a.Outputs
	r.assignTasks(b)
	if report := r.waitForState("j-2.e1.r0", pb.TaskState_TASK_STATE_FAILED); !strings.Contains(report.GetReason(), "out does not exist in the working directory") {
		t.Errorf("the failure reason = %q, want it to name the missing output", report.GetReason())
	}
}

// waitForUnstoredOutput waits for the first task to succeed, and checks that its report contains
// the reason for not storing the output out.
func (r *testAgent) waitForUnstoredOutput(out, reason string) {
	r.t.Helper()
	report := r.waitForState("j-1.e1.r0", pb.TaskState_TASK_STATE_SUCCEEDED)
	path := filepath.Join(r.site.TaskDir("j-1.e1.r0"), "work", out)
	if want := reason + "; the data remains on node " + r.site.NodeName + " for 7 days, in " + path; report.GetUnkept() != want {
		r.t.Errorf("the report's Unkept text =\n%q\nwant\n%q", report.GetUnkept(), want)
	}
}
