package controller

import (
	"slices"

	"github.com/cespare/xxhash/v2"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

const (
	maxOwnRunJobs = 8192 // distinct jobs per generation of ownRunHistory
	maxOwnRuns    = 8    // latest run times of each job
)

// ownRunHistory stores the run times of earlier runs of the same job: those with the same user, name,
// commands and size. The scheduler also learns from merely similar jobs, but users are shown an end
// time only on better evidence. The zero value is ready to use.
type ownRunHistory struct {
	// When current is full, it replaces previous. That bounds the memory and keeps the recent jobs.
	current, previous map[uint64][maxOwnRuns]int64
}

func ownRunKey(j *pb.Job) uint64 {
	var d xxhash.Digest
	d.Reset()
	write := func(text string) {
		_, _ = d.WriteString(text)
		_, _ = d.WriteString("\x00")
	}
	write(j.User)
	write(state.JobName(j.Spec))
	size := uint64(0)
	for _, role := range j.Spec.GetRoles() {
		size += uint64(role.Count) * uint64(role.GetResources().GetGpus()+1)
		for _, word := range role.Command {
			write(word)
		}
	}
	return d.Sum64() + size
}

func (h *ownRunHistory) runTimes(key uint64) [maxOwnRuns]int64 {
	if runs, known := h.current[key]; known {
		return runs
	}
	return h.previous[key]
}

// record adds the run time of a job that has succeeded.
func (h *ownRunHistory) record(j *pb.Job) {
	key := ownRunKey(j)
	runs := h.runTimes(key)
	copy(runs[1:], runs[:])
	runs[0] = j.RunMs
	if h.current == nil || len(h.current) >= maxOwnRunJobs {
		h.previous, h.current = h.current, map[uint64][maxOwnRuns]int64{}
	}
	h.current[key] = runs
}

// medianLongerThan returns the median time of j's earlier runs that took longer than ageMS, or 0 if
// there are none.
func (h *ownRunHistory) medianLongerThan(j *pb.Job, ageMS int64) int64 {
	runs := h.runTimes(ownRunKey(j))
	longer := slices.DeleteFunc(runs[:], func(ms int64) bool { return ms <= ageMS })
	if len(longer) == 0 {
		return 0
	}
	slices.Sort(longer)
	return longer[len(longer)/2]
}
