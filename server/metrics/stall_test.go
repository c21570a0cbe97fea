package metrics_test

import (
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/metrics"
)

// newRankProgress returns the progress of a rank that last advanced secondsAgo before the
// evaluation time of 1,000 seconds.
func newRankProgress(rank int32, step int64, secondsAgo int64) metrics.RankProgress {
	return metrics.RankProgress{Rank: rank, Step: step, Steps: 1000, LastAdvanceMS: (1000 - secondsAgo) * 1000, StepDurationMS: 1000}
}

func TestStallDetectionReportsLaggingRanks(t *testing.T) {
	slow := func(r metrics.RankProgress) metrics.RankProgress { r.StepDurationMS = 60_000; return r }
	for _, c := range []struct {
		name  string
		ranks []metrics.RankProgress
		want  string
	}{
		{"nobody tells", nil, ""},
		{"all move", []metrics.RankProgress{newRankProgress(0, 120, 1), newRankProgress(1, 119, 2), newRankProgress(2, 120, 0)}, ""},
		{"one has fallen behind while the others move", []metrics.RankProgress{newRankProgress(0, 200, 0), newRankProgress(1, 120, 80), newRankProgress(2, 201, 0)}, "1 at 120 of 201"},
		{"one holds up all others, which wait for it", []metrics.RankProgress{newRankProgress(0, 120, 45), newRankProgress(1, 119, 46), newRankProgress(2, 120, 45)}, "1 at 119 of 120"},
		{"two do", []metrics.RankProgress{newRankProgress(0, 120, 45), newRankProgress(1, 119, 46), newRankProgress(2, 119, 46)}, "1 at 119 of 120; 2 at 119 of 120"},
		{"not for long yet", []metrics.RankProgress{newRankProgress(0, 120, 20), newRankProgress(1, 119, 21)}, ""},
		{"long, but not for steps as slow as these", []metrics.RankProgress{slow(newRankProgress(0, 120, 300)), slow(newRankProgress(1, 119, 310))}, ""},
		{"all at one step, for long", []metrics.RankProgress{newRankProgress(0, 120, 200), newRankProgress(1, 120, 201)}, "-1 at 120 of 120"},
		{"all at one step, as when they save themselves", []metrics.RankProgress{newRankProgress(0, 120, 90), newRankProgress(1, 120, 90)}, ""},
		{"one alone, for long", []metrics.RankProgress{newRankProgress(0, 120, 200)}, "-1 at 120 of 120"},
		{"done", []metrics.RankProgress{newRankProgress(0, 1000, 500), newRankProgress(1, 1000, 500)}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			var got []string
			for _, s := range metrics.DetectStalls(c.ranks, 1_000_000) {
				got = append(got, fmt.Sprintf("%d at %d of %d", s.Rank, s.Step, s.FrontStep))
			}
			if text := strings.Join(got, "; "); text != c.want {
				t.Errorf("DetectStalls() = %q, want %q", text, c.want)
			}
		})
	}
}

// TestStallIsBlamedOnlyOnIdleLaggingRanks checks that a rank at the highest training step is never
// blamed for a stall, and that a blamed rank has not advanced recently.
func TestStallIsBlamedOnlyOnIdleLaggingRanks(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var ranks []metrics.RankProgress
		maxStep := int64(0)
		for i := range rapid.Int32Range(0, 6).Draw(t, "ranks") {
			r := newRankProgress(i, rapid.Int64Range(1, 5).Draw(t, "step"), rapid.Int64Range(0, 400).Draw(t, "ago"))
			maxStep = max(maxStep, r.Step)
			ranks = append(ranks, r)
		}
		for _, s := range metrics.DetectStalls(ranks, 1_000_000) {
			if s.Rank >= 0 && (s.Step == maxStep || s.SinceMs > 1_000_000-30_000) {
				t.Fatalf("DetectStalls() reported %v for ranks %v, want only lagging ranks that are idle for 30 s", s, ranks)
			}
		}
	})
}
