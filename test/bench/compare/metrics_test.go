package main

import (
	"strings"
	"testing"
)

// both returns one pair of measurements per machine speed. In each pair, the selected metric of the
// working tree is tree times that of the baseline.
func both(of func(*cost) *float64, tree float64, speeds ...float64) (pairs []pair) {
	for _, speed := range speeds {
		p := pair{cost{1, 1, 1, 1}, cost{1, 1, 1, 1}}
		*of(&p.base), *of(&p.tree) = 100*speed, 100*speed*tree
		pairs = append(pairs, p)
	}
	return pairs
}

func effortOf(c *cost) *float64  { return &c.cpu }
func objectsOf(c *cost) *float64 { return &c.objects }
func bytesOf(c *cost) *float64   { return &c.bytes }
func secondsOf(c *cost) *float64 { return &c.seconds }

func lostBy(pairs []pair, short bool) (names []string) {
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
		{"equal programs on a machine that gets slower", both(effortOf, 1, 1, 1.3, 1.7, 2, 3), ""},
		{"a twentieth more time", both(effortOf, 1.05, 1, 1.3, 1.7), ""},
		{"a seventh more time on such a machine", both(effortOf, 1.15, 1, 3, 1.7, 1.2), "processor time"},
		{"a seventh less time", both(effortOf, 0.85, 1, 1, 1), ""},
		{"a seventh more allocations", both(objectsOf, 1.15, 1, 1, 1), "allocations"},
		{"half an allocation more, of a few", both(objectsOf, 1.15, 0.03, 0.03), ""},
		{"more memory", both(bytesOf, 2, 1, 1), ""},
		{"more time by the clock", both(secondsOf, 2, 1, 1), ""},
		{"one pair in which only one program was disturbed", append(both(effortOf, 1, 1, 1, 1, 1), both(effortOf, 5, 1)...), ""},
	} {
		if got := strings.Join(lostBy(c.pairs, false), ", "); got != c.lost {
			t.Errorf("%s: lost %q, want %q", c.name, got, c.lost)
		}
	}
}

func TestShortRunFailsOnlyOnAllocationRegressions(t *testing.T) {
	if got := lostBy(both(effortOf, 2, 1, 1, 1), true); got != nil {
		t.Errorf("twice the CPU time failed a short run on %q", got)
	}
	if got := strings.Join(lostBy(both(objectsOf, 1.15, 1, 1, 1), true), ", "); got != "allocations" {
		t.Errorf("15%% more allocations failed a short run on %q, want allocations", got)
	}
}

// TestOccasionalOutliersAreNotRegressions triples the allocations in a third of the rounds, as
// periodic work such as a snapshot does.
func TestOccasionalOutliersAreNotRegressions(t *testing.T) {
	pairs := both(objectsOf, 1, 1, 1, 1, 1, 1, 1)
	pairs[0].tree.objects *= 3
	pairs[1].tree.objects *= 3
	if got := lostBy(pairs, false); got != nil {
		t.Errorf("lost %q to snapshots", got)
	}
}

func TestRegressionIsConfirmedOnlyIfItRepeats(t *testing.T) {
	f := metrics(cpuEvents[1], false)[0]
	good, bad := f.compare(both(effortOf, 1, 1, 1)), f.compare(both(effortOf, 1.15, 1, 1))
	if got := confirmedRegressions([]comparison{bad, good}, []comparison{good, bad}); got != nil {
		t.Errorf("each look found another loss, and %v is called one", got)
	}
	got := confirmedRegressions([]comparison{bad}, []comparison{bad})
	if len(got) != 1 {
		t.Fatalf("a loss that was found twice is not called one: %v", got)
	}
	want := "control: a job takes 15 % more processor time than at 5384be4"
	if got := got[0].describe(benchmarks[0], "5384be4"); got != want {
		t.Errorf("it is told as %q, want %q", got, want)
	}
}
