package state

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"iter"
	"math"
	"slices"

	"llmos/fsm/btree"
	pb "llmos/proto/llmos/v1"
)

// EventCheckpointRefused is the event kind for a checkpoint that could not be stored.
const EventCheckpointRefused = "checkpoint.refused"

// SavedStep groups the per-rank checkpoints of one save of a training step in one attempt.
type SavedStep struct {
	Epoch         uint64
	Step          int64
	Revision      uint32           // number of earlier saves of the step
	Ranks         []*pb.Checkpoint // sorted by rank
	RequiredRanks []int32          // ranks that must save the step, in ascending order
	Usable        bool             // every required rank saved the step, and the step is not marked broken

	// The remaining fields are set only for trees; see checkpoint_tree.go.
	Leader     *pb.Checkpoint // the part that lists the others; nil if the step is no recovery point
	Superseded bool           // a newer version of the step is usable, or the step has no save that could become usable
}

// Main returns the checkpoint that describes the step as a whole.
func (s *SavedStep) Main() *pb.Checkpoint { return cmp.Or(s.Leader, s.Ranks[0]) }

// ResumePoint returns the identity of the step.
func (s *SavedStep) ResumePoint() *pb.ResumePoint {
	return &pb.ResumePoint{Epoch: s.Epoch, Step: s.Step, Revision: s.Revision}
}

// Is reports whether at identifies the step.
func (s *SavedStep) Is(at *pb.ResumePoint) bool {
	return at != nil && s.Epoch == at.Epoch && s.Step == at.Step && s.Revision == at.Revision
}

// FailureReason returns the reason that the step was marked as broken, or "" if the step is intact.
func (s *SavedStep) FailureReason() string { return s.Main().GetFault() }

// CheckpointForRank returns the checkpoint that a rank resumes from. A required rank uses its own
// checkpoint. Any other rank uses the checkpoint of the lowest required rank, which saves on behalf
// of the rest.
func (s *SavedStep) CheckpointForRank(rank int32) *pb.Checkpoint {
	if s.Leader != nil {
		return s.entryPart(rank)
	}
	lowest := s.Ranks[0]
	for _, c := range s.RequiredCheckpoints() {
		if c.Rank == rank {
			return c
		}
		if c.Rank == s.RequiredRanks[0] {
			lowest = c
		}
	}
	return lowest
}

// PartsByRank returns the part that has the files of each rank of the attempt that saved the step.
// The result differs from CheckpointForRank for a rank that shares another rank's directory. The step
// must be usable.
func (s *SavedStep) PartsByRank() []*pb.Checkpoint {
	parts := slices.Repeat([]*pb.Checkpoint{s.CheckpointForRank(-1)}, int(s.Main().WorldSize))
	assign := func(rank int32, part *pb.Checkpoint) {
		if rank >= 0 && int(rank) < len(parts) {
			parts[rank] = part
		}
	}
	for _, part := range s.RequiredCheckpoints() {
		if s.Leader != nil && !s.isRequiredMember(part.Rank) {
			continue
		}
		assign(part.Rank, part)
		for _, rank := range part.Tree.GetCoveredRanks() {
			assign(rank, part)
		}
	}
	return parts
}

// RequiredCheckpoints returns the checkpoints that the required ranks have saved so far.
func (s *SavedStep) RequiredCheckpoints() (out []*pb.Checkpoint) {
	for _, c := range s.Ranks {
		if _, needed := slices.BinarySearch(s.RequiredRanks, c.Rank); needed {
			out = append(out, c)
		}
	}
	return out
}

func checkpointKey(c *pb.Checkpoint) []byte {
	key := binary.BigEndian.AppendUint64(attemptKey(c.GetJobId(), c.GetEpoch()), uint64(c.GetStep()))
	// A rank is below 2^31, so the marker sorts each later revision after all ranks of revision 0.
	// The keys of revision 0 are the same as in state version 6.
	if c.GetRevision() > 0 {
		key = binary.BigEndian.AppendUint32(append(key, 0xff), c.Revision)
	}
	return binary.BigEndian.AppendUint32(key, uint32(c.GetRank()))
}

func nodeCheckpointKey(nodeID string, key []byte) []byte {
	return append(nulTerminatedKey(nodeID), key...)
}

// Checkpoints iterates over all checkpoints, ordered by job, epoch, step, revision and rank.
func (s *State) Checkpoints() iter.Seq[*pb.Checkpoint] { return s.checkpoints.recordsWithPrefix(nil) }

// HasCheckpoints reports whether any checkpoint exists.
func (s *State) HasCheckpoints() bool { return s.checkpoints.Len() > 0 }

// NodeCheckpoints iterates over the checkpoints that a node holds.
func (s *State) NodeCheckpoints(nodeID string) iter.Seq[*pb.Checkpoint] {
	return valuesWithPrefix(s.nodeCheckpoints.Root(), nulTerminatedKey(nodeID))
}

// SameCheckpoints reports whether s and o share the same checkpoint table, compared by pointer.
func (s *State) SameCheckpoints(o *State) bool { return s.checkpoints == o.checkpoints }

// SavedSteps returns the steps that a job has saved, newest first.
func (s *State) SavedSteps(jobID string) []SavedStep {
	return groupBySavedStep(s.Job(jobID), s.checkpoints.recordsWithPrefix(nulTerminatedKey(jobID)))
}

// SavedStep returns the saved step of a job at a resume point, or nil.
func (s *State) SavedStep(jobID string, at *pb.ResumePoint) *SavedStep {
	return findStep(s.SavedSteps(jobID), at)
}

// SavedSteps returns the steps that a job has saved, newest first.
func (t *Txn) SavedSteps(jobID string) []SavedStep {
	return groupBySavedStep(t.Job(jobID), func(yield func(*pb.Checkpoint) bool) {
		for r := range valuesWithPrefix(t.checkpoints.Root(), nulTerminatedKey(jobID)) {
			if !yield(r.rec) {
				return
			}
		}
	})
}

// SavedStep returns the saved step of a job at a resume point, or nil.
func (t *Txn) SavedStep(jobID string, at *pb.ResumePoint) *SavedStep {
	return findStep(t.SavedSteps(jobID), at)
}

func findStep(steps []SavedStep, at *pb.ResumePoint) *SavedStep {
	i := slices.IndexFunc(steps, func(s SavedStep) bool { return s.Is(at) })
	if i < 0 {
		return nil
	}
	return &steps[i]
}

// NewestUsableStep returns the newest usable step, or nil. steps must be sorted newest first.
func NewestUsableStep(steps []SavedStep) *SavedStep {
	for i := range steps {
		if steps[i].Usable {
			return &steps[i]
		}
	}
	return nil
}

// groupBySavedStep groups checkpoints by epoch, step and revision, and returns the steps newest
// first. A step counts as older than every step with a lower fallback level. The checkpoints must
// be in key order.
func groupBySavedStep(j *pb.Job, all iter.Seq[*pb.Checkpoint]) (steps []SavedStep) {
	var trees []*pb.Checkpoint
	for c := range all {
		if c.Tree != nil {
			trees = append(trees, c)
			continue
		}
		if n := len(steps); n == 0 || steps[n-1].Epoch != c.Epoch || steps[n-1].Step != c.Step || steps[n-1].Revision != c.Revision {
			steps = append(steps, SavedStep{Epoch: c.Epoch, Step: c.Step, Revision: c.Revision})
		}
		last := &steps[len(steps)-1]
		last.Ranks = append(last.Ranks, c)
	}
	for i := range steps {
		s := &steps[i]
		s.RequiredRanks = requiredRanks(j, s.Ranks[0].WorldSize, s.Ranks[0].TrainingTasks)
		s.Usable = s.FailureReason() == "" && s.hasRequiredRanks()
	}
	slices.Reverse(steps)
	if len(trees) > 0 {
		// A task stores single entries only after it has given up on trees.
		steps = append(steps, groupTrees(trees)...)
		slices.SortStableFunc(steps, func(a, b SavedStep) int { return cmp.Compare(b.Epoch, a.Epoch) })
	}
	sortByFallbackLevel(steps)
	return steps
}

// sortByFallbackLevel moves steps with higher fallback levels to the end, and otherwise keeps the
// order. A step that was inherited from another job stays last. All trees count as the best level that
// any has, so that only time orders them.
func sortByFallbackLevel(steps []SavedStep) {
	var lowest uint32
	treeLevel := uint32(math.MaxUint32)
	for i := range steps {
		c := steps[i].Main()
		if c.FallbackLevel > 0 && (lowest == 0 || c.FallbackLevel < lowest) {
			lowest = c.FallbackLevel
		}
		if c.Tree != nil && c.Epoch > 0 {
			treeLevel = min(treeLevel, c.FallbackLevel)
		}
	}
	if lowest == 0 {
		return
	}
	level := func(s SavedStep) uint32 {
		switch c := s.Ranks[0]; {
		case s.Epoch == 0:
			return math.MaxUint32
		case c.Tree != nil:
			return treeLevel
		case c.FallbackLevel == 0 && c.Step == c.SavedMs/1000:
			return lowest // an unnumbered checkpoint from a release without fallback levels
		default:
			return c.FallbackLevel
		}
	}
	slices.SortStableFunc(steps, func(a, b SavedStep) int { return cmp.Compare(level(a), level(b)) })
}

// hasRequiredRanks reports whether every required rank has saved the step.
func (s *SavedStep) hasRequiredRanks() bool {
	at := 0
	for _, rank := range s.RequiredRanks {
		for at < len(s.Ranks) && s.Ranks[at].Rank < rank {
			at++
		}
		if at == len(s.Ranks) || s.Ranks[at].Rank != rank {
			return false
		}
	}
	return true
}

// requiredRanks returns the ranks that must save a step for the step to be usable, in an attempt
// with world tasks. If training is positive, only that many tasks train, and an auxiliary task is
// required only after it has saved a checkpoint.
func requiredRanks(j *pb.Job, world, training int32) []int32 {
	saving := j.GetSavingRanks()
	n, _ := slices.BinarySearch(saving, world) // exclude ranks beyond this attempt's world size
	switch j.GetSpec().GetCheckpoint().GetRanks() {
	case pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST:
		return []int32{0}
	case pb.CheckpointRanks_CHECKPOINT_RANKS_EACH:
		all := make([]int32, cmp.Or(min(training, world), world))
		for i := range all {
			all[i] = int32(i)
		}
		firstAuxiliary, _ := slices.BinarySearch(saving[:n], int32(len(all)))
		return append(all, saving[firstAuxiliary:n]...)
	}
	if n == 0 {
		return []int32{0}
	}
	return saving[:n]
}

// CheckpointWithContent returns the stored checkpoint that has the same job, epoch, step, rank and
// content as c, or nil. If c has revision 0, any revision matches, because agents of earlier releases
// omit the revision when they report a replica.
func (t *Txn) CheckpointWithContent(c *pb.Checkpoint) *pb.Checkpoint {
	return checkpointWithContent(t.checkpoints.Root(), t.Checkpoint(c), c)
}

// CheckpointWithContent is like Txn.CheckpointWithContent.
func (s *State) CheckpointWithContent(c *pb.Checkpoint) *pb.Checkpoint {
	return checkpointWithContent(s.checkpoints.Root(), lookupRecord(s.checkpoints, checkpointKey(c)), c)
}

// checkpointWithContent implements CheckpointWithContent. exact is the record with the key of c, or nil.
func checkpointWithContent(records *btree.Node[*row[*pb.Checkpoint]], exact, c *pb.Checkpoint) *pb.Checkpoint {
	if exact != nil && bytes.Equal(exact.ManifestSha256, c.GetManifestSha256()) {
		return exact
	}
	if c.GetRevision() > 0 {
		return nil
	}
	laterRevisions := append(binary.BigEndian.AppendUint64(attemptKey(c.GetJobId(), c.GetEpoch()), uint64(c.GetStep())), 0xff)
	for r := range valuesWithPrefix(records, laterRevisions) {
		if r.rec.Rank == c.GetRank() && bytes.Equal(r.rec.ManifestSha256, c.GetManifestSha256()) {
			return r.rec
		}
	}
	return nil
}

// Checkpoint returns the stored checkpoint with the same job, epoch, step, revision and rank as c,
// or nil.
func (t *Txn) Checkpoint(c *pb.Checkpoint) *pb.Checkpoint {
	return t.checkpoints.record(checkpointKey(c))
}

// CheckpointCount returns the number of checkpoint records of a job, capped at limit.
func (t *Txn) CheckpointCount(jobID string, limit int) int {
	return len(t.checkpoints.ValuesWithPrefix(nulTerminatedKey(jobID), limit))
}

// NodeCheckpoints returns the checkpoints that a node holds.
func (t *Txn) NodeCheckpoints(nodeID string) []*pb.Checkpoint {
	return t.nodeCheckpoints.ValuesWithPrefix(nulTerminatedKey(nodeID), -1)
}

// PutCheckpoint creates or updates a checkpoint record.
func (t *Txn) PutCheckpoint(c *pb.Checkpoint) {
	key := checkpointKey(c)
	for _, id := range t.checkpoints.record(key).GetNodeIds() {
		if !slices.Contains(c.NodeIds, id) {
			t.nodeCheckpoints.Remove(nodeCheckpointKey(id, key))
		}
	}
	for _, id := range c.NodeIds {
		t.nodeCheckpoints.Put(nodeCheckpointKey(id, key), c)
	}
	t.checkpoints.putRecord(key, c)
	t.markJobChanged(c.JobId)
}

// DeleteCheckpoint deletes a checkpoint record.
func (t *Txn) DeleteCheckpoint(c *pb.Checkpoint) {
	key := checkpointKey(c)
	for _, id := range t.checkpoints.record(key).GetNodeIds() {
		t.nodeCheckpoints.Remove(nodeCheckpointKey(id, key))
	}
	t.checkpoints.removeRecord(key)
	t.markJobChanged(c.JobId)
}

// DeleteJobCheckpoints deletes all checkpoint records of a job.
func (t *Txn) DeleteJobCheckpoints(jobID string) {
	for _, r := range t.checkpoints.ValuesWithPrefix(nulTerminatedKey(jobID), -1) {
		t.DeleteCheckpoint(r.rec)
	}
}

func (r *Restorer) addCheckpoint(c *pb.Checkpoint) error {
	if r.txn.Job(c.GetJobId()) == nil {
		return fmt.Errorf("a checkpoint refers to job %q, which does not exist", c.GetJobId())
	}
	key := checkpointKey(c)
	if err := loadRecord(r, &r.txn.checkpoints, key, c); err != nil {
		return err
	}
	for _, id := range c.NodeIds {
		r.txn.nodeCheckpoints.Put(nodeCheckpointKey(id, key), c)
	}
	return nil
}

// RegisteredMS returns the time at which the step's last checkpoint was registered.
func (s *SavedStep) RegisteredMS() (ms int64) {
	for _, c := range s.Ranks {
		ms = max(ms, c.RegisteredMs)
	}
	return ms
}

// IsReachable reports whether every required checkpoint of the step has a replica on a ready node.
func (s *SavedStep) IsReachable(node func(id string) *pb.Node) bool {
	for _, c := range s.RequiredCheckpoints() {
		if !slices.ContainsFunc(c.NodeIds, func(id string) bool { return node(id).GetState() == pb.NodeState_NODE_STATE_READY }) {
			return false
		}
	}
	return true
}
