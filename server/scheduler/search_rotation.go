package scheduler

import "maps"

// Limits on the searches that a pass sets aside for jobs within their quota.
const (
	maxRotatingSearches = 16   // per pass; fewer on a large cluster
	maxRotationEntries  = 4096 // failed searches that are remembered
	// scansPerFullSearch is the cost of a search among all jobs of the borrowing queues, relative to
	// one scan of the running attempts.
	scansPerFullSearch = 4
)

// searchRotation lets more jobs search for victims than one pass can afford. A request whose search
// has failed gets another search only after all other requests have had one.
type searchRotation struct {
	failed map[searchKey]bool // in this round
	left   int                // searches left in this pass
}

// searchKey identifies the jobs that share one turn in a searchRotation.
type searchKey struct {
	jobID         string // set only for a running job
	queue         string
	within, where string
	priority      int32
	tasks         int
	shape         taskShape
}

// newSearchRotation continues the round of the previous pass.
func (sp *schedulingPass) newSearchRotation(failed map[searchKey]bool) searchRotation {
	affordable := maxVictimScans / (scansPerFullSearch * (1 + len(sp.snapshot.Running)))
	return searchRotation{failed: maps.Clone(failed), left: min(max(1, affordable), maxRotatingSearches)}
}

func (sp *schedulingPass) searchKeyOf(job *Job) searchKey {
	return searchKey{queue: job.Queue, within: job.Within, where: job.Where.String(), priority: job.Priority,
		tasks: job.minTaskCount(), shape: sp.current.free.shapeForRequest(&job.Roles[0].Task)}
}

func (r *searchRotation) hasTurn(key searchKey) bool { return r.left > 0 && !r.failed[key] }

func (r *searchRotation) record(key searchKey, succeeded bool) {
	r.left--
	if succeeded {
		return
	}
	if r.failed == nil {
		r.failed = map[searchKey]bool{}
	}
	r.failed[key] = true
}

// forNextPass returns the failed searches, or nil if the round is complete.
func (r *searchRotation) forNextPass() map[searchKey]bool {
	if r.left > 0 || len(r.failed) >= maxRotationEntries {
		return nil
	}
	return r.failed
}
