package fsm

import (
	"fmt"
	"strings"
	"testing"

	"llmos/fsm/stateversion"
)

// TestArrayJobOutputsAreExemptFromArtifactVersionLimit checks that an artifact keeps the output of
// every index of an array job, in addition to the newest other versions. State version 5 prunes the
// oldest versions regardless of their source.
func TestArrayJobOutputsAreExemptFromArtifactVersionLimit(t *testing.T) {
	const copies = maxArtifactVersions + 5
	for version, want := range map[int]int{5: maxArtifactVersions, stateversion.Results: copies + maxArtifactVersions} {
		k := newScenario(t)
		do := func(lines ...string) {
			t.Helper()
			if answer := k.runLine(strings.Join(lines, " & ")); strings.Count(answer, "ok") != len(lines) || strings.Contains(answer, "VIOLATED") {
				t.Fatalf("the entry that starts with %q returned %.500s, want ok for every command and no invariant violation",
					lines[0], answer)
			}
		}
		do(fmt.Sprintf("init c-1 version=%d", version))
		do("node n-a cpu=8000000")
		do(fmt.Sprintf("submit sweep array=%d cpu=1 out=made", copies))
		var plans, left, pushed []string
		for i := range copies {
			plans = append(plans, fmt.Sprintf("plan sweep-1_%d 1 n-a", i))
			left = append(left, fmt.Sprintf("publish n-a made content-%d task=sweep-1_%d.e1.r0", i, i))
			pushed = append(pushed, fmt.Sprintf("publish n-a made pushed-%d user=ann", i))
		}
		do(plans...)
		do(left...)
		do(pushed...)
		got := 0
		for range k.fsm.State().ArtifactVersions("made") {
			got++
		}
		if got != want {
			t.Errorf("at state version %d the output artifact has %d versions, want %d", version, got, want)
		}
	}
}
