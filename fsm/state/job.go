package state

import (
	"iter"
	"strconv"
	"strings"

	"llmos/fsm/btree"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// MaxAvoidedNodes is the maximum length of a job's list of nodes to avoid.
const MaxAvoidedNodes = 16

// DefaultQueue is the queue of a job whose spec names no queue.
const DefaultQueue = "default"

// JobName returns the name used to look up a job: the spec's Name if set, otherwise its
// GenerateName.
func JobName(spec *pb.JobSpec) string {
	if spec.GetName() != "" {
		return spec.GetName()
	}
	return spec.GetGenerateName()
}

// JobQueue returns the queue that a spec names, or DefaultQueue.
func JobQueue(spec *pb.JobSpec) string {
	if spec.GetQueue() == "" {
		return DefaultQueue
	}
	return spec.GetQueue()
}

// WorldSize returns the total number of tasks in all roles of a spec.
func WorldSize(spec *pb.JobSpec) int {
	n := 0
	for _, r := range spec.GetRoles() {
		n += int(r.GetCount())
	}
	return n
}

// Job returns the job with the given ID, or nil.
func (s *State) Job(id string) *pb.Job { return lookupRecord(s.jobs, []byte(id)) }

// FindJob returns the job with the given ID or number, or else the newest job with that name. The form
// NAME_N selects child N of the newest job called NAME. FindJob returns nil if nothing matches.
func (s *State) FindJob(idOrName string) *pb.Job { return findJob(idOrName, s.Job, s.jobNames.Root()) }

// JobsMatching iterates over every job that FindJob could return, in FindJob's order of preference.
func (s *State) JobsMatching(idOrName string) iter.Seq[*pb.Job] {
	return matchingJobs(idOrName, s.Job, s.jobNames.Root())
}

// JobsMatching is like State.JobsMatching.
func (t *Txn) JobsMatching(idOrName string) iter.Seq[*pb.Job] {
	return matchingJobs(idOrName, t.Job, t.jobNames.Root())
}

// matchingJobs yields the job with the given ID, then the jobs with that name, and then the child
// jobs that a name such as sweep_3 refers to. Newer jobs come first.
func matchingJobs(idOrName string, job func(id string) *pb.Job, names *btree.Node[string]) iter.Seq[*pb.Job] {
	return func(yield func(*pb.Job) bool) {
		if j := job(idOrName); j != nil && !yield(j) {
			return
		}
		for id := range idsWithName(idOrName, job, names) {
			if !yield(job(id)) {
				return
			}
		}
		if name, n, ok := parseChildName(idOrName); ok {
			for id := range idsWithName(name, job, names) {
				if j := job(ChildJobID(id, n)); j != nil && !yield(j) {
					return
				}
			}
		}
	}
}

func findJob(idOrName string, job func(id string) *pb.Job, names *btree.Node[string]) *pb.Job {
	if j := job(idOrName); j != nil {
		return j
	}
	for id := range idsWithName(idOrName, job, names) {
		return job(id)
	}
	if name, n, ok := parseChildName(idOrName); ok {
		for id := range idsWithName(name, job, names) {
			return job(ChildJobID(id, n))
		}
	}
	return nil
}

// idsWithName iterates over the IDs of the jobs with a name, newest first. The name can also be a
// job number.
func idsWithName(name string, job func(id string) *pb.Job, names *btree.Node[string]) iter.Seq[string] {
	return func(yield func(string) bool) {
		if n, ok := ParseJobNumber(name); ok {
			if id := findNumberedID(n, job, names); job(id) != nil && !yield(id) {
				return
			}
		}
		valuesWithPrefix(names, nulTerminatedKey(name))(yield)
	}
}

// JobsNamed iterates over the top-level jobs with a name, newest first.
func (t *Txn) JobsNamed(name string) iter.Seq[*pb.Job] {
	return func(yield func(*pb.Job) bool) {
		for id := range valuesWithPrefix(t.jobNames.Root(), nulTerminatedKey(name)) {
			if !yield(t.Job(id)) {
				return
			}
		}
	}
}

// DependencyMatches reports whether dependency d of job j refers to the job id. A per-index
// dependency also matches the array task with the same index as j.
func DependencyMatches(j *pb.Job, d *pb.Dependency, id string) bool {
	return d.Job == id || d.Each && ChildJobID(d.Job, j.ArrayIndex) == id
}

// parseChildName splits NAME_N into the parent job's name and the child number.
func parseChildName(text string) (name string, n int32, ok bool) {
	name, number, ok := strings.CutLast(text, "_")
	if !ok {
		return "", 0, false
	}
	i, err := strconv.ParseInt(number, 10, 32)
	return name, int32(i), err == nil && i >= 0
}

// Jobs iterates over all jobs in submission order.
func (s *State) Jobs() iter.Seq[*pb.Job] { return s.JobsFrom(nil, false) }

// FinishedJobsWithChildren iterates over all finished jobs, including child jobs, in submission
// order. It does not scan unfinished jobs.
func (s *State) FinishedJobsWithChildren() iter.Seq[*pb.Job] {
	return valuesWithPrefix(s.finishedByOrder.Root(), nil)
}

// JobCount returns the number of jobs, including finished jobs.
func (s *State) JobCount() int { return s.jobs.Len() }

// UnfinishedJobs iterates over the unfinished jobs in submission order. It does not scan finished
// jobs.
func (s *State) UnfinishedJobs() iter.Seq[*pb.Job] { return valuesWithPrefix(s.unfinished.Root(), nil) }

// FinishedJobs iterates over the finished jobs in order of finish time. Array tasks are omitted.
func (s *State) FinishedJobs() iter.Seq[*pb.Job] { return s.jobsFromIndex(s.finishedByTime, nil) }

// FinishedJobsFrom iterates over the finished jobs in submission order, starting at the position of
// at. The job at need not exist in s.
func (s *State) FinishedJobsFrom(at *pb.Job) iter.Seq2[string, *pb.Job] {
	return s.finishedByOrder.Root().AscendFrom(submitOrderKey(at))
}

// FinishedCount returns the number of finished jobs, including child jobs.
func (s *State) FinishedCount() int { return s.jobs.Len() - s.unfinished.Len() }

// UnfinishedJobsFrom iterates over the unfinished jobs in submission order, starting at the
// position of at. The job at need not exist in s.
func (s *State) UnfinishedJobsFrom(at *pb.Job) iter.Seq2[string, *pb.Job] {
	return s.unfinished.Root().AscendFrom(submitOrderKey(at))
}

// DiffUnfinishedJobs iterates in submission order over the jobs that differ between old and s and
// are unfinished in at least one of the states.
func (s *State) DiffUnfinishedJobs(old *State) iter.Seq[btree.Change[*pb.Job]] {
	return btree.Diff(old.unfinished, s.unfinished)
}

// Job returns the job with the given ID, or nil.
func (t *Txn) Job(id string) *pb.Job { return t.jobs.record([]byte(id)) }

// FindJob is like State.FindJob, but sees the transaction's writes.
func (t *Txn) FindJob(idOrName string) *pb.Job { return findJob(idOrName, t.Job, t.jobNames.Root()) }

// UnfinishedJobByName returns the unfinished job with the given name in a queue, or nil. Generated
// names and child jobs do not match.
func (t *Txn) UnfinishedJobByName(queue, name string) *pb.Job {
	id, _ := t.takenNames.Get(nulTerminatedKey(queue, name))
	return t.Job(id)
}

// UnfinishedJobByName returns the unfinished job with the given name in a queue, or nil. Generated
// names and child jobs do not match.
func (s *State) UnfinishedJobByName(queue, name string) *pb.Job {
	id, _ := s.takenNames.Get(nulTerminatedKey(queue, name))
	return s.Job(id)
}

// UnfinishedJobCount returns the number of unfinished jobs.
func (t *Txn) UnfinishedJobCount() int { return t.unfinished.Len() }

// Limits on the number of unfinished jobs. From stateversion.LargeQueue on, the limit allows a million
// pending jobs in addition to the running jobs.
const (
	maxUnfinishedJobs       = 1_200_000
	legacyMaxUnfinishedJobs = 100_000
)

// UnfinishedJobCount returns the number of unfinished jobs.
func (s *State) UnfinishedJobCount() int { return s.unfinished.Len() }

// MaxUnfinishedJobs returns the limit on unfinished jobs for the active state version.
func (s *State) MaxUnfinishedJobs() int {
	return unfinishedJobLimit(s.Supports(stateversion.LargeQueue))
}

// MaxUnfinishedJobs is like State.MaxUnfinishedJobs.
func (t *Txn) MaxUnfinishedJobs() int { return unfinishedJobLimit(t.Supports(stateversion.LargeQueue)) }

func unfinishedJobLimit(largeQueue bool) int {
	if largeQueue {
		return maxUnfinishedJobs
	}
	return legacyMaxUnfinishedJobs
}

// NextSubmitOrdinal returns the next sequence number for a job created by this log entry, starting
// at 0.
func (t *Txn) NextSubmitOrdinal() uint32 {
	t.submitCount++
	return t.submitCount - 1
}

// PutJob creates or updates a job and its index entries. It rejects an illegal state transition.
func (t *Txn) PutJob(j *pb.Job) *pb.Fault {
	key := []byte(j.Id)
	old := t.jobs.record(key)
	if f := checkTransition(jobTransitions, "job", j.Id, old.GetState(), j.State); f != nil {
		return f
	}
	j.ModifyIndex = t.index
	t.jobs.putRecord(key, j)
	t.markJobChanged(j.Id)
	t.indexJob(old, j)
	return nil
}
