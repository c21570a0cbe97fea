package taskconventions

import (
	"iter"
	"strings"
)

// JobAndParents iterates over a job ID and the IDs of the job's parents, nearest first. The ID of a
// child job is <parent>_<number>, and every other ID ends with -<number>.
func JobAndParents(id string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for next := id; yield(next); {
			parent, isChild := strings.CutSuffix(strings.TrimRight(next, "0123456789"), "_")
			if !isChild {
				return
			}
			next = parent
		}
	}
}
