package fsm

import (
	"slices"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// This file keeps a job's checkpoint records within their limit.

// maxCheckpointsPerJob limits the records of a job, which has one record per step and rank.
const maxCheckpointsPerJob = limits.CheckpointShards

// freeCheckpointRecord ensures that a job can store another checkpoint record. At the limit, it prunes the
// job's checkpoints. If that is not enough, it drops the oldest steps. Before stateversion.DropOldestSave, it
// returns an error instead.
func (a *applier) freeCheckpointRecord(job *pb.Job) *pb.Fault {
	isFull := func() bool { return a.txn.CheckpointCount(job.Id) >= maxCheckpointsPerJob }
	if !isFull() {
		return nil
	}
	if f := a.pruneJobCheckpoints(job, nil); f != nil {
		return f
	}
	if isFull() && !a.txn.Supports(stateversion.DropOldestSave) {
		return limitError("lower checkpoint.keep to store fewer checkpoints", "job %s has reached the limit of %d checkpoint shards", job.Id, maxCheckpointsPerJob)
	}
	for isFull() {
		a.dropOldestStep(job)
	}
	return nil
}

// dropOldestStep deletes the step that a job needs least. The caller must refresh the job's saved step.
func (a *applier) dropOldestStep(job *pb.Job) {
	steps := a.txn.SavedSteps(job.Id)
	inUse := state.NeededResumePoint(a.txn, job, steps)
	var dropped state.SavedStep
	var parts []*pb.Checkpoint
	for len(parts) == 0 { // other steps can share all parts of a step
		at := leastNeededStep(job, inUse, steps)
		dropped = steps[at]
		steps = slices.Delete(steps, at, at+1)
		parts = state.PartsOnlyIn([]state.SavedStep{dropped}, steps)
	}
	for _, c := range parts {
		a.txn.DeleteCheckpoint(c)
	}
	text := a.txn.Textf("the checkpoint at step %d was deleted to store a newer one, because the job has reached the limit of %d checkpoint shards",
		dropped.Step, maxCheckpointsPerJob)
	a.txn.ReplaceEvent(&pb.Event{Kind: "checkpoint.dropped", JobId: job.Id, Message: text})
}

// leastNeededStep returns the index of the oldest step that is not the step in use, the last replicated step
// or the newest usable step. If there is no other step, those steps are selected in that order.
func leastNeededStep(job *pb.Job, inUse *pb.ResumePoint, steps []state.SavedStep) int {
	newest := state.NewestUsableStep(steps)
	replicated := state.LastReplicatedStep(steps, state.CheckpointReplicaCount(job))
	need := func(s *state.SavedStep) int {
		switch {
		case s == newest:
			return 3
		case s == replicated:
			return 2
		case s.Is(inUse):
			return 1
		}
		return 0
	}
	least := 0
	for i := range steps {
		if need(&steps[i]) <= need(&steps[least]) {
			least = i
		}
	}
	return least
}
