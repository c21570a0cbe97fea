package logstore

import (
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// deletionMemory is how long an agent applies a deletion. The period covers tasks that the agent retires
// late, replicas that arrive late, and at least one prune of the external store.
const deletionMemory = 6 * externalPruneInterval

// recentDeletions holds the deleted jobs that the servers have recently reported. It is safe for
// concurrent use.
type recentDeletions struct {
	mu      sync.Mutex
	batches []deletionBatch
	changed bool
}

type deletionBatch struct {
	jobs       []*pb.DeletedJob
	receivedAt time.Time
}

func (d *recentDeletions) add(jobs []*pb.DeletedJob, now time.Time) {
	if len(jobs) == 0 {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.batches = append(d.batches, deletionBatch{jobs, now})
	d.changed = true
}

// takeChange reports whether jobs were added since the previous call.
func (d *recentDeletions) takeChange() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	changed := d.changed
	d.changed = false
	return changed
}

// list returns the jobs that were added within deletionMemory, and drops the others.
func (d *recentDeletions) list(now time.Time) (jobs []*pb.DeletedJob) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.batches = slices.DeleteFunc(d.batches, func(b deletionBatch) bool { return now.Sub(b.receivedAt) > deletionMemory })
	for _, b := range d.batches {
		jobs = append(jobs, b.jobs...)
	}
	return jobs
}

// deletedJobSet maps the ID of each deleted job to the lowest epoch of its tasks.
type deletedJobSet map[string]uint64

func newDeletedJobSet(rules *pb.LogRules) deletedJobSet {
	set := deletedJobSet{}
	for _, job := range rules.GetDeletedJobs() {
		set[job.JobId] = job.FirstEpoch
	}
	return set
}

// taskNamePattern matches a task ID and captures the job ID and the epoch. The names of directories
// and logs can have a suffix after the task ID.
var taskNamePattern = regexp.MustCompile(`^(.+)\.e(\d+)\.r\d+`)

// hasTask reports whether the directory or log with the given name belongs to a deleted job.
func (s deletedJobSet) hasTask(name string) bool {
	if len(s) == 0 {
		return false
	}
	match := taskNamePattern.FindStringSubmatch(name)
	if match == nil {
		return false
	}
	epoch, err := strconv.ParseUint(match[2], 10, 64)
	if err != nil {
		return false
	}
	for id := range taskconventions.JobAndParents(match[1]) {
		if firstEpoch, found := s[id]; found && epoch >= firstEpoch {
			return true
		}
	}
	return false
}
