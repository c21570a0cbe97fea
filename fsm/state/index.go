package state

import (
	"iter"
	"slices"

	"llmos/fsm/btree"
	pb "llmos/proto/llmos/v1"
)

// IsParentJob reports whether a job is an array job, a cron job or a service. A parent job is never
// placed and has no attempts; only its child jobs run.
func IsParentJob(j *pb.Job) bool {
	return j.GetSpec().GetArray() != nil || j.GetSpec().GetCron() != nil || IsService(j)
}

// QueueCount holds the numbers of unfinished jobs in a queue, excluding descendant queues.
type QueueCount struct {
	Pending int32 // jobs waiting for placement or for a dependency
	Running int32 // jobs with an attempt that has not ended
	Parents int32 // array jobs, cron jobs and services
}

// Unfinished returns the total number of unfinished jobs.
func (q QueueCount) Unfinished() int { return int(q.Pending) + int(q.Running) + int(q.Parents) }

// QueueCount returns the counts of unfinished jobs in a queue.
func (s *State) QueueCount(queue string) QueueCount {
	n, _ := s.queueCounts.Get([]byte(queue))
	return n
}

// QueueCounts iterates in name order over the queues that have unfinished jobs.
func (s *State) QueueCounts() iter.Seq2[string, QueueCount] {
	return s.queueCounts.Root().AscendFrom(nil)
}

// QueueCount returns the counts of unfinished jobs in a queue.
func (t *Txn) QueueCount(queue string) QueueCount {
	n, _ := t.queueCounts.Get([]byte(queue))
	return n
}

// JobsFrom iterates in submission order over the jobs submitted after at. If reverse is true,
// JobsFrom yields the jobs submitted before at, newest first. A nil at yields all jobs. The job at
// need not exist in s.
func (s *State) JobsFrom(at *pb.Job, reverse bool) iter.Seq[*pb.Job] {
	var from []byte // nil starts at the first or last job
	if at != nil {
		from = submitOrderKey(at)
	}
	return btree.MergeValues(s.unfinished, s.finishedByOrder, from, reverse)
}

// ActiveJobs iterates over the jobs that are neither pending nor finished, ordered by parent and
// then by submission. It uses an index and does not scan other jobs.
func (s *State) ActiveJobs() iter.Seq[*pb.Job] { return valuesWithPrefix(s.active.Root(), nil) }

// ActiveChildren iterates over the child jobs of a parent that are neither pending nor finished.
func (s *State) ActiveChildren(parentID string) iter.Seq[*pb.Job] {
	return valuesWithPrefix(s.active.Root(), nulTerminatedKey(parentID))
}

func isActive(j *pb.Job) bool {
	return j != nil && j.State != pb.JobState_JOB_STATE_PENDING && !IsJobFinished(j.State)
}

// CronJobs iterates over the unfinished cron jobs in ID order.
func (s *State) CronJobs() iter.Seq[*pb.Job] { return s.jobsFromIndex(s.cronJobs, nil) }

// ClaimedJobs iterates in ID order over the jobs that have a claim on capacity.
func (s *State) ClaimedJobs() iter.Seq[*pb.Job] { return s.jobsFromIndex(s.claims, nil) }

// Dependents iterates in ID order over the jobs that are waiting for jobID to finish.
func (s *State) Dependents(jobID string) iter.Seq[*pb.Job] {
	return s.jobsFromIndex(s.dependents, nulTerminatedKey(jobID))
}

// ClaimedJobs returns the IDs of the jobs that have a claim on capacity.
func (t *Txn) ClaimedJobs() []string { return t.claims.ValuesWithPrefix(nil, -1) }

// ClaimCount returns the number of jobs that have a claim on capacity.
func (t *Txn) ClaimCount() int { return t.claims.Len() }

// OpenChildIDs returns the IDs of up to limit child jobs that are unfinished and have no stop
// request.
func (t *Txn) OpenChildIDs(parentID string, limit int) []string {
	return t.openChildren.ValuesWithPrefix(nulTerminatedKey(parentID), limit)
}

// OpenChildIDs is like Txn.OpenChildIDs.
func (s *State) OpenChildIDs(parentID string, limit int) (ids []string) {
	for id := range valuesWithPrefix(s.openChildren.Root(), nulTerminatedKey(parentID)) {
		if len(ids) == limit {
			break
		}
		ids = append(ids, id)
	}
	return ids
}

// ActiveChildren returns up to limit child jobs of a parent that are neither pending nor finished.
func (t *Txn) ActiveChildren(parentID string, limit int) []*pb.Job {
	return t.active.ValuesWithPrefix(nulTerminatedKey(parentID), limit)
}

// Dependents returns the IDs of up to limit jobs that are waiting for jobID to finish.
func (t *Txn) Dependents(jobID string, limit int) []string {
	return t.dependents.ValuesWithPrefix(nulTerminatedKey(jobID), limit)
}

// indexJob updates all job indexes after j was stored. old is the previous record, or nil for a new
// job.
func (t *Txn) indexJob(old, j *pb.Job) {
	order := submitOrderKey(j)
	if old == nil {
		t.indexJobName(j)
		if key := ownedKey(j); key != nil {
			t.owned.Put(key, j.Id)
		}
	}
	if !IsJobFinished(j.State) {
		t.unfinished.Put(order, j)
		t.reindexJobName(old, j)
	} else if _, ended := t.finishedByOrder.Put(order, j); !ended {
		t.indexFinishedJob(old, j, order)
	}
	if isActive(j) {
		t.active.Put(childKey(j), j)
	} else if isActive(old) {
		t.active.Remove(childKey(j))
	}
	t.updateQueueCounts(old, j)
	t.indexInputs(old, j)
	t.indexVolumeMounts(old, j)
	t.indexSharedOutputs(old, j)
	updateSetMembership(&t.claims, j.Id, old.GetClaim() != nil, j.Claim != nil)
	updateSetMembership(&t.cronJobs, j.Id, old.GetState() == pb.JobState_JOB_STATE_SCHEDULED, j.State == pb.JobState_JOB_STATE_SCHEDULED)
	updateSetMembership(&t.hookHolds, j.Id, isHeldByEvidence(old), isHeldByEvidence(j))
	if j.Parent != "" {
		t.indexOpenChild(old, j)
	}
	t.indexServing(old, j)
	if len(old.GetBlockedBy()) > 0 || len(j.BlockedBy) > 0 {
		t.indexDependents(old, j)
	}
	t.indexPropagation(j)
}

// indexJobName indexes a new job by number and by name. A child job has no name of its own.
func (t *Txn) indexJobName(j *pb.Job) {
	if t.hasNumberKey(j) {
		t.jobNames.Put(NumberKey(j.Number), j.Id)
	}
	if j.Parent != "" {
		return
	}
	name := JobName(j.Spec)
	t.jobNames.Put(jobNameKey(name, j), j.Id)
	if j.Spec.GetName() != "" && !IsJobFinished(j.State) {
		t.takenNames.Put(nulTerminatedKey(JobQueue(j.Spec), name), j.Id)
	}
}

// reindexJobName moves a job's entry in takenNames when the job changes queues.
func (t *Txn) reindexJobName(old, j *pb.Job) {
	if was, is := JobQueue(old.GetSpec()), JobQueue(j.Spec); old != nil && was != is && j.Spec.GetName() != "" && j.Parent == "" {
		t.takenNames.Remove(nulTerminatedKey(was, j.Spec.Name))
		t.takenNames.Put(nulTerminatedKey(is, j.Spec.Name), j.Id)
	}
}

func (t *Txn) indexFinishedJob(old, j *pb.Job, order []byte) {
	if !t.isArrayTask(j) {
		t.finishedByTime.Put(timeKey(j.FinishedMs, j.Id), j.Id)
	}
	if old == nil {
		return
	}
	t.unfinished.Remove(order)
	t.indexRequest(t.RequestRecord(j.RequestId))
	if j.Spec.GetName() != "" && j.Parent == "" {
		t.takenNames.Remove(nulTerminatedKey(JobQueue(j.Spec), j.Spec.Name))
	}
}

// isArrayTask reports whether a job is a child of an array job. Array tasks are retained as long as
// their array job.
func (t *Txn) isArrayTask(j *pb.Job) bool {
	return j.GetParent() != "" && t.Job(j.Parent).GetSpec().GetArray() != nil
}

func updateSetMembership(e *btree.Editor[string], id string, was, is bool) {
	if is && !was {
		e.Put([]byte(id), id)
	} else if was && !is {
		e.Remove([]byte(id))
	}
}

// queueCounterFor returns an accessor for the QueueCount field that counts j, or nil if j is nil or
// finished.
func queueCounterFor(j *pb.Job) func(*QueueCount) *int32 {
	switch {
	case j == nil || IsJobFinished(j.State):
		return nil
	case IsParentJob(j):
		return func(n *QueueCount) *int32 { return &n.Parents }
	case j.State == pb.JobState_JOB_STATE_PENDING:
		return func(n *QueueCount) *int32 { return &n.Pending }
	}
	return func(n *QueueCount) *int32 { return &n.Running }
}

// updateQueueCounts removes old from the queue counts and adds j.
func (t *Txn) updateQueueCounts(old, j *pb.Job) {
	if old == nil || old.State != j.State || old.Spec != j.Spec {
		t.addToQueueCount(old, -1)
		t.addToQueueCount(j, 1)
	}
}

func (t *Txn) addToQueueCount(j *pb.Job, by int32) {
	class := queueCounterFor(j)
	if class == nil {
		return
	}
	key := []byte(JobQueue(j.Spec))
	n, _ := t.queueCounts.Get(key)
	if *class(&n) += by; n == (QueueCount{}) {
		t.queueCounts.Remove(key)
		return
	}
	t.queueCounts.Put(key, n)
}

// indexOpenChild updates openChildren, the index of child jobs that stopping the parent would still
// have to stop.
func (t *Txn) indexOpenChild(old, j *pb.Job) {
	is := isOpenChild(j)
	if isOpenChild(old) == is {
		return
	}
	key := childKey(j)
	if is {
		t.openChildren.Put(key, j.Id)
		return
	}
	t.openChildren.Remove(key)
	if !hasKeyWithPrefix(&t.openChildren, nulTerminatedKey(j.Parent)) {
		t.propagations.Remove(propagationKey(propagateStop, j.Parent))
	}
}

func isOpenChild(j *pb.Job) bool { return j != nil && !IsJobFinished(j.State) && !j.StopRequested }

// indexDependents updates dependents, the index from a job to the jobs that are waiting for it.
func (t *Txn) indexDependents(old, j *pb.Job) {
	for _, id := range old.GetBlockedBy() {
		if slices.Contains(j.BlockedBy, id) {
			continue
		}
		t.dependents.Remove(nulTerminatedKey(id, j.Id))
		if !hasKeyWithPrefix(&t.dependents, nulTerminatedKey(id)) {
			t.propagations.Remove(propagationKey(propagateEnd, id))
		}
	}
	for _, id := range j.BlockedBy {
		if !slices.Contains(old.GetBlockedBy(), id) {
			t.dependents.Put(nulTerminatedKey(id, j.Id), j.Id)
			if IsJobFinished(t.Job(id).GetState()) {
				t.queuePropagation(propagateEnd, id)
			}
		}
	}
}
