package simulation

import "slices"

// shrink returns a subset of steps for which fails is still true. It omits ever smaller ranges of
// steps, and calls fails at most maxRuns times.
func shrink(steps []string, maxRuns int, fails func([]string) bool) []string {
	for size := max(len(steps)/2, 1); ; size = (size + 1) / 2 {
		before := len(steps)
		for end := len(steps); end > 0 && maxRuns > 0; end -= size {
			fewer := slices.Concat(steps[:max(end-size, 0)], steps[end:])
			maxRuns--
			if fails(fewer) {
				steps = fewer
			}
		}
		if size == 1 && len(steps) == before {
			return steps
		}
	}
}
