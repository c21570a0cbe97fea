package scheduler

import "slices"

// An elastic job runs each elastic role with between Min and Count tasks. The job's size is
// expressed as a number of steps above the minimum. If several roles are elastic, each step grows
// every role in proportion to the role's range.

func (j *Job) isElastic() bool {
	for i := range j.Roles {
		if j.Roles[i].isElastic() {
			return true
		}
	}
	return false
}

// maxSizeStep returns the job's largest size, in steps above the minimum.
func (j *Job) maxSizeStep() int {
	highest := int32(0)
	for i := range j.Roles {
		if r := &j.Roles[i]; r.isElastic() {
			highest = max(highest, r.Count-r.Min)
		}
	}
	return int(highest)
}

// atSizeStep returns a copy of the job with the task counts for the given size step.
func (j *Job) atSizeStep(size int) Job {
	steps := j.maxSizeStep()
	if size >= steps {
		return *j
	}
	counts := make([]int32, len(j.Roles))
	for i := range j.Roles {
		r := &j.Roles[i]
		counts[i] = r.Count
		if r.isElastic() {
			counts[i] = r.Min + int32(int64(r.Count-r.Min)*int64(size)/int64(steps))
		}
	}
	return j.withCounts(counts)
}

// fixedAtSizeStep is like atSizeStep, but the result cannot be placed with fewer tasks.
func (j *Job) fixedAtSizeStep(size int) *Job {
	if !j.isElastic() {
		return j
	}
	sized := j.atSizeStep(size)
	sized.Roles = slices.Clone(sized.Roles)
	for i := range sized.Roles {
		sized.Roles[i].Min = 0
	}
	return &sized
}

// withCounts returns a copy of the job with the given task count for each role.
func (j *Job) withCounts(counts []int32) Job {
	small := *j
	small.Roles = make([]Role, len(j.Roles))
	copy(small.Roles, j.Roles)
	for i := range counts {
		small.Roles[i].Count = counts[i]
	}
	small.Rendezvous = j.Rendezvous && hasMultipleTasks(counts)
	return small
}

// hasMultipleTasks reports whether counts add up to more than one task. A single task needs no
// rendezvous port.
func hasMultipleTasks(counts []int32) bool {
	worldSize := int64(0)
	for _, n := range counts {
		worldSize += int64(n)
	}
	return worldSize > 1
}

func maxRoleCounts(j *Job) []int32 {
	counts := make([]int32, len(j.Roles))
	for i := range j.Roles {
		counts[i] = j.Roles[i].Count
	}
	return counts
}

// minTaskCount returns the smallest number of tasks with which the job can start.
func (j *Job) minTaskCount() int {
	n := 0
	for i := range j.Roles {
		n += int(j.Roles[i].minCount())
	}
	return n
}

// largestAcceptedSize returns the job at the largest size step, up to highest, for which accepts
// returns true. It uses binary search. The boolean result is false if even the minimum size is
// rejected.
func (j *Job) largestAcceptedSize(highest int, accepts func(*Job) bool) (Job, bool) {
	sized := j.atSizeStep(min(highest, j.maxSizeStep()))
	if accepts(&sized) {
		return sized, true
	}
	if !j.isElastic() {
		return sized, false
	}
	low, high := 0, min(highest, j.maxSizeStep())-1
	if sized = j.atSizeStep(0); !accepts(&sized) {
		return sized, false
	}
	for low < high {
		middle := (low + high + 1) / 2
		if sized = j.atSizeStep(middle); accepts(&sized) {
			low = middle
		} else {
			high = middle - 1
		}
	}
	return j.atSizeStep(low), true
}
