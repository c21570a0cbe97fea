package state

import (
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// JobsFinishedBefore returns the IDs of up to limit deletable jobs that finished before ms, oldest
// first. It skips jobs that still hold an allocation, because a lost task may still be running, and
// jobs whose completion has not yet been propagated to dependents. Array tasks are kept as long as
// their array job and precede the array job in the result. A cron job is kept while any of its runs
// exists.
func (t *Txn) JobsFinishedBefore(ms int64, limit int) (ids []string) {
	for id := range valuesWithPrefix(t.finishedByTime.Root(), nil) {
		if len(ids) >= limit || t.Job(id).GetFinishedMs() >= ms {
			break
		}
		ids = t.AppendDeletableJobs(ids, id, limit)
	}
	return ids
}

// AppendDeletableJobs appends the array tasks of a finished job and then the job itself to ids, up
// to a total of limit IDs. It applies the same conditions as JobsFinishedBefore, except for the
// age.
func (t *Txn) AppendDeletableJobs(ids []string, id string, limit int) []string {
	for copyID := range valuesWithPrefix(t.owned.Root(), OwnerLink{id, Child}.keyPrefix()) {
		if len(ids) == limit || !t.isArrayTask(t.Job(copyID)) || !t.canDeleteJob(copyID) {
			return ids
		}
		ids = append(ids, copyID)
	}
	if len(ids) < limit && t.canDeleteJob(id) {
		ids = append(ids, id)
	}
	return ids
}

// canDeleteJob reports whether a finished job has no allocation, no dependent job that is still
// waiting, and no evaluation that can still add metrics.
func (t *Txn) canDeleteJob(id string) bool {
	if t.Supports(stateversion.EvaluationMetrics) && t.hasUnfinishedEvaluations(id) {
		return false
	}
	return !hasKeyWithPrefix(&t.allocations.Editor, nulTerminatedKey(id)) && !hasKeyWithPrefix(&t.propagations, propagationKey(propagateEnd, id))
}

// ArchivedJob is a job that was deleted from the state, with its attempts, tasks and events.
type ArchivedJob struct {
	Job      *pb.Job
	Attempts []*pb.Attempt
	Tasks    []*pb.Task
	Events   []*pb.Event
	Gathered bool // an array task or service replica, which listings show under its parent
	// Deleted means that a user deleted the job, so the archive must omit the job and its child jobs.
	// Only Job.Id is set.
	Deleted bool
}

// ArchivedJobs returns the jobs that the transaction has deleted, in deletion order.
func (t *Txn) ArchivedJobs() []ArchivedJob { return t.archived }

// DeleteJob deletes a job with its attempts, tasks, events and checkpoints. The job must be
// finished and hold no allocation.
func (t *Txn) DeleteJob(id string) {
	j := t.Job(id)
	if j == nil {
		return
	}
	e := ArchivedJob{Job: j, Gathered: t.isArrayTask(j) || IsReplica(j)}
	for _, r := range t.tasks.ValuesWithPrefix(nulTerminatedKey(id), -1) {
		e.Tasks = append(e.Tasks, r.rec)
		t.tasks.removeRecord(taskKey(id, r.rec.Epoch, r.rec.Rank))
	}
	for _, r := range t.attempts.ValuesWithPrefix(nulTerminatedKey(id), -1) {
		e.Attempts = append(e.Attempts, r.rec)
		t.attempts.removeRecord(attemptKey(id, r.rec.Epoch))
	}
	e.Events = t.deleteEvents(jobScope(id))
	t.archived = append(t.archived, e)
	t.DeleteJobCheckpoints(id)
	t.deleteSiteRun(id)
	t.finishedByTime.Remove(timeKey(j.FinishedMs, id))
	t.jobs.removeRecord([]byte(id))
	t.finishedByOrder.Remove(submitOrderKey(j))
	if key := ownedKey(j); key != nil {
		t.owned.Remove(key)
	}
	if j.Number != 0 {
		t.jobNames.Remove(NumberKey(j.Number))
	}
	if j.Parent != "" {
		t.finishedReplicas.Remove(finishedReplicaKey(j))
	} else {
		t.jobNames.Remove(jobNameKey(JobName(j.Spec), j))
	}
	t.markJobChanged(id)
}

// SurplusReplicas returns the IDs of a service's deletable finished replicas, excluding the keep
// most recently finished replicas.
func (t *Txn) SurplusReplicas(serviceID string, keep int) (ids []string) {
	past := t.finishedReplicas.ValuesWithPrefix(nulTerminatedKey(serviceID), -1)
	for _, id := range past[:max(len(past)-keep, 0)] {
		if t.canDeleteJob(id) {
			ids = append(ids, id)
		}
	}
	return ids
}

func (t *Txn) hasUnfinishedEvaluations(id string) bool {
	return t.Job(id).GetSpec().GetEachCheckpoint() != nil && len(t.UnfinishedOwnedJobs(OwnerLink{id, Evaluation})) > 0
}
