package fsm

import (
	"crypto/sha256"
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Limits on the checkpoint records of a job.
const (
	maxCheckpointsKept     = limits.Checkpoints
	maxCheckpointNameBytes = 255
	maxCheckpointFiles     = 1 << 20
	manifestDigestBytes    = sha256.Size
)

// registerCheckpoint records that a node holds a checkpoint. A checkpoint counts as saved from the
// first such report. New checkpoints are fenced by epoch: once a newer attempt is placed, only the
// checkpoints of that attempt are accepted. For the exception after a restore, see
// canAdoptCheckpoint.
func (a *applier) registerCheckpoint(c *pb.RegisterCheckpoint) *pb.Fault {
	input := a.checkpointAtStateVersion(c.GetCheckpoint())
	if !a.txn.Supports(stateversion.Checkpoints) {
		return conflictError("upgrade every server", "the cluster's state version does not support checkpoints yet")
	}
	if a.txn.Node(c.NodeId) == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "register the node first", "there is no node %q", truncateText(c.NodeId))
	}
	job := a.txn.Job(input.GetJobId())
	if job == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "discard the report", "there is no job %q", truncateText(input.GetJobId()))
	}
	refused := input.Fault != "" && len(input.ManifestSha256) == 0
	if !refused {
		if f := checkCheckpoint(input); f != nil {
			return f
		}
		if existing := a.txn.CheckpointWithContent(input); existing != nil {
			if next := state.WithCheckpointHolder(existing, c.NodeId, c.InMemory); next != nil {
				a.txn.PutCheckpoint(next)
			}
			return nil
		} else if existing = a.txn.Checkpoint(input); existing != nil && existing.SavedMs >= input.SavedMs {
			return nil // repeated report of an older checkpoint of this step
		} else if existing == nil && a.canAdoptCheckpoint(job, input) {
			return a.storeCheckpoint(job, c.NodeId, input, c.InMemory)
		}
	}
	task, f := a.findReportingTask(job, c.NodeId, input)
	if refused && a.txn.Supports(stateversion.LateRejections) {
		// An event changes no checkpoint, so the epoch needs no fence.
		if own := a.txn.Task(state.TaskID(job.Id, input.Epoch, input.Rank)); own.GetNodeId() == c.NodeId {
			task, f = own, nil
		}
	}
	if f != nil {
		return f
	}
	if refused {
		a.txn.ReplaceEvent(&pb.Event{Kind: state.EventCheckpointRefused, JobId: job.Id, TaskId: task.Id, NodeId: c.NodeId,
			Message: a.txn.Textf("checkpoint %s of rank %d was rejected: %s", truncateText(input.Name), task.Rank, truncateText(input.Fault))})
		return nil
	}
	return a.storeCheckpoint(job, c.NodeId, input, c.InMemory)
}

// checkpointAtStateVersion returns a reported checkpoint without the fields that the cluster's state
// version lacks.
func (a *applier) checkpointAtStateVersion(c *pb.Checkpoint) *pb.Checkpoint {
	if !a.txn.Supports(stateversion.CheckpointTrees) && c.GetTree() != nil {
		c = state.CopyCheckpoint(c)
		c.Tree = nil
	}
	if !a.txn.Supports(stateversion.SavedModels) && c.GetTree() != nil {
		c = state.CopyCheckpoint(c)
		c.Tree = state.CopyCheckpointTree(c.Tree)
		c.Tree.Model = nil
		c.Tree.FinalModel = nil
	}
	if !a.txn.Supports(stateversion.RestoredSaves) && state.DescribesRestoredSave(c.GetTree()) {
		c = state.CopyCheckpoint(c)
		c.Tree = state.CopyCheckpointTree(c.Tree)
		c.Tree.RestoredEntry = false
		c.Tree.Saves = slices.DeleteFunc(slices.Clone(c.Tree.Saves), (*pb.TreeSave).GetRestored)
	}
	if a.txn.Supports(stateversion.Revisions) || c.GetRevision() == 0 && c.GetFallbackLevel() == 0 {
		return c
	}
	c = state.CopyCheckpoint(c)
	c.Revision, c.FallbackLevel = 0, 0
	return c
}

// findReportingTask returns the task that saved a checkpoint. It returns an error unless the
// checkpoint belongs to the job's newest attempt and the reporting node runs the checkpoint's rank.
func (a *applier) findReportingTask(job *pb.Job, nodeID string, input *pb.Checkpoint) (*pb.Task, *pb.Fault) {
	if job == nil {
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "discard the report", "there is no job %q", truncateText(input.JobId))
	}
	if input.Epoch != job.Epoch || input.Epoch == 0 {
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_STALE_EPOCH, "discard the report", "the report is from attempt %d of job %s, but the latest attempt is %d",
			input.Epoch, job.Id, job.Epoch)
	}
	task := a.txn.Task(state.TaskID(job.Id, input.Epoch, input.Rank))
	if task == nil || task.NodeId != nodeID {
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, "discard the report", "node %s does not run rank %d of job %s", nodeID, input.Rank, job.Id)
	}
	return task, nil
}

func checkCheckpoint(c *pb.Checkpoint) *pb.Fault {
	switch {
	case len(c.ManifestSha256) != manifestDigestBytes:
		return invalidFieldError("checkpoint.manifest_sha256", "the digest must be %d bytes long, not %d", manifestDigestBytes, len(c.ManifestSha256))
	case c.Step < 0 || c.Step > maxTimeMS:
		return invalidFieldError("checkpoint.step", "invalid step %d", c.Step)
	case c.Rank < 0 || c.Rank >= maxTasks:
		return invalidFieldError("checkpoint.rank", "invalid rank %d", c.Rank)
	case !isValidQuantity(c.SizeBytes):
		return invalidFieldError("checkpoint.size_bytes", "invalid size of %d bytes", c.SizeBytes)
	case c.Files < 0 || c.Files > maxCheckpointFiles:
		return invalidFieldError("checkpoint.files", "invalid number of files %d: must be from 0 to %d", c.Files, maxCheckpointFiles)
	case c.Name == "" || len(c.Name) > maxCheckpointNameBytes || strings.Contains(c.Name, "/"):
		return invalidFieldError("checkpoint.name", "invalid checkpoint name %q", truncateText(c.Name))
	}
	return checkTree(c)
}

// storeCheckpoint stores a new checkpoint, replacing any older record for the same step, revision
// and rank.
func (a *applier) storeCheckpoint(job *pb.Job, nodeID string, input *pb.Checkpoint, inMemory bool) *pb.Fault {
	if f := a.freeCheckpointRecord(job); f != nil {
		return f
	}
	partialRanks := a.notedPartialRanks(job)
	next := a.newCheckpointRecord(job, nodeID, input, inMemory)
	savingRanks := []int32{next.Rank}
	if next.Tree != nil {
		savingRanks = a.storeTreePart(job, next)
	} else {
		a.txn.PutCheckpoint(next)
	}
	if f := a.refreshSavedStep(job.Id, savingRanks...); f != nil {
		return f
	}
	return a.clearPartialSave(job.Id, partialRanks)
}

// newCheckpointRecord returns the record for a node's first report of a checkpoint.
func (a *applier) newCheckpointRecord(job *pb.Job, nodeID string, input *pb.Checkpoint, inMemory bool) *pb.Checkpoint {
	next := state.CopyCheckpoint(input)
	next.NodeIds, next.MemoryNodeIds, next.RegisteredMs, next.Fault, next.Origin = nil, nil, a.txn.TimeMS(), "", ""
	next.Provenance, next.Proof, next.PeakCopies = nil, nil, 0
	next.WorldSize, next.TrainingTasks = a.savingWorldSize(job, input), 0
	if a.txn.Supports(stateversion.AuxiliaryRoles) {
		next.TrainingTasks = state.TrainingTasks(job.Spec, a.txn.Attempt(job.Id, input.Epoch))
	}
	next.FirstOfJob = len(job.SavingRanks) == 0 && a.txn.Supports(stateversion.Revisions)
	next.SavedMs = min(max(next.SavedMs, 0), maxTimeMS)
	if next.Tree != nil {
		next.FirstOfJob = false
		next.Tree = state.CopyCheckpointTree(next.Tree)
		next.Tree.Members = nil
		next.Tree.SourceFinishedMs = 0
	}
	return state.WithCheckpointHolder(next, nodeID, inMemory)
}

func isSavingRank(job *pb.Job, rank int32) bool {
	_, isSaving := slices.BinarySearch(job.SavingRanks, rank)
	return isSaving
}

// withSavingRanks returns the union of a job's SavingRanks and ranks, in ascending order. It copies
// SavingRanks only if a rank is new.
func withSavingRanks(job *pb.Job, ranks []int32) []int32 {
	added := slices.DeleteFunc(slices.Clone(ranks), func(rank int32) bool { return isSavingRank(job, rank) })
	if len(added) == 0 {
		return job.SavingRanks
	}
	slices.Sort(added)
	rest := job.SavingRanks
	all := make([]int32, 0, len(rest)+len(added))
	for _, rank := range slices.Compact(added) {
		at, _ := slices.BinarySearch(rest, rank)
		all = append(all, rest[:at]...)
		all = append(all, rank)
		rest = rest[at:]
	}
	return append(all, rest...)
}

// refreshSavedStep updates a job's SavedStep and SavedMs from its checkpoint records. ranks lists
// the ranks that have just saved a checkpoint.
func (a *applier) refreshSavedStep(jobID string, ranks ...int32) *pb.Fault {
	job := a.txn.Job(jobID)
	next := state.CopyJob(job)
	next.SavingRanks = withSavingRanks(job, ranks)
	// Store first: SavingRanks determines which steps are usable.
	if len(next.SavingRanks) != len(job.SavingRanks) {
		if f := a.txn.PutJob(next); f != nil {
			return f
		}
		next = state.CopyJob(next)
	}
	good, savedMS := a.txn.NewestSave(next)
	next.SavedMs, next.SavedStep = savedMS, good.GetStep()
	if next.SavedMs == job.SavedMs && next.SavedStep == job.SavedStep {
		// A final model can arrive in the same millisecond as the last numbered save.
		if good != nil && next.SavedMs == a.txn.TimeMS() && a.txn.Supports(stateversion.SavedModels) {
			return a.evaluateCheckpoint(next)
		}
		return nil
	}
	if f := a.txn.PutJob(next); f != nil {
		return f
	}
	if good != nil && next.SavedMs == a.txn.TimeMS() {
		a.txn.ReplaceEvent(&pb.Event{Kind: "checkpoint.saved", JobId: jobID, Message: a.txn.Textf("checkpoint saved at step %d", good.Step)})
	}
	if good != nil && next.SavedMs >= job.SavedMs {
		return a.evaluateCheckpoint(next)
	}
	return nil
}

// loseCheckpoint records that a node no longer has a valid replica of a checkpoint.
func (a *applier) loseCheckpoint(c *pb.LoseCheckpoint) *pb.Fault {
	existing := a.txn.CheckpointWithContent(a.checkpointAtStateVersion(c.GetCheckpoint()))
	if existing == nil || !slices.Contains(existing.NodeIds, c.NodeId) {
		return nil
	}
	a.addEvent("checkpoint.copy_lost", existing.JobId, "", c.NodeId, "node %s no longer has a valid copy of the checkpoint of rank %d at step %d: %s", a.nodeName(c.NodeId), existing.Rank, existing.Step, truncateText(c.Reason))
	return a.removeCheckpointHolder(existing, c.NodeId)
}

func (a *applier) nodeName(id string) string {
	if n := a.txn.Node(id); n != nil {
		return n.Name
	}
	return id
}

// removeCheckpointHolder removes a node from the holders of a checkpoint, and deletes the
// checkpoint if no holder remains.
func (a *applier) removeCheckpointHolder(existing *pb.Checkpoint, nodeID string) *pb.Fault {
	if next := state.WithoutCheckpointHolder(existing, nodeID); len(next.NodeIds) > 0 {
		if a.txn.Supports(stateversion.DurableContent) {
			next.PeakCopies = max(next.PeakCopies, int32(len(existing.NodeIds)))
		}
		a.txn.PutCheckpoint(next)
		return nil
	}
	a.txn.DeleteCheckpoint(existing)
	if a.txn.Supports(stateversion.LastCopies) && !slices.Contains(existing.MemoryNodeIds, nodeID) {
		a.txn.CountLostCheckpoint()
	}
	a.addEvent("checkpoint.lost", existing.JobId, "", nodeID, "the checkpoint at step %d of rank %d is lost: no node has a copy", existing.Step, existing.Rank)
	return a.refreshSavedStep(existing.JobId)
}

// removeNodeCheckpoints removes a node from the holders of every checkpoint.
func (a *applier) removeNodeCheckpoints(nodeID string) *pb.Fault {
	for _, existing := range a.txn.NodeCheckpoints(nodeID) {
		if f := a.removeCheckpointHolder(existing, nodeID); f != nil {
			return f
		}
	}
	return nil
}

// pruneCheckpoints deletes the checkpoints that a job's retention policy does not keep.
func (a *applier) pruneCheckpoints(c *pb.PruneCheckpoints) *pb.Fault {
	job := a.txn.Job(c.JobId)
	if job == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "", "there is no job %q", truncateText(c.JobId))
	}
	return a.pruneJobCheckpoints(job, c.Steps)
}

func (a *applier) pruneJobCheckpoints(job *pb.Job, named []*pb.ResumePoint) *pb.Fault {
	newest, steps := a.txn.Attempt(job.Id, job.Epoch), a.txn.SavedSteps(job.Id)
	over := state.PrunableSteps(job, state.ReadRetentionNeeds(a.txn, job, steps), steps)
	if job.Spec.GetCheckpoint().GetMemoryEveryMs() > 0 && a.txn.Supports(stateversion.MemoryCheckpoints) {
		over = state.PrunableAmong(named, newest, steps)
	} else if len(named) > 0 && a.txn.Supports(stateversion.NamedPrunes) {
		over = slices.DeleteFunc(over, func(s state.SavedStep) bool { return !slices.ContainsFunc(named, s.Is) })
	}
	if a.txn.Supports(stateversion.DurableContent) {
		over = state.WithoutLastReplicatedStep(job, steps, over)
	}
	for _, c := range state.PartsOnlyIn(over, steps) {
		a.txn.DeleteCheckpoint(c)
	}
	return a.refreshSavedStep(job.Id)
}
