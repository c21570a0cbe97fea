package state

import (
	"cmp"
	"slices"

	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// The functions in this file implement the checkpoint retention policy. They only select steps;
// package fsm deletes the records.

// DefaultRetainedCheckpoints is the number of usable steps kept per job, unless the job spec
// overrides the number.
const DefaultRetainedCheckpoints = 3

// RetainedPartialSteps is the maximum number of incomplete steps kept that are newer than the
// newest usable step.
const RetainedPartialSteps = 4

// ShardWaitMS is how long a rank must outlive a job's first checkpoint without saving, to show that
// the rank saves no shard.
const ShardWaitMS = 10_000

// DefaultReplicaCount is the default number of nodes that store a checkpoint or artifact version.
const DefaultReplicaCount = 2

// CheckpointReplicaCount returns the number of nodes that should store each checkpoint of a job.
func CheckpointReplicaCount(job *pb.Job) int {
	return cmp.Or(int(max(job.GetSpec().GetCheckpoint().GetCopies(), 0)), DefaultReplicaCount)
}

// LastReplicatedStep returns the newest usable step that has reached the wanted number of recorded
// replicas, even if it has lost replicas since. If no step has reached that many, it returns the
// newest of the steps with the most replicas. The result does not depend on which nodes are
// reachable, so a leader change or an agent restart cannot alter it. steps must be sorted newest
// first.
func LastReplicatedStep(steps []SavedStep, wanted int) (last *SavedStep) {
	most := 0
	for i := 0; i < len(steps) && most < wanted; i++ {
		if !steps[i].Usable {
			continue
		}
		if replicas := steps[i].PeakReplicas(wanted); replicas > most {
			last, most = &steps[i], replicas
		}
	}
	return last
}

// PeakReplicas returns the number of replicas, up to limit, that every required checkpoint of the
// step has had.
func (s *SavedStep) PeakReplicas(limit int) int {
	for _, part := range s.RequiredCheckpoints() {
		limit = min(limit, max(len(part.NodeIds), int(part.PeakCopies)))
	}
	return limit
}

// WithoutLastReplicatedStep removes a job's LastReplicatedStep from prunable. That step stays until
// a successor is replicated, so a job keeps at most one step more than its retention policy allows.
func WithoutLastReplicatedStep(job *pb.Job, steps, prunable []SavedStep) []SavedStep {
	last := LastReplicatedStep(steps, CheckpointReplicaCount(job))
	if last == nil {
		return prunable
	}
	at := last.ResumePoint()
	return slices.DeleteFunc(slices.Clone(prunable), func(s SavedStep) bool { return s.Is(at) })
}

// RetentionNeeds holds the inputs of PrunableSteps that depend on more than the job and its steps.
type RetentionNeeds struct {
	Resume *pb.ResumePoint // see NeededResumePoint; may be nil
	// SharedPartialLimit is true before stateversion.LateParts. See PartialStepCounter.
	SharedPartialLimit bool
	// WaitsForRanks is true from stateversion.RestoredSaves on. See findFallbackStep.
	WaitsForRanks bool
}

// ReadRetentionNeeds returns the RetentionNeeds of a job.
func ReadRetentionNeeds(r ResumeReader, job *pb.Job, steps []SavedStep) RetentionNeeds {
	return RetentionNeeds{
		Resume:             NeededResumePoint(r, job, steps),
		SharedPartialLimit: !r.Supports(stateversion.LateParts),
		WaitsForRanks:      r.Supports(stateversion.RestoredSaves),
	}
}

// PartialStepCounter applies RetainedPartialSteps separately to recovery points, and to parts that no
// recovery point lists. Otherwise the late parts of a slow rank would displace the newer recovery points
// that wait for the same rank.
type PartialStepCounter struct {
	points, unlisted int
	isShared         bool
}

// Admit counts an unusable step, and reports whether the step is within the limit.
func (c *PartialStepCounter) Admit(s *SavedStep) bool {
	count := &c.points
	if s.Leader == nil && !c.isShared {
		count = &c.unlisted
	}
	*count++
	return *count <= RetainedPartialSteps
}

// PrunableSteps returns the steps that a job's retention policy does not keep: usable steps beyond
// the configured number, and unusable steps that are older than a usable step or exceed
// RetainedPartialSteps. The step needs.Resume is kept. steps must be sorted newest first.
func PrunableSteps(job *pb.Job, needs RetentionNeeds, steps []SavedStep) (out []SavedStep) {
	keep := CheckpointsToKeep(job)
	good := 0
	partial := PartialStepCounter{isShared: needs.SharedPartialLimit}
	var fallback *SavedStep
	if needs.WaitsForRanks {
		fallback = findFallbackStep(job, steps)
	}
	for i, s := range steps {
		var keeps bool
		if s.Usable && s.Superseded {
			keeps = false
		} else if s.Usable {
			good++
			// A rank can amend its part of the newest tree, which then lacks replicas again.
			keeps = good <= keep || good == 2 && s.Leader != nil && len(s.Ranks) > 1
		} else {
			keeps = good == 0 && partial.Admit(&s)
		}
		if !keeps && !s.Is(needs.Resume) && &steps[i] != fallback {
			out = append(out, s)
		}
	}
	return out
}

// findFallbackStep returns the recovery point before the newest usable one, if the newest one may still turn
// out to be partial. That happens when a rank stores its first part after the leading rank has stored
// several. The result may be nil.
func findFallbackStep(job *pb.Job, steps []SavedStep) *SavedStep {
	newest := NewestUsableStep(steps)
	if newest == nil || newest.Leader == nil || len(newest.Ranks) >= int(newest.Leader.WorldSize) {
		return nil
	}
	if job.Spec.GetCheckpoint().GetRanks() != pb.CheckpointRanks_CHECKPOINT_RANKS_UNSPECIFIED {
		return nil
	}
	for i := range steps {
		s := &steps[i]
		if s.Leader == nil || s.Epoch != newest.Epoch || s.Revision >= newest.Revision || s.Step == newest.Step {
			continue
		}
		if newest.Leader.RegisteredMs-s.Leader.RegisteredMs >= ShardWaitMS {
			return nil
		}
		return s
	}
	return nil
}

// ResumeReader is the part of a State or Txn that NeededResumePoint reads.
type ResumeReader interface {
	Attempt(jobID string, epoch uint64) *pb.Attempt
	Task(id string) *pb.Task
	Node(id string) *pb.Node
	Supports(version uint32) bool
}

// NeededResumePoint returns the step that a job's newest attempt resumed from, or nil if the attempt no
// longer needs the step. A tree is needed until the attempt has a usable step of its own, and for as long
// as a task may fetch files of the tree on demand.
func NeededResumePoint(r ResumeReader, job *pb.Job, steps []SavedStep) *pb.ResumePoint {
	attempt := r.Attempt(job.GetId(), job.GetEpoch())
	if attempt.GetState() == pb.AttemptState_ATTEMPT_STATE_ENDED {
		return nil
	}
	resumed := findStep(steps, attempt.GetResume())
	if resumed == nil || resumed.Leader == nil || !r.Supports(stateversion.KeeperRanks) || StepInUse(attempt, steps) != nil {
		return attempt.GetResume()
	}
	selector := resumed.PartSelector(job.Spec.GetCheckpoint(), attempt.WorldSize)
	hasAllParts := map[string]bool{} // by node ID
	for rank := range attempt.WorldSize {
		task := r.Task(TaskID(job.Id, job.Epoch, rank))
		if task.GetState() == pb.TaskState_TASK_STATE_ASSIGNED {
			return attempt.Resume
		}
		if hasAllParts[task.GetNodeId()] || r.Node(task.GetNodeId()).GetRestoreSupport() != pb.RestoreSupport_RESTORE_SUPPORT_ON_DEMAND {
			continue
		}
		isRemote := func(part *pb.Checkpoint) bool { return !slices.Contains(part.NodeIds, task.NodeId) }
		if isRemote(resumed.CheckpointForRank(rank)) || slices.ContainsFunc(selector.OtherParts(rank), isRemote) {
			return attempt.Resume
		}
		hasAllParts[task.NodeId] = selector.RestoresAllParts()
	}
	return nil
}

// PrunableAmong returns the steps in named that are still safe to delete. The leader names the
// steps for a job with in-memory checkpoints, because retention there depends on which nodes are
// reachable. The state may have changed since the leader's decision, so the newest usable step and
// the step in use are always kept.
func PrunableAmong(named []*pb.ResumePoint, newest *pb.Attempt, steps []SavedStep) (out []SavedStep) {
	good, needed := NewestUsableStep(steps), StepInUse(newest, steps)
	for i := range steps {
		s := &steps[i]
		if s != good && s != needed && slices.ContainsFunc(named, s.Is) {
			out = append(out, *s)
		}
	}
	return out
}

// StepInUse returns the step that an attempt resumed from. It returns nil once the attempt has
// ended or has saved a usable step of its own. A step with a restored entry does not count, because
// that step disappears if another rank takes the lead.
func StepInUse(a *pb.Attempt, steps []SavedStep) *SavedStep {
	if a.GetResume() == nil || a.State == pb.AttemptState_ATTEMPT_STATE_ENDED {
		return nil
	}
	good := NewestUsableStep(steps)
	if good != nil && good.Epoch == a.Epoch && !good.Leader.GetTree().GetRestoredEntry() {
		return nil
	}
	return findStep(steps, a.Resume)
}

// DescribeIncompleteStep explains why the newest step of a job's last attempt cannot be resumed, if
// the checkpoint of a required rank is missing. Otherwise it returns "".
func (t *Txn) DescribeIncompleteStep(job *pb.Job, steps []SavedStep) string {
	for len(steps) > 0 && steps[0].Superseded {
		steps = steps[1:]
	}
	if len(steps) == 0 || steps[0].Epoch != job.Epoch || steps[0].Usable || steps[0].FailureReason() != "" {
		return ""
	}
	s := &steps[0]
	saved := s.RequiredCheckpoints()
	if len(saved) == 0 {
		return "" // only ranks that are not required saved this step
	}
	saved = slices.CompactFunc(saved, func(a, b *pb.Checkpoint) bool { return a.Rank == b.Rank })
	first := 0
	for first < len(saved) && saved[first].Rank == s.RequiredRanks[first] {
		first++
	}
	if first == len(s.RequiredRanks) {
		return "" // the leading rank has stored only a shard
	}
	who := t.Textf("rank %d has", s.RequiredRanks[first])
	if others := len(s.RequiredRanks) - len(saved) - 1; others > 0 {
		who = t.Textf("rank %d and %d more have", s.RequiredRanks[first], others)
	}
	summary := t.Text("no step is complete")
	if good := NewestUsableStep(steps); good != nil {
		summary = t.Textf("the newest complete step is %d", good.Step)
	}
	return t.Textf("skipped the incomplete checkpoint at step %d: rank %d has saved it, but %s not; %s", s.Step, saved[0].Rank, who, summary)
}

// PartsOnlyIn returns the checkpoints of the steps in prunable that no other step in steps shares.
func PartsOnlyIn(prunable, steps []SavedStep) (parts []*pb.Checkpoint) {
	if len(prunable) == 0 {
		return nil
	}
	unneeded := make(map[*pb.Checkpoint]bool, len(prunable[0].Ranks))
	for _, s := range prunable {
		for _, c := range s.Ranks {
			unneeded[c] = true
		}
	}
	for i := range steps {
		at := steps[i].ResumePoint()
		if slices.ContainsFunc(prunable, func(s SavedStep) bool { return s.Is(at) }) {
			continue
		}
		for _, c := range steps[i].Ranks {
			delete(unneeded, c)
		}
	}
	for _, s := range prunable {
		for _, c := range s.Ranks {
			if unneeded[c] {
				delete(unneeded, c)
				parts = append(parts, c)
			}
		}
	}
	return parts
}

// CheckpointsToKeep returns the number of usable steps that a job keeps.
func CheckpointsToKeep(job *pb.Job) int {
	keep := int(job.GetSpec().GetCheckpoint().GetKeep())
	if keep == 0 {
		keep = DefaultRetainedCheckpoints
	}
	return keep
}
