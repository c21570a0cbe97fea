package jobreport

import (
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// parseTimelines parses one attempt per line. Each line lists events with their times in seconds,
// such as "placed 0, running 1, step 1 2.5, save 3, broken 4, ended 5".
func parseTimelines(t *testing.T, text string) (attempts []AttemptTimeline) {
	t.Helper()
	for line := range strings.SplitSeq(strings.TrimSpace(text), "\n") {
		a := AttemptTimeline{Epoch: uint64(len(attempts) + 1), Width: 1}
		for moment := range strings.SplitSeq(line, ",") {
			word, rest, _ := strings.Cut(strings.TrimSpace(moment), " ")
			var seconds float64
			var step int64
			var err error
			if word == "step" {
				_, err = fmt.Sscan(rest, &step, &seconds)
			} else {
				_, err = fmt.Sscan(rest, &seconds)
			}
			if err != nil {
				t.Fatalf("timeline event %q is malformed: %v", moment, err)
			}
			at := int64(seconds * 1000)
			switch word {
			case "placed":
				a.Placed = at
			case "running":
				a.Running = at
			case "broken":
				a.FirstTaskEnded = at
			case "ended":
				a.Ended = at
			case "resumed":
				a.ResumedStep = at / 1000
			case "save":
				a.CheckpointTimes = append(a.CheckpointTimes, at)
			case "step":
				a.Steps = append(a.Steps, StepSample{At: at, Number: step})
			default:
				t.Fatalf("timeline has the unknown event %q", word)
			}
		}
		attempts = append(attempts, a)
	}
	return attempts
}

func (a AttemptBreakdown) String() string {
	words := [...]string{"preparing", "starting", "steps", "again", "saving", "standing", "noticing", "stopping", "unknown"}
	var text []string
	for part, ms := range a.PhaseDurations {
		if ms > 0 {
			text = append(text, fmt.Sprintf("%s %g", words[part], float64(ms)/1000))
		}
	}
	return strings.Join(text, ", ")
}

func TestGoodputSplitsAttemptTimeIntoPhases(t *testing.T) {
	for _, c := range []struct{ name, timeline, want string }{
		{"one attempt", `placed 1, running 3, step 1 10, step 2 11, step 3 12, broken 13, ended 13.5`,
			"preparing 2, starting 6, steps 3, noticing 1, stopping 0.5"},
		{"two steps are done again", `placed 1, running 2, step 1 3, step 2 4, step 3 5, step 4 6, broken 6.5, ended 7
placed 8, running 9, step 3 10, step 4 11, step 5 12, broken 12, ended 12`,
			"preparing 1, steps 2, again 2, noticing 0.5, stopping 0.5\npreparing 1, steps 3"},
		{"the last time counts, also of three", `placed 0.5, running 1, step 1 2, step 2 3, step 3 4, broken 4, ended 4
placed 4, running 5, step 1 6, step 2 7, broken 7, ended 7
placed 7, running 8, step 2 9, step 3 10, broken 10, ended 10`,
			"preparing 0.5, again 3\npreparing 1, steps 1, again 1\npreparing 1, steps 2"},
		{"what was resumed is known, and steps are told seldom", `placed 0.5, running 1, step 10 11, step 20 21, broken 21, ended 21
placed 21, running 22, resumed 15, step 20 27, step 30 37, step 40 47, broken 47, ended 47`,
			"preparing 0.5, steps 15, again 5\npreparing 1, steps 25"},
		{"a step is longer by a checkpoint", `placed 1, running 2, step 1 3, step 2 4, save 5.5, step 3 6, step 4 7, broken 7, ended 7`,
			"preparing 1, steps 4, saving 1"},
		{"no step for a minute", `placed 1, running 2, step 1 3, step 2 4, step 3 65, step 4 66, broken 66, ended 66`,
			"preparing 1, steps 4, standing 60"},
		{"no steps are told", `placed 1, running 2, broken 8, ended 9`, "preparing 1, stopping 1, unknown 6"},
		{"it never ran", `placed 1, ended 5`, "preparing 4"},
		{"it goes on", `placed 10, running 12, step 1 13, step 2 14`, "preparing 2, steps 3, standing 85"},
		{"its node's clock is behind", `placed 10, running 9, step 1 8, step 2 9, step 3 11, broken 10, ended 12`, "steps 1, stopping 1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var got []string
			for _, a := range BreakDownAttempts(parseTimelines(t, c.timeline), 100_000) {
				got = append(got, a.String())
			}
			if text := strings.Join(got, "\n"); text != c.want {
				t.Errorf("BreakDownAttempts() =\n%s\nwant\n%s", text, c.want)
			}
		})
	}
}

// TestGoodputPhasesSumToAllocatedTime uses random events, including events that clock skew has
// reordered. The phases of each attempt must add up to the time for which it had its devices.
func TestGoodputPhasesSumToAllocatedTime(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		moment := rapid.Int64Range(0, 1_000_000)
		var attempts []AttemptTimeline
		for epoch := range rapid.Uint64Range(1, 5).Draw(t, "attempts") {
			a := AttemptTimeline{Epoch: epoch + 1, Width: 8, Placed: moment.Draw(t, "placed"), Running: moment.Draw(t, "running"), FirstTaskEnded: moment.Draw(t, "broken"),
				Ended: moment.Draw(t, "ended"), ResumedStep: rapid.Int64Range(0, 100).Draw(t, "resumed")}
			step := int64(0)
			for range rapid.IntRange(0, 20).Draw(t, "steps") {
				step += rapid.Int64Range(1, 10).Draw(t, "further")
				a.Steps = append(a.Steps, StepSample{At: moment.Draw(t, "at"), Number: step})
			}
			attempts = append(attempts, a)
		}
		const now = 2_000_000
		for i, account := range BreakDownAttempts(attempts, now) {
			a := attempts[i]
			if a.Ended == 0 {
				a.Ended = now
			}
			if got, want := account.Sum(), max(0, a.Ended-a.Placed); got != want {
				t.Fatalf("phase durations %v of attempt %+v do not sum to its allocated time %d", account.PhaseDurations, a, want)
			}
			for part, ms := range account.PhaseDurations {
				if ms < 0 {
					t.Fatalf("phase %d of attempt %+v lasted %d ms, want a non-negative duration", part, a, ms)
				}
			}
		}
	})
}
