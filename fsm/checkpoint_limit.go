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

// leastNeededStep returns the index of the oldest step among those that the job needs least. Old steps that
// are only in memory go first, because the leader is about to prune them anyway.
func leastNeededStep(job *pb.Job, inUse *pb.ResumePoint, steps []state.SavedStep) int {
	newest := state.NewestUsableStep(steps)
	replicated := state.LastReplicatedStep(steps, state.CheckpointReplicaCount(job))
	isInMemory := func(part *pb.Checkpoint) bool { return len(part.MemoryNodeIds) == len(part.NodeIds) }
	needs := make([]int, len(steps))
	isOlder, hasDiskStep := false, false
	for i := range steps {
		s := &steps[i]
		isOnDisk := !slices.ContainsFunc(s.Ranks, isInMemory)
		switch {
		case s == newest:
			needs[i] = 5
		case s.Usable && isOnDisk && !hasDiskStep:
			needs[i] = 4
		case s == replicated:
			needs[i] = 3
		case s.Is(inUse):
			needs[i] = 2
		case isOnDisk || !isOlder:
			needs[i] = 1
		}
		isOlder = isOlder || s == newest
		hasDiskStep = hasDiskStep || s.Usable && isOnDisk
	}
	least := 0
	for i := range steps {
		if needs[i] <= needs[least] {
			least = i
		}
	}
	return least
}
