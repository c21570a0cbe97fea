package state

import (
	"fmt"
	"iter"
	"slices"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// RetainedTaskEpochs is the number of most recent attempts per job whose task records are kept. A
// task that holds an allocation is always kept.
const RetainedTaskEpochs = 16

// RetainedAttempts is the number of most recent attempt records kept per job. The limit is needed
// because an elastic job can be resized any number of times. An attempt is always kept while one of
// its tasks holds an allocation.
const RetainedAttempts = 2000

// AttemptRoleCounts returns the number of tasks per role in an attempt, in the order of the spec's
// roles.
func AttemptRoleCounts(spec *pb.JobSpec, a *pb.Attempt) []int32 {
	if len(a.GetCounts()) > 0 {
		return a.Counts
	}
	// Attempts from state version 1 always used the spec's counts.
	counts := make([]int32, len(spec.GetRoles()))
	for i, role := range spec.GetRoles() {
		counts[i] = role.GetCount()
	}
	return counts
}

// HasAuxiliaryRoles reports whether only some roles of a job train.
func HasAuxiliaryRoles(spec *pb.JobSpec) bool {
	return slices.ContainsFunc(spec.GetRoles(), (*pb.RoleSpec).GetAuxiliary)
}

// IsAuxiliaryTask reports whether a task belongs to an auxiliary role of spec.
func IsAuxiliaryTask(spec *pb.JobSpec, t *pb.Task) bool {
	return slices.ContainsFunc(spec.GetRoles(), func(r *pb.RoleSpec) bool { return r.Auxiliary && r.Name == t.Role })
}

// TrainingTasks returns the number of an attempt's tasks that precede the first auxiliary task. It
// returns 0 if the job has no auxiliary role.
func TrainingTasks(spec *pb.JobSpec, a *pb.Attempt) (n int32) {
	if first := slices.IndexFunc(spec.GetRoles(), (*pb.RoleSpec).GetAuxiliary); first > 0 {
		for _, count := range AttemptRoleCounts(spec, a)[:first] {
			n += count
		}
	}
	return n
}

// taskCounts caches the task counts of an unfinished attempt, to avoid scanning its tasks.
type taskCounts struct{ live, running, succeeded int32 }

// Attempt returns the attempt of a job with the given epoch, or nil.
func (s *State) Attempt(jobID string, epoch uint64) *pb.Attempt {
	return lookupRecord(s.attempts, attemptKey(jobID, epoch))
}

// Attempts iterates over the attempts of a job in epoch order.
func (s *State) Attempts(jobID string) iter.Seq[*pb.Attempt] {
	return s.attempts.recordsWithPrefix(nulTerminatedKey(jobID))
}

// Attempt returns the attempt of a job with the given epoch, or nil.
func (t *Txn) Attempt(jobID string, epoch uint64) *pb.Attempt {
	return t.attempts.record(attemptKey(jobID, epoch))
}

// CountLostAttempts returns the number of attempts of a job that ended because a node or task was
// lost.
func (t *Txn) CountLostAttempts(jobID string) (n int) {
	for r := range valuesWithPrefix(t.attempts.Root(), nulTerminatedKey(jobID)) {
		if r.rec.Lost {
			n++
		}
	}
	return n
}

// AttemptTaskCounts returns the numbers of live, running and succeeded tasks in an unfinished
// attempt. Running tasks also count as live.
func (t *Txn) AttemptTaskCounts(jobID string, epoch uint64) (live, running, succeeded int32) {
	n, _ := t.taskCounts.Get(attemptKey(jobID, epoch))
	return n.live, n.running, n.succeeded
}

// PutAttempt creates or updates an attempt. It rejects an illegal state transition.
func (t *Txn) PutAttempt(a *pb.Attempt) *pb.Fault {
	key := attemptKey(a.JobId, a.Epoch)
	old := t.attempts.record(key)
	if f := checkTransition(attemptTransitions, "attempt", fmt.Sprintf("%d of job %s", a.Epoch, a.JobId), old.GetState(), a.State); f != nil {
		return f
	}
	t.attempts.putRecord(key, a)
	if old == nil {
		t.taskCounts.Put(key, taskCounts{})
		t.pruneTasks(a.JobId, a.Epoch)
	} else if a.State == pb.AttemptState_ATTEMPT_STATE_ENDED {
		t.taskCounts.Remove(key)
	}
	t.markJobChanged(a.JobId)
	return nil
}

// pruneTasks runs when a new epoch starts. It deletes the tasks of the attempt that falls outside
// RetainedTaskEpochs, and the attempt record that falls outside RetainedAttempts.
func (t *Txn) pruneTasks(jobID string, epoch uint64) {
	if epoch <= RetainedTaskEpochs {
		return
	}
	for _, r := range t.tasks.ValuesWithPrefix(attemptKey(jobID, epoch-RetainedTaskEpochs), -1) {
		key := taskKey(jobID, r.rec.Epoch, r.rec.Rank)
		if _, held := t.allocations.Get(key); !held {
			t.tasks.removeRecord(key)
		}
	}
	if epoch > RetainedAttempts {
		if key := attemptKey(jobID, epoch-RetainedAttempts); !hasKeyWithPrefix(&t.tasks.Editor, key) {
			t.attempts.removeRecord(key)
		}
	}
}

// RestartCount returns Slurm's restart count for a job's latest attempt. An attempt that never started
// counts only if it was requeued.
func (s *State) RestartCount(job *pb.Job) int32 {
	count := int32(compat.AttemptCount(job)) - 1
	for attempt := range s.Attempts(job.Id) {
		first := s.Task(TaskID(job.Id, attempt.Epoch, 0))
		if attempt.Epoch != job.Epoch && first != nil && first.StartedMs == 0 && attempt.Eviction != pb.EvictionKind_EVICTION_KIND_REQUEUE {
			count--
		}
	}
	return count
}
