package fsm

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// chooseResumePoint returns the checkpoint step that a job's next attempt resumes from: the newest
// usable step whose required parts are all on ready nodes, or else a newer step in the job's store. If
// both results are nil, the attempt starts from scratch. A job that resumes another job's checkpoint
// never starts from scratch; the placement is rejected if no step is reachable.
func (a *applier) chooseResumePoint(job *pb.Job) (*pb.ResumePoint, *pb.StoredVersion, *pb.Fault) {
	steps := a.txn.SavedSteps(job.Id)
	newestGood := state.NewestUsableStep(steps)
	if why := a.txn.DescribeIncompleteStep(job, steps); why != "" && a.txn.Supports(stateversion.RetryBackoff) {
		a.addEvent("checkpoint.partial", job.Id, "", "", "%s", why)
	}
	var reachable *state.SavedStep
	for i := range steps {
		if steps[i].Usable && steps[i].IsReachable(a.txn.Node) {
			reachable = &steps[i]
			break
		}
	}
	if stored := a.storedResume(job, reachable); stored != nil {
		a.addEvent("checkpoint.from_store", job.Id, "", "", "the attempt loads step %d of job %s from the store %s", stored.Number, truncateText(stored.JobId), stored.Location)
		return nil, stored, nil
	}
	if reachable != nil {
		return reachable.ResumePoint(), nil, nil
	}
	if job.Spec.Resume != nil {
		return nil, nil, state.NewFault(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "wait until a node with a copy of the checkpoint is reachable", "no reachable node has the checkpoint that job %s resumes from", job.Id)
	}
	if newestGood != nil {
		a.addEvent("checkpoint.unreachable", job.Id, "", "", "no reachable node has the checkpoint at step %d or an older one, so the attempt starts from the beginning", newestGood.Step)
	}
	return nil, nil, nil
}

// markResumeStepBroken marks the step that an attempt failed to resume from, so that the next
// attempt uses an earlier step. A step is not marked if its nodes are merely unreachable. From
// stateversion.DurableContent, badCopyNodes must include every holder of the rank's checkpoint. Agents of
// earlier releases name no nodes, and also report a failed resume after a timeout.
func (a *applier) markResumeStepBroken(task *pb.Task, reason string, badCopyNodes []string) *pb.Fault {
	attempt := a.txn.Attempt(task.JobId, task.Epoch)
	if main := a.txn.MainCheckpoint(task.JobId, attempt.GetResume()); main == nil || main.Fault != "" {
		return nil
	}
	mayBeIntact := func(holder string) bool { return !slices.Contains(badCopyNodes, holder) }
	hasNoIntactCopy := func(c *pb.Checkpoint) bool { return !slices.ContainsFunc(c.NodeIds, mayBeIntact) }
	holdsBrokenPart := func(nodeID string) bool {
		return slices.ContainsFunc(a.txn.NodeCheckpoints(nodeID), hasNoIntactCopy)
	}
	// Every rank of a gang can send this report, so read the whole step only if a part may be broken.
	if a.txn.Supports(stateversion.DurableContent) && !slices.ContainsFunc(badCopyNodes, holdsBrokenPart) {
		return nil
	}
	step := a.txn.SavedStep(task.JobId, attempt.GetResume())
	if a.txn.Supports(stateversion.RetryBackoff) && !step.IsReachable(a.txn.Node) {
		return nil
	}
	parts := append(step.OtherPartsForRank(a.txn.Job(task.JobId).GetSpec().GetCheckpoint(), task.Rank, attempt.WorldSize), step.CheckpointForRank(task.Rank))
	if a.txn.Supports(stateversion.DurableContent) && !slices.ContainsFunc(parts, hasNoIntactCopy) {
		return nil
	}
	if reason == "" {
		a.setStepFault(step, a.txn.Textf("rank %d could not resume from this checkpoint", task.Rank))
	} else {
		a.setStepFault(step, a.txn.Textf("rank %d could not resume from this checkpoint: %s", task.Rank, reason))
	}
	a.addEvent("checkpoint.broken", task.JobId, task.Id, task.NodeId, "rank %d could not resume from step %d: %s", task.Rank, step.Step, truncateText(reason))
	return a.refreshSavedStep(task.JobId)
}

// setStepFault records why no attempt may resume from a step.
func (a *applier) setStepFault(step *state.SavedStep, fault string) {
	parts := step.Ranks
	if step.Leader != nil { // other recovery points may share the other parts
		parts = []*pb.Checkpoint{step.Leader}
	}
	for _, c := range parts {
		next := state.CopyCheckpoint(c)
		next.Fault = truncateText(fault)
		a.txn.PutCheckpoint(next)
	}
}

// rejectStepWithUnknownShards marks a job's first step as unusable if the step may lack a shard. A
// job that does not set checkpoint.ranks reveals its saving ranks only by saving. A rank that was
// killed right after another rank's first save may have been about to save its own shard.
func (a *applier) rejectStepWithUnknownShards(attempt *pb.Attempt) *pb.Fault {
	job := a.txn.Job(attempt.JobId)
	if !a.txn.Supports(stateversion.Revisions) || len(job.SavingRanks) == 0 && !attempt.CheckpointTrees || attempt.Preempted || job.StopRequested ||
		job.Spec.GetCheckpoint().GetRanks() != pb.CheckpointRanks_CHECKPOINT_RANKS_UNSPECIFIED {
		return nil
	}
	step := state.NewestUsableStep(a.txn.SavedSteps(job.Id))
	if step != nil && step.Leader != nil {
		return a.rejectTreesWithUnknownShards(job, attempt)
	}
	if step == nil || step.Epoch != attempt.Epoch || !slices.ContainsFunc(step.Ranks, (*pb.Checkpoint).GetFirstOfJob) ||
		a.txn.TimeMS() >= step.RegisteredMS()+state.ShardWaitMS {
		return nil
	}
	task := a.findInterruptedTask(job, attempt, func(rank int32) bool { return isSavingRank(job, rank) })
	if task == nil {
		return nil
	}
	a.setStepFault(step, describeUnknownShard(task))
	a.addEvent("checkpoint.partial", job.Id, task.Id, task.NodeId, "the checkpoint at step %d cannot be used: %s", step.Step, describeUnknownShard(task))
	return a.refreshSavedStep(job.Id)
}

// findInterruptedTask returns a training task that neither exited cleanly nor has saved, or nil.
func (a *applier) findInterruptedTask(job *pb.Job, attempt *pb.Attempt, hasSaved func(rank int32) bool) *pb.Task {
	for _, task := range a.txn.JobTasks(job.Id, attempt.Epoch) {
		exitedCleanly := task.State != pb.TaskState_TASK_STATE_LOST && task.ExitCode == 0 && task.Signal == 0
		if !exitedCleanly && !hasSaved(task.Rank) && !state.IsAuxiliaryTask(job.Spec, task) {
			return task
		}
	}
	return nil
}

// hasLostResumeCheckpoint reports whether a job was submitted to resume another job's checkpoint
// and has no usable step left.
func (a *applier) hasLostResumeCheckpoint(job *pb.Job) bool {
	return job.Spec.Resume != nil && job.Store.GetNewest() == nil && state.NewestUsableStep(a.txn.SavedSteps(job.Id)) == nil
}

// resolveResume returns a copy of spec with the resume source resolved to a job ID and a step,
// together with that step's checkpoints.
func (a *applier) resolveResume(spec *pb.JobSpec, by actor) (*pb.JobSpec, []*pb.Checkpoint, *pb.Fault) {
	want := spec.Resume
	if want == nil {
		return spec, nil, nil
	}
	if !a.txn.Supports(stateversion.Checkpoints) {
		return nil, nil, withField(conflictError("upgrade every server", "the cluster's state version does not support checkpoints yet"), "resume")
	}
	job := a.findReferencedJob(want.Job, by)
	if job == nil {
		return nil, nil, withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the jobs, run: llmos ps --all", "there is no job %q to resume from", truncateText(want.Job)), "resume")
	}
	if job.User != by.user && state.JobQueue(job.Spec) != state.JobQueue(spec) {
		return nil, nil, withField(state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, fmt.Sprintf("submit to queue %s, or ask %s to submit the job", state.JobQueue(job.Spec), job.User),
			"cannot resume from job %s, which belongs to another user and another queue", job.Id), "resume")
	}
	if f := a.checkCanUseData(by, state.JobQueue(job.Spec)); f != nil {
		return nil, nil, withField(f, "resume")
	}
	if spec.Array != nil {
		resolved, f := a.resolveArrayResume(spec, job)
		return resolved, nil, f
	}
	steps := a.txn.SavedSteps(job.Id)
	i := slices.IndexFunc(steps, func(s state.SavedStep) bool { return s.Usable && (want.Step == 0 || s.Step == want.Step) })
	if i < 0 {
		what := "no usable checkpoint"
		if want.Step != 0 {
			what = fmt.Sprintf("no usable checkpoint at step %d", want.Step)
		}
		return nil, nil, withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the checkpoints, run: llmos checkpoints "+job.Id, "job %s has %s", job.Id, what), "resume")
	}
	spec = proto.CloneOf(spec)
	spec.Resume = &pb.ResumeSpec{Job: job.Id, Step: steps[i].Step}
	return spec, steps[i].Ranks, nil
}

// inheritCheckpoint copies the checkpoint records that a new job resumes from into that job, so
// that deleting or pruning the source job has no effect on the new job.
func (a *applier) inheritCheckpoint(job *pb.Job, parts []*pb.Checkpoint) *pb.Fault {
	if len(parts) == 0 {
		return nil
	}
	ranks := make([]int32, 0, len(parts))
	for _, c := range parts {
		next := state.CopyCheckpoint(c)
		next.JobId, next.Epoch = job.Id, 0
		next.Origin = fmt.Sprintf("%s@%d", c.JobId, c.Step)
		if c.Tree != nil {
			next.Tree = state.CopyCheckpointTree(c.Tree)
			next.Tree.Members = slices.Clone(c.Tree.Members) // see Txn.SetTreeMember
			next.Tree.SourceFinishedMs = a.txn.Job(c.JobId).GetFinishedMs()
			next.RegisteredMs = a.txn.TimeMS() // the job's files are newer
		} else {
			ranks = append(ranks, c.Rank)
		}
		a.txn.PutCheckpoint(next)
	}
	return a.refreshSavedStep(job.Id, ranks...)
}

func (a *applier) checkCheckpointAndResumeSpec(s *pb.JobSpec) *pb.Fault {
	if c := s.Checkpoint; c != nil {
		switch {
		case len(c.Path) > maxTextBytes:
			return invalidFieldError("checkpoint.path", "the path is %d bytes long; the limit is %d", len(c.Path), maxTextBytes)
		case c.Keep < 0 || c.Keep > maxCheckpointsKept:
			return invalidFieldError("checkpoint.keep", "invalid number of checkpoints to keep, %d: must be from 1 to %d", c.Keep, maxCheckpointsKept)
		case c.Ranks < 0 || c.Ranks > pb.CheckpointRanks_CHECKPOINT_RANKS_EACH:
			return invalidFieldError("checkpoint.ranks", "unknown value %d for checkpoint.ranks", c.Ranks)
		case c.Restore < 0 || c.Restore > pb.CheckpointRestore_CHECKPOINT_RESTORE_OWN:
			return invalidFieldError("checkpoint.restore", "unknown value %d for checkpoint.restore", c.Restore)
		}
	}
	switch r := s.Resume; {
	case r == nil:
		return nil
	case !state.IsValidID(r.Job):
		return invalidFieldError("resume", "invalid job name or ID %q", truncateText(r.Job))
	case r.Step < 0 || r.Step > maxTimeMS:
		return invalidFieldError("resume", "invalid step %d", r.Step)
	case s.Array != nil && s.Cron == nil && a.txn.Supports(stateversion.ArrayResume):
		return nil
	case s.Array != nil || s.Cron != nil:
		return withHint(invalidFieldError("resume", "a job array or cron job cannot resume from a checkpoint"), "resume the checkpoint in a single job")
	}
	return nil
}
