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
	if own := s.PartOfRank(rank); own != nil && s.isRequiredRank(rank) {
		return own
	}
	if len(s.RequiredRanks) == 0 {
		return s.Ranks[0]
	}
	return cmp.Or(s.PartOfRank(s.RequiredRanks[0]), s.Ranks[0])
}

func (s *SavedStep) isRequiredRank(rank int32) bool {
	_, isRequired := slices.BinarySearch(s.RequiredRanks, rank)
	return isRequired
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
		if s.isRequiredRank(c.Rank) {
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
	return s.checkpointView().savedSteps(jobID, s.Job(jobID))
}

// SavedStep returns the saved step of a job at a resume point, or nil.
func (s *State) SavedStep(jobID string, at *pb.ResumePoint) *SavedStep {
	return s.checkpointView().savedStep(jobID, s.Job(jobID), at)
}

// SavedSteps returns the steps that a job has saved, newest first.
func (t *Txn) SavedSteps(jobID string) []SavedStep {
	return t.checkpointView().savedSteps(jobID, t.Job(jobID))
}

// SavedStep returns the saved step of a job at a resume point, or nil.
func (t *Txn) SavedStep(jobID string, at *pb.ResumePoint) *SavedStep {
	return t.checkpointView().savedStep(jobID, t.Job(jobID), at)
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

// savedSteps groups the checkpoints of the job j by epoch, step and revision, and returns the steps newest
// first. A step counts as older than every step with a lower fallback level. The result is computed from
// the records, not from the step summaries.
func (v checkpointView) savedSteps(jobID string, j *pb.Job) (steps []SavedStep) {
	totals := v.jobTotals(jobID)
	if totals.records == 0 {
		return nil
	}
	trees := make([]*pb.Checkpoint, 0, totals.trees)
	entries := make([]*pb.Checkpoint, 0, totals.records-totals.trees)
	for _, r := range v.records.WithPrefix(nulTerminatedKey(jobID)) {
		if r.rec.Tree != nil {
			trees = append(trees, r.rec)
		} else {
			entries = append(entries, r.rec)
		}
	}
	for end := len(entries); end > 0; {
		start := end - 1
		for start > 0 && isSameStep(entries[start-1], entries[start]) {
			start--
		}
		steps = append(steps, stepOfEntries(j, entries[start:end:end]))
		end = start
	}
	if len(trees) > 0 {
		// A task stores single entries only after it has given up on trees.
		steps = append(steps, groupTrees(trees)...)
		slices.SortStableFunc(steps, func(a, b SavedStep) int { return cmp.Compare(b.Epoch, a.Epoch) })
	}
	sortByFallbackLevel(steps, func(s SavedStep) *pb.Checkpoint { return s.Main() })
	return steps
}

func isSameStep(a, b *pb.Checkpoint) bool {
	return a.Epoch == b.Epoch && a.Step == b.Step && a.Revision == b.Revision
}

// stepOfEntries returns the step that consists of the given single entries, which must be sorted by rank.
func stepOfEntries(j *pb.Job, entries []*pb.Checkpoint) SavedStep {
	first := entries[0]
	s := SavedStep{Epoch: first.Epoch, Step: first.Step, Revision: first.Revision, Ranks: entries}
	s.RequiredRanks = requiredRanks(j, first.WorldSize, first.TrainingTasks)
	s.Usable = s.FailureReason() == "" && s.hasRequiredRanks()
	return s
}

// sortByFallbackLevel moves steps with higher fallback levels to the end, and otherwise keeps the
// order. A step that was inherited from another job stays last. All trees count as the best level that
// any has, so that only time orders them. main returns the main checkpoint of a step.
func sortByFallbackLevel[Step any](steps []Step, main func(Step) *pb.Checkpoint) {
	var lowest uint32
	treeLevel := uint32(math.MaxUint32)
	for _, s := range steps {
		c := main(s)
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
	level := func(s Step) uint32 {
		switch c := main(s); {
		case c.Epoch == 0:
			return math.MaxUint32
		case c.Tree != nil:
			return treeLevel
		case c.FallbackLevel == 0 && c.Step == c.SavedMs/1000:
			return lowest // an unnumbered checkpoint from a release without fallback levels
		default:
			return c.FallbackLevel
		}
	}
	slices.SortStableFunc(steps, func(a, b Step) int { return cmp.Compare(level(a), level(b)) })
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
	first, others := splitRequiredRanks(j, world, training)
	if first == 0 {
		return others
	}
	all := make([]int32, first, int(first)+len(others))
	for i := range all {
		all[i] = int32(i)
	}
	return append(all, others...)
}

// splitRequiredRanks returns requiredRanks without copying: the ranks below first, followed by others.
func splitRequiredRanks(j *pb.Job, world, training int32) (first int32, others []int32) {
	saving := j.GetSavingRanks()
	n, _ := slices.BinarySearch(saving, world) // exclude ranks beyond this attempt's world size
	switch j.GetSpec().GetCheckpoint().GetRanks() {
	case pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST:
		return 1, nil
	case pb.CheckpointRanks_CHECKPOINT_RANKS_EACH:
		first = cmp.Or(min(training, world), world)
		firstAuxiliary, _ := slices.BinarySearch(saving[:n], first)
		return first, saving[firstAuxiliary:n]
	}
	if n == 0 {
		return 1, nil
	}
	return 0, saving[:n]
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

// NodeCheckpoints returns the checkpoints that a node holds.
func (t *Txn) NodeCheckpoints(nodeID string) []*pb.Checkpoint {
	return t.nodeCheckpoints.ValuesWithPrefix(nulTerminatedKey(nodeID), -1)
}

// PutCheckpoint creates or updates a checkpoint record.
func (t *Txn) PutCheckpoint(c *pb.Checkpoint) {
	key := checkpointKey(c)
	old := t.checkpoints.record(key)
	t.checkpoints.putRecord(key, c)
	t.indexCheckpoint(key, old, c)
	t.markJobChanged(c.JobId)
}

// DeleteCheckpoint deletes a checkpoint record.
func (t *Txn) DeleteCheckpoint(c *pb.Checkpoint) {
	key := checkpointKey(c)
	if old := t.checkpoints.record(key); old != nil {
		t.checkpoints.removeRecord(key)
		t.indexCheckpoint(key, old, nil)
	}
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
	r.txn.indexCheckpoint(key, nil, c)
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
