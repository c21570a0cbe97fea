package schedulerinput

import (
	"cmp"
	"slices"

	"llmos/server/scheduler"
)

// queuePosition holds the fields that order jobs of equal priority.
type queuePosition struct {
	submit  uint64
	ordinal uint32
	index   float64
}

// ApplyMoveToFront puts the jobs with MovedToFrontAt set ahead of their owner's other jobs, most
// recently moved first. Jobs with a negative nice value follow them. Jobs only exchange positions
// with jobs of the same user, queue and priority, so other users are not affected.
// The elements of jobs are modified in place.
func ApplyMoveToFront(jobs []scheduler.Job) {
	if !slices.ContainsFunc(jobs, func(j scheduler.Job) bool { return j.MovedToFrontAt > 0 || j.Nice < 0 }) {
		return
	}
	type owner struct {
		queue, user    string
		priority, nice int32
	}
	groups := map[owner][]*scheduler.Job{}
	for i := range jobs {
		j := &jobs[i]
		of := owner{j.Queue, j.User, j.Priority, max(0, j.Nice)}
		groups[of] = append(groups[of], j)
	}
	for _, own := range groups { // unordered: the groups are independent
		positions := make([]queuePosition, len(own))
		for i, j := range own {
			positions[i] = queuePosition{j.Submit, j.Ordinal, j.Index}
		}
		slices.SortFunc(positions, func(a, b queuePosition) int {
			return cmp.Or(cmp.Compare(a.index, b.index), cmp.Compare(a.submit, b.submit), cmp.Compare(a.ordinal, b.ordinal))
		})
		slices.SortFunc(own, func(a, b *scheduler.Job) int {
			return cmp.Or(cmp.Compare(b.MovedToFrontAt, a.MovedToFrontAt), cmp.Compare(a.Nice, b.Nice),
				cmp.Compare(a.Index, b.Index), cmp.Compare(a.Submit, b.Submit), cmp.Compare(a.Ordinal, b.Ordinal))
		})
		for i, j := range own {
			j.Submit, j.Ordinal, j.Index = positions[i].submit, positions[i].ordinal, positions[i].index
		}
	}
}
