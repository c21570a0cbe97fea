package state

import (
	"iter"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// A Relation is the reason why one job owns another. The relation decides what happens to the owned
// job when its owner stops. Every owned job is in the scope of its owner's tasks.
type Relation byte

const (
	// NotOwned is the relation of a job that a user submitted.
	NotOwned Relation = iota
	// Child is an element of an array, a replica of a service or a run of a cron job. Elements and
	// replicas stop when their owner is stopped, and the owner finishes after them. Runs continue.
	Child
	// Spare is a warm spare of a gang. A spare stops when its owner finishes.
	Spare
	// Submitted is a job that a task of the owner submitted. The job continues after its owner.
	Submitted
	// Service is a service in the spec of its owner. The service stops when its owner finishes.
	Service
	// Evaluation is the job for one checkpoint of its owner. The job continues after its owner.
	Evaluation
)

// An OwnerLink names the job that owns a job. The owner may have been archived.
type OwnerLink struct {
	JobID    string
	Relation Relation
}

// taskRequestPrefix starts the idempotency key of every job that a task submits.
const taskRequestPrefix = "task/"

// TaskRequestID returns the idempotency key for a job that a task of ownerID submits. The key makes
// the new job owned by that job, and is unique regardless of the user.
func TaskRequestID(ownerID, key string) string { return taskRequestPrefix + ownerID + "/" + key }

// IsTaskRequestID reports whether an idempotency key has the form that is reserved for tasks.
func IsTaskRequestID(key string) bool { return strings.HasPrefix(key, taskRequestPrefix) }

// JobOwner returns the owner link of a job, which never changes. Each relation is stored in the
// field that its release introduced, so records of every state version have a link.
func JobOwner(j *pb.Job) OwnerLink {
	if id := j.GetParent(); id != "" {
		return OwnerLink{id, Child}
	}
	if id := j.GetStandby().GetOf(); id != "" {
		return OwnerLink{id, Spare}
	}
	if id := j.GetServing().GetOwner().GetJobId(); id != "" {
		return OwnerLink{id, Service}
	}
	if id := j.GetEvaluates(); id != "" {
		return OwnerLink{id, Evaluation}
	}
	if rest, ok := strings.CutPrefix(j.GetRequestId(), taskRequestPrefix); ok {
		if id, _, ok := strings.Cut(rest, "/"); ok {
			return OwnerLink{id, Submitted}
		}
	}
	return OwnerLink{}
}

// maxOwnerDepth limits the length of a chain of owners. Early releases let users choose any
// idempotency key, so a stored chain can be a cycle.
const maxOwnerDepth = 8

// Owners iterates over the link from j to its owner, the link from that job to its owner, and so on.
func (s *State) Owners(j *pb.Job) iter.Seq[OwnerLink] {
	return func(yield func(OwnerLink) bool) {
		link := JobOwner(j)
		for depth := 0; depth < maxOwnerDepth && link.Relation != NotOwned && yield(link); depth++ {
			link = JobOwner(s.Job(link.JobID))
		}
	}
}

// IsOwnedBy reports whether the job ownerID owns j, directly or through other jobs.
func (s *State) IsOwnedBy(j *pb.Job, ownerID string) bool {
	for link := range s.Owners(j) {
		if link.JobID == ownerID {
			return true
		}
	}
	return false
}

// OwnedJobs iterates in creation order over the jobs that have the given owner link.
func (s *State) OwnedJobs(link OwnerLink) iter.Seq[*pb.Job] {
	return s.jobsFromIndex(s.owned, link.keyPrefix())
}

// Children iterates over the child jobs of a parent in creation order.
func (s *State) Children(parentID string) iter.Seq[*pb.Job] {
	return s.OwnedJobs(OwnerLink{parentID, Child})
}

// UnfinishedOwnedJobs returns the unfinished jobs that have the given owner link, in creation order.
func (t *Txn) UnfinishedOwnedJobs(link OwnerLink) (jobs []*pb.Job) {
	for id := range valuesWithPrefix(t.owned.Root(), link.keyPrefix()) {
		if j := t.Job(id); !IsJobFinished(j.State) {
			jobs = append(jobs, j)
		}
	}
	return jobs
}

func (l OwnerLink) keyPrefix() []byte { return append(nulTerminatedKey(l.JobID), byte(l.Relation)) }

// ownedKey returns the key of a job in the index of owned jobs, or nil if the job has no owner.
func ownedKey(j *pb.Job) []byte {
	link := JobOwner(j)
	if link.Relation == NotOwned {
		return nil
	}
	return append(link.keyPrefix(), submitOrderKey(j)...)
}
