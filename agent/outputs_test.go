package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// TestEarlyEvictionOfOutputsDoesNotFailTask covers servers that acknowledge a task's outputs and
// then tell the node to stop storing them, before the task's exit is processed. The task must still
// succeed.
func TestEarlyEvictionOfOutputsDoesNotFailTask(t *testing.T) {
	r := newRig(t, t.TempDir())
	a := shellTask("j-1.e1.r0", `echo one > a; echo two > b`)
	a.Outputs = []*pb.OutputSpec{{Path: "a", Artifact: "first"}, {Path: "b", Artifact: "second"}}
	r.desire(a)
	stored, ended := map[string]bool{}, false
	eventually(t, "the end", func() bool {
		m := r.outbox.TakeReports()
		for _, report := range m.GetReports() {
			ended = ended || report.GetState() == pb.TaskState_TASK_STATE_SUCCEEDED
		}
		for _, report := range m.GetCheckpoints() {
			stored[report.GetCheckpoint().GetArtifact()] = true
		}
		r.acknowledge(m.GetSeq())
		r.vault.SetWantedHoldings(&pb.Holdings{})
		return ended
	})
	if len(stored) != 2 || len(r.vault.Store.Refs()) != 0 {
		t.Errorf("kept %v, and %v is still here", stored, r.vault.Store.Refs())
	}
}

// TestOutputStaysInWorkdirIfCopyIsCorrupt checks that a stored output that turns out to be
// corrupt before the servers record it counts as not stored. The task's original file must stay on
// the node.
func TestOutputStaysInWorkdirIfCopyIsCorrupt(t *testing.T) {
	r := newRig(t, t.TempDir())
	a := shellTask("j-1.e1.r0", `echo one > a`)
	a.Outputs = []*pb.OutputSpec{{Path: "a", Artifact: "first"}}
	r.desire(a)
	var d checkpoint.Digest
	eventually(t, "the report of the output", func() bool {
		m := r.outbox.TakeReports()
		for _, report := range m.GetCheckpoints() {
			d = checkpoint.Digest(report.GetCheckpoint().GetManifestSha256())
			r.vault.ReportCorrupt(d, "a test says so")
			return true
		}
		return false
	})
	r.awaitUnkept("a", "cannot store output a as artifact first: the stored copy was found to be corrupt before the servers recorded it")
}

// TestTaskSucceedsEvenIfOutputCannotBeStored checks that a successful task stays successful if
// its output cannot be stored, and that the output survives the cleanup of the task's directory. A
// task that never wrote its output fails.
func TestTaskSucceedsEvenIfOutputCannotBeStored(t *testing.T) {
	r := newRig(t, t.TempDir())
	a := shellTask("j-1.e1.r0", `mkdir out; echo one > out/a; ln -s /etc/hostname out/link`)
	a.Outputs = []*pb.OutputSpec{{Path: "out", Artifact: "made"}}
	r.desire(a)
	r.awaitUnkept("out", "cannot store output out as artifact made: out/link is a symbolic link that points outside the working directory")
	if err := exec.PruneTaskDir(r.site.TaskDir("j-1.e1.r0")); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(r.site.TaskDir("j-1.e1.r0"), "work", "out", "a")); err != nil {
		t.Error("it is gone with the task:", err)
	}
	b := shellTask("j-2.e1.r0", `true`)
	b.Outputs = a.Outputs
	r.desire(b)
	if report := r.await("j-2.e1.r0", pb.TaskState_TASK_STATE_FAILED); !strings.Contains(report.GetReason(), "out does not exist in the working directory") {
		t.Error("a missing output:", report.GetReason())
	}
}

// awaitUnkept waits for the first task to succeed, and checks that its report gives reason for not
// storing the output out.
func (r *rig) awaitUnkept(out, reason string) {
	r.t.Helper()
	report := r.await("j-1.e1.r0", pb.TaskState_TASK_STATE_SUCCEEDED)
	path := filepath.Join(r.site.TaskDir("j-1.e1.r0"), "work", out)
	if want := reason + "; the data remains on node " + r.site.NodeName + " for 7 days, in " + path; report.GetUnkept() != want {
		r.t.Errorf("said\n%q, not\n%q", report.GetUnkept(), want)
	}
}
