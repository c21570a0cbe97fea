package state

import (
	"fmt"
	"iter"
	"slices"

	"llmos/fsm/btree"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
)

// This file implements the deletion of finished jobs by users.

// The state keeps a DeletedJob for the nodes that are disconnected during a deletion. A node that misses
// the record deletes the job's logs when their retention ends.
const (
	deletedJobRetentionMS = 30 * 24 * 3600 * 1000
	maxDeletedJobs        = 10_000
)

// A DeletionPlan lists the records that the deletion of one job removes.
type DeletionPlan struct {
	Result   *pb.JobDeletion       // if Result.Fault is set, nothing may be deleted
	Jobs     []string              // the job and its child jobs that are in the state, children first
	Versions []*pb.ArtifactVersion // the written files of the job and its child jobs
}

// PlanDeletions returns a plan for each job ID. A job that is not in the state counts as archived.
// PlanDeletions does not write to the transaction.
func PlanDeletions(t *Txn, ids []string) []DeletionPlan {
	readers := t.unfinishedReaders()
	written := t.writtenFilesByJob()
	plans := make([]DeletionPlan, len(ids))
	for i, id := range ids {
		plan := &plans[i]
		plan.Result = &pb.JobDeletion{JobId: id}
		plan.Jobs = t.appendJobTree(nil, id)
		plan.Result.Fault = t.checkDeletion(id, plan.Jobs, readers[id], written[id])
		if plan.Result.Fault != nil {
			continue
		}
		for _, v := range written[id] {
			if t.isPinnedOrTagged(v) {
				plan.Result.KeptVersions = append(plan.Result.KeptVersions, fmt.Sprintf("%s@%d", v.Artifact, v.Version))
			} else {
				plan.Versions = append(plan.Versions, v)
			}
		}
	}
	return plans
}

func (t *Txn) isPinnedOrTagged(v *pb.ArtifactVersion) bool {
	isTag := func(tag *pb.ArtifactTag) bool { return tag.Version == v.Version }
	return v.Pin != nil || slices.ContainsFunc(t.Artifact(v.Artifact).GetTags(), isTag)
}

// checkDeletion returns the reason why a job cannot be deleted now, or nil.
func (t *Txn) checkDeletion(id string, tree []string, reader jobReader, written []*pb.ArtifactVersion) *pb.Fault {
	const conflict = pb.ErrorKind_ERROR_KIND_CONFLICT
	job := t.Job(id)
	if job != nil && !IsJobFinished(job.State) {
		return NewFault(conflict, "to stop the job first, run: llmos stop "+id, "job %s has not finished", id)
	}
	if t.isArrayTask(job) || job != nil && IsReplica(job) {
		return PartOfJobError(job)
	}
	for _, v := range written {
		if user := t.FirstJobUsingVersion(v); user != "" {
			reader = jobReader{user, "reads its files"}
			break
		}
	}
	if reader.id != "" {
		return NewFault(conflict, "wait until job "+reader.id+" has finished, or stop that job",
			"job %s is still needed, because job %s %s", id, reader.id, reader.use)
	}
	if slices.ContainsFunc(tree, func(member string) bool { return !t.canDeleteJob(member) }) {
		return NewFault(conflict, "try again when the job's nodes have reported the end of its tasks",
			"job %s has finished, but its tasks may still be running", id)
	}
	return nil
}

// PartOfJobError returns the error for a user who deletes a single array element or replica.
func PartOfJobError(job *pb.Job) *pb.Fault {
	return NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "to delete the whole job, run: llmos rm "+job.Parent,
		"job %s is a part of job %s", job.Id, job.Parent)
}

// appendJobTree appends the IDs of a job's child jobs and then of the job, if they are in the state.
func (t *Txn) appendJobTree(ids []string, id string) []string {
	for child := range valuesWithPrefix(t.owned.Root(), OwnerLink{id, Child}.keyPrefix()) {
		ids = t.appendJobTree(ids, child)
	}
	if t.Job(id) != nil {
		ids = append(ids, id)
	}
	return ids
}

// jobReader is an unfinished job that needs another job.
type jobReader struct {
	id  string
	use string // how the job uses the other job, as a predicate for messages
}

// unfinishedReaders returns, by job ID, the oldest unfinished job that needs the job or a child job.
func (t *Txn) unfinishedReaders() map[string]jobReader {
	readers := map[string]jobReader{}
	for job := range valuesWithPrefix(t.unfinished.Root(), nil) {
		add := func(needed, use string) {
			for id := range taskconventions.JobAndParents(needed) {
				if _, found := readers[id]; !found {
					readers[id] = jobReader{job.Id, use}
				}
			}
		}
		for _, dependency := range job.Spec.GetAfter() {
			add(dependency.Job, "depends on it")
		}
		if resume := job.Spec.GetResume(); resume != nil {
			add(resume.Job, "resumes from its checkpoint")
		}
		if source := job.Spec.GetService().GetWeights().GetJob(); source != "" {
			add(source, "serves its weights")
		}
		if owner := JobOwner(job); owner.Relation != NotOwned && owner.Relation != Submitted {
			add(owner.JobID, "belongs to it")
		}
	}
	return readers
}

// writtenFilesByJob returns, by job ID, the versions with the written files of the job and its child
// jobs. It omits adopted versions, which can be from another job that had the same ID before a restore.
func (t *Txn) writtenFilesByJob() map[string][]*pb.ArtifactVersion {
	versions := map[string][]*pb.ArtifactVersion{}
	for a := range t.Artifacts() {
		purpose := PurposeOf(t, a.Name)
		if purpose.Kind != stored.WrittenFiles || purpose.JobId == "" {
			continue
		}
		own := slices.DeleteFunc(t.ArtifactVersions(a.Name), (*pb.ArtifactVersion).GetAdopted)
		for id := range taskconventions.JobAndParents(purpose.JobId) {
			versions[id] = append(versions[id], own...)
		}
	}
	return versions
}

// RecordDeletion tells the archive and the nodes that a user deleted a job. archivedBefore is the length
// of ArchivedJobs before the job's records were deleted. The jobs after that position are not archived.
func (t *Txn) RecordDeletion(id string, firstEpoch uint64, archivedBefore int) {
	t.archived = append(t.archived[:archivedBefore], ArchivedJob{Job: &pb.Job{Id: id}, Deleted: true})
	if firstEpoch == 0 { // the job had no tasks
		return
	}
	record := &pb.DeletedJob{JobId: id, DeletedMs: t.timeMS, FirstEpoch: firstEpoch}
	t.deletedJobs.putRecord(deletedJobKey(record), record)
}

// ExpireDeletedJobs removes the DeletedJob records that exceed the age limit or the count limit.
func (t *Txn) ExpireDeletedJobs() {
	var expired []*pb.DeletedJob
	surplus := t.deletedJobs.Len() - maxDeletedJobs
	for record := range t.deletedJobs.recordsWithPrefix(nil) {
		if len(expired) >= surplus && t.timeMS-record.DeletedMs <= deletedJobRetentionMS {
			break
		}
		expired = append(expired, record)
	}
	for _, record := range expired {
		t.deletedJobs.removeRecord(deletedJobKey(record))
	}
}

// DeletedJobs iterates over the jobs with tasks that users deleted recently, oldest deletion first.
func (s *State) DeletedJobs() iter.Seq[*pb.DeletedJob] { return s.deletedJobs.recordsWithPrefix(nil) }

// JobsDeletedSince returns the members of DeletedJobs that an earlier state does not have.
func (s *State) JobsDeletedSince(earlier *State) (jobs []*pb.DeletedJob) {
	if s.deletedJobs == earlier.deletedJobs {
		return nil
	}
	for change := range btree.Diff(earlier.deletedJobs.Tree, s.deletedJobs.Tree) {
		if !change.InOld {
			jobs = append(jobs, change.New.rec)
		}
	}
	return jobs
}

func deletedJobKey(d *pb.DeletedJob) []byte { return timeKey(d.GetDeletedMs(), d.GetJobId()) }
