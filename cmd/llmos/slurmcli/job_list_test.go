package slurmcli

import (
	"slices"
	"testing"
)

func TestJobIDsOfAllArgumentsAreBounded(t *testing.T) {
	const want = "the list of job IDs is too large; use smaller ranges, or select a whole array by its number"
	for _, lists := range [][]string{{"1_[0-99999]"}, slices.Repeat([]string{"1000000000_[0-9999]"}, 100)} {
		if _, err := expandJobIDs(lists...); err == nil || err.Error() != want {
			t.Errorf("expandJobIDs(%d times %q) = %v, want %q", len(lists), lists[0], err, want)
		}
	}
}
