package main

import (
	"strings"
	"testing"
)

// scaledPairs returns one pair of measurements per machine speed. In each pair, the selected metric
// of the working tree is tree times that of the baseline.
func scaledPairs(of func(*cost) *float64, tree float64, speeds ...float64) (pairs []pair) {
	for _, speed := range speeds {
		p := pair{cost{1, 1, 1, 1}, cost{1, 1, 1, 1}}
		*of(&p.base), *of(&p.tree) = 100*speed, 100*speed*tree
		pairs = append(pairs, p)
	}
	return pairs
}

func cpuField(c *cost) *float64     { return &c.cpu }
func objectsField(c *cost) *float64 { return &c.objects }
func bytesField(c *cost) *float64   { return &c.bytes }
func secondsField(c *cost) *float64 { return &c.seconds }

func regressedMetrics(pairs []pair, short bool) (names []string) {
	for _, f := range metrics(cpuEvents[1], short) {
		if c := f.compare(pairs); c.regressed() {
			names = append(names, c.name)
		}
	}
	return names
}

func TestComparisonDetectsRegressions(t *testing.T) {
	for _, c := range []struct {
		name  string
		pairs []pair
		lost  string
	}{
		{"equal programs on a machine that gets slower", scaledPairs(cpuField, 1, 1, 1.3, 1.7, 2, 3), ""},
		{"5% more time", scaledPairs(cpuField, 1.05, 1, 1.3, 1.7), ""},
		{"15% more time on a machine whose speed varies", scaledPairs(cpuField, 1.15, 1, 3, 1.7, 1.2), "processor time"},
		{"15% less time", scaledPairs(cpuField, 0.85, 1, 1, 1), ""},
		{"15% more allocations", scaledPairs(objectsField, 1.15, 1, 1, 1), "allocations"},
		{"half an allocation more, of a few", scaledPairs(objectsField, 1.15, 0.03, 0.03), ""},
		{"more memory", scaledPairs(bytesField, 2, 1, 1), ""},
		{"more wall-clock time", scaledPairs(secondsField, 2, 1, 1), ""},
		{"one pair in which only one program was disturbed", append(scaledPairs(cpuField, 1, 1, 1, 1, 1), scaledPairs(cpuField, 5, 1)...), ""},
	} {
		if got := strings.Join(regressedMetrics(c.pairs, false), ", "); got != c.lost {
			t.Errorf("%s: the regressed metrics are %q, want %q", c.name, got, c.lost)
		}
	}
}

func TestShortRunFailsOnlyOnAllocationRegressions(t *testing.T) {
	if got := regressedMetrics(scaledPairs(cpuField, 2, 1, 1, 1), true); got != nil {
		t.Errorf("a short run with twice the CPU time has the regressions %q, want none", got)
	}
	if got := strings.Join(regressedMetrics(scaledPairs(objectsField, 1.15, 1, 1, 1), true), ", "); got != "allocations" {
		t.Errorf("a short run with 15%% more allocations has the regressions %q, want allocations", got)
	}
}

// TestOccasionalOutliersAreNotRegressions triples the allocations in a third of the rounds, as
// periodic work such as a snapshot does.
func TestOccasionalOutliersAreNotRegressions(t *testing.T) {
	pairs := scaledPairs(objectsField, 1, 1, 1, 1, 1, 1, 1)
	pairs[0].tree.objects *= 3
	pairs[1].tree.objects *= 3
	if got := regressedMetrics(pairs, false); got != nil {
		t.Errorf("a run with occasional outliers has the regressions %q, want none", got)
	}
}

func TestRegressionIsConfirmedOnlyIfItRepeats(t *testing.T) {
	f := metrics(cpuEvents[1], false)[0]
	good, bad := f.compare(scaledPairs(cpuField, 1, 1, 1)), f.compare(scaledPairs(cpuField, 1.15, 1, 1))
	if got := confirmedRegressions([]comparison{bad, good}, []comparison{good, bad}); got != nil {
		t.Errorf("confirmedRegressions() for different regressions in two runs = %v, want none", got)
	}
	got := confirmedRegressions([]comparison{bad}, []comparison{bad})
	if len(got) != 1 {
		t.Fatalf("confirmedRegressions() for the same regression in two runs = %v, want one", got)
	}
	want := "control: a job takes 15 % more processor time than at abcdef1"
	if got := got[0].describe(benchmarks[0], "abcdef1"); got != want {
		t.Errorf("describe() = %q, want %q", got, want)
	}
}
