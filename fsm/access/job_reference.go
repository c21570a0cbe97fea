package access

import (
	"iter"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// JobReader looks up jobs. State and Txn in package state both implement JobReader.
type JobReader interface {
	Supports(behavior uint32) bool
	Job(id string) *pb.Job
	JobsMatching(idOrName string) iter.Seq[*pb.Job]
}

// FindReferencedJob resolves the job ID or name in the after or resume field of a job that user
// submits to queue. It returns nil if the user may see no such job.
//
// findNearestJob selects the queue. From stateversion.OwnJobNames, the user's own job in that queue
// takes precedence over the newer jobs of other users.
func FindReferencedJob(r JobReader, idOrName, queue, user string, lookUpUser func() *User) *pb.Job {
	job := findNearestJob(r, idOrName, queue, lookUpUser)
	if !r.Supports(stateversion.OwnJobNames) {
		return job
	}
	candidates := func(name string) iter.Seq[*pb.Job] {
		return func(yield func(*pb.Job) bool) {
			for j := range r.JobsMatching(name) {
				isGivenElsewhere := j.Limit.GetOtherAuthor() && state.JobQueue(j.Spec) != queue
				if !isGivenElsewhere && !yield(j) {
					return
				}
			}
		}
	}
	if own := OwnJob(idOrName, job, user, candidates); own != nil {
		return r.Job(OwnJobID(idOrName, own))
	}
	return job
}

// findNearestJob resolves a job ID or name for a job in queue.
//
// A name selects the newest job that is in the same queue or belongs to the user. Another team's
// job therefore never hides the user's own. If there is no such job, the name selects the newest
// job that the user may see. A name never selects a job in another queue that was given to the user,
// because anyone in that queue can give the user a job with any name.
//
// lookUpUser is called only for a job in another queue, because the lookup can be expensive.
func findNearestJob(r JobReader, idOrName, queue string, lookUpUser func() *User) (found *pb.Job) {
	var user *User
	for job := range r.JobsMatching(idOrName) {
		if state.JobQueue(job.Spec) == queue {
			return job
		}
		if user == nil {
			user = lookUpUser()
		}
		switch {
		case !Allow(user, ViewJobs, state.JobQueue(job.Spec), job.User):
		case job.Id == idOrName:
			return job
		case job.User == user.ID && job.Limit.GetOtherAuthor() && r.Supports(stateversion.Origins):
		case job.User == user.ID:
			return job
		case found == nil:
			found = job
		}
	}
	return found
}

// CanUseReservation reports whether a job of user in queue may run in reservation r.
func CanUseReservation(user *User, queue string, r *pb.Reservation) bool {
	return state.IsQueueWithin(queue, r.GetQueue()) || AllowInSubtree(user, SubmitJobs, r.GetQueue())
}
