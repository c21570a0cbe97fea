package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/raftlock"
	"llmos/test/harness/rig"
)

// TestShortChaosRunFindsNoViolations runs a 30-second version of `make chaos`.
func TestShortChaosRunFindsNoViolations(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	raftlock.Acquire(t)
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	cmd := exec.Command(filepath.Join(bin, "chaos"), "-bin", bin, "-minutes", "0.5", "-dir", dir)
	out, err := cmd.CombinedOutput()
	// The violation comes first, because CI's summary has only the first lines of a failed test.
	if _, violation, found := strings.Cut(string(out), "first violation: "); found {
		t.Error(violation)
	}
	t.Logf("%s", out)
	if err != nil {
		for _, name := range []string{"server1", "server2", "server3", "agent1", "agent2", "agent3"} {
			log, _ := os.ReadFile(filepath.Join(dir, name+".log"))
			t.Logf("--- %s\n%s", name, log[max(0, len(log)-4000):])
		}
		t.Fatalf("the chaos run failed with %v, want success", err)
	}
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	var r report
	if err := json.Unmarshal([]byte(lines[len(lines)-1]), &r); err != nil {
		t.Fatalf("cannot decode the last line of the chaos run as a report: %v", err)
	}
	if r.AckedOps == 0 || r.TasksStarted == 0 || len(r.Violations) != 0 {
		t.Errorf("the chaos run reported %+v, want acknowledged operations, started tasks and no violations", r)
	}
}

// TestChaosRunWithTooFewFaultsFails checks that a chaos run with too few operations or injected
// faults does not pass.
func TestChaosRunWithTooFewFaultsFails(t *testing.T) {
	o := options{minutes: fullRunMinutes, isolated: true}
	full := func() *report {
		r := &report{AckedOps: 500, LeaderChanges: 5, TasksStarted: 1, TasksReplaced: 9, Faults: map[string]int{},
			Preemptions: 100, Claims: 30, Copies: 100, Dependents: 50, Looks: 200, Reads: 500, Artifacts: 1, Replicated: 1, Trainings: 1, Resumed: 1, Kept: 1, Acked: map[string]int{"drain": 20, "policy": 20, "queues": 20}}
		for _, k := range faultKinds(o) {
			r.Faults[k.name] = fullRunFaults
		}
		return r
	}
	if got := checkCoverage(full(), o); len(got) != 0 {
		t.Errorf("checkCoverage() of a full run returned %v, want no findings", got)
	}
	for name, reduce := range map[string]func(*report){
		"acknowledged":       func(r *report) { r.AckedOps = 499 },
		"leader changes":     func(r *report) { r.LeaderChanges = 4 },
		"isolate_leader":     func(r *report) { r.Faults["isolate_leader"] = fullRunFaults - 1 },
		"lost nodes":         func(r *report) { r.TasksReplaced = 8 },
		"preemptions":        func(r *report) { r.Preemptions = 99 },
		"claims":             func(r *report) { r.Claims = 29 },
		"drains":             func(r *report) { r.Acked["drain"] = 19 },
		"looks":              func(r *report) { r.Looks = 199 },
		"kept their process": func(r *report) { r.Kept = 0 },
		"no started task":    func(r *report) { r.TasksStarted = 0 },
	} {
		r := full()
		reduce(r)
		if got := checkCoverage(r, o); len(got) != 1 || !strings.Contains(got[0], name) {
			t.Errorf("checkCoverage() of a run with too few %q returned %v, want one finding that names them", name, got)
		}
	}
}

// TestCheckerDetectsTaskJournalViolations gives the checker a journal that violates each guarantee,
// and expects every violation to be reported.
func TestCheckerDetectsTaskJournalViolations(t *testing.T) {
	dir := t.TempDir()
	e, err := newJournal(dir)
	if err != nil {
		t.Fatal(err)
	}
	journal := "start a-1 1 0 x\nend a-1 1 0 ok\nstart b-1 1 0 x\nstart b-1 1 0 x\nconflict c-1 1 0 device=d\nstart ghost-1 1 0 x\n"
	if err := os.WriteFile(filepath.Join(e.dir, "diary"), []byte(journal), 0o644); err != nil {
		t.Fatal(err)
	}
	lines, err := e.entries()
	if err != nil {
		t.Fatal(err)
	}
	jobs := parseJobViews(t, `{"a-1":"r1","b-1":"r2","c-1":"r2","d-1":"nobody"}`)
	l := &workload{history: []op{
		{kind: "submit", request: "r1", job: "a-1", outcome: acked},
		{kind: "submit", request: "r2", job: "b-1", outcome: acked},
		{kind: "submit", request: "r3", job: "e-1", outcome: acked},
	}}
	j := newChecker(nil, nil, e, l)
	got := strings.Join(append(j.checkSubmits(jobs), j.checkTasks(jobs, lines, &report{})...), "\n")
	for _, want := range []string{
		"acknowledged submit r3 (e-1) is lost", "submit r2 created 2 jobs", "d-1 has the unknown request ID",
		"b-1 epoch 1 rank 0 started 2 times", "c-1 epoch 1 rank 0 found device=d held by another live task",
		"a task ran for the unknown job ghost-1",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the checker did not report %q; it reported:\n%s", want, got)
		}
	}
	if strings.Contains(got, "a-1") {
		t.Errorf("the checker reported the correct job a-1, want no violation for it:\n%s", got)
	}
}
