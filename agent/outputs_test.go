package agent

import (
	"maps"
	"testing"

	"llmos/agent/checkpoint"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
	"llmos/transport/dirtree"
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

// TestTaskFailsIfStoredOutputIsCorrupt checks that a stored output that turns out to be corrupt
// before the servers record it counts as not stored.
func TestTaskFailsIfStoredOutputIsCorrupt(t *testing.T) {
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
	const cause = "the stored copy was found to be corrupt before the servers recorded it"
	r.waitForUnstoredOutput("cannot store output a as artifact first: " + cause)
}

func TestOutputKeepsLinksWhoseTargetsCannotBeCopied(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	a := shellTask("j-1.e1.r0", `mkdir out a b; ln -s ../x out/gone; ln -s .. out/up; ln -s ../a out/l; ln -s ../b a/l; ln -s ../a b/l`)
	a.Outputs = []*pb.OutputSpec{{Path: "out", Artifact: "made"}}
	r.assignTasks(a)
	wait.For(t, "the output to be stored", func() bool { return len(r.content.Store.Refs()) > 0 })
	c, err := r.content.Store.Open(r.content.Store.Refs()[0].Digest)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	tree, err := dirtree.Read(c)
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	for _, e := range tree.Entries {
		got[e.Path] = e.Link
	}
	if want := map[string]string{".": "", "gone": "../x", "up": "..", "l": "", "l/l": "", "l/l/l": "../a"}; !maps.Equal(got, want) {
		t.Errorf("the output has the entries and link targets %v, want %v", got, want)
	}
}

// TestTaskFailsIfOutputCannotBeStored checks the reason for each kind of failure.
func TestTaskFailsIfOutputCannotBeStored(t *testing.T) {
	const advice = "; remove the link, or copy its target"
	for script, reason := range map[string]string{
		`true`:              "out does not exist in the working directory",
		`ln -s ../gone out`: "out does not exist in the working directory",
		`mkdir out; ln -s /proc/self/environ out/l`: "cannot read out/l: cannot follow the symbolic link: " +
			taskfs.ErrHidden.Error() + advice,
	} {
		t.Run(script, func(t *testing.T) {
			r := newTestAgent(t, t.TempDir())
			a := shellTask("j-1.e1.r0", "echo one > good; "+script)
			a.Outputs = []*pb.OutputSpec{{Path: "good", Artifact: "first"}, {Path: "out", Artifact: "made"}}
			r.assignTasks(a)
			r.waitForUnstoredOutput("cannot store output out as artifact made: " + reason)
		})
	}
}

// waitForUnstoredOutput waits for the first task to fail because of an output.
func (r *testAgent) waitForUnstoredOutput(reason string) {
	r.t.Helper()
	report := r.waitForState("j-1.e1.r0", pb.TaskState_TASK_STATE_FAILED)
	if report.GetReason() != reason || !report.GetOutputMissing() {
		r.t.Errorf("the report = %v, want a missing output and the reason\n%q", report, reason)
	}
}
