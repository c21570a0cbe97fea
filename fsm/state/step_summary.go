package state

import (
	"cmp"
	"encoding/binary"
	"iter"
	"slices"

	"llmos/fsm/btree"
	pb "llmos/proto/llmos/v1"
)

// This file keeps counters for each recovery point and for each step of single entries. The counters
// identify a job's newest usable step without a scan of the job's records.

// stepSummary holds the counters of one SavedStep.
type stepSummary struct {
	main     *pb.Checkpoint // see SavedStep.Main
	parts    int32          // stored records of the step
	missing  int32          // required members of a recovery point that have no part
	latestMS int64          // see SavedStep.RegisteredMS
	atLatest int32          // records that were registered at latestMS
}

// add counts a record. If c is nil, add counts a missing part if the part is required.
func (s *stepSummary) add(c *pb.Checkpoint, isRequired bool) {
	if c == nil {
		if isRequired {
			s.missing++
		}
		return
	}
	s.parts++
	if c.RegisteredMs > s.latestMS {
		s.latestMS = c.RegisteredMs
		s.atLatest = 0
	}
	if c.RegisteredMs == s.latestMS {
		s.atLatest++
	}
}

// remove reverses add. If atLatest is 0 afterwards, the caller must count the step again.
func (s *stepSummary) remove(c *pb.Checkpoint, isRequired bool) {
	if c == nil {
		if isRequired {
			s.missing--
		}
		return
	}
	s.parts--
	if c.RegisteredMs == s.latestMS {
		s.atLatest--
	}
}

// isUsable returns SavedStep.Usable.
func (s *stepSummary) isUsable(j *pb.Job) bool {
	switch {
	case s.main.Fault != "":
		return false
	case s.main.Tree != nil:
		return s.missing == 0
	case j.GetSpec().GetCheckpoint().GetRanks() == pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST:
		return s.main.Rank == 0
	}
	// Every rank that has stored a single entry is in SavingRanks, and is therefore required.
	first, others := splitRequiredRanks(j, s.main.WorldSize, s.main.TrainingTasks)
	return int(s.parts) == int(first)+len(others)
}

// Kinds of steps in a summary key. Single entries count as newer than the trees of their attempt.
const (
	summaryOfEntries = iota
	summaryOfTree
)

func summaryPrefix(jobID string, epoch uint64, kind byte) []byte {
	return append(attemptKey(jobID, ^epoch), kind)
}

func entrySummaryKey(jobID string, epoch uint64, step int64, revision uint32) []byte {
	key := binary.BigEndian.AppendUint64(summaryPrefix(jobID, epoch, summaryOfEntries), ^uint64(step))
	return binary.BigEndian.AppendUint32(key, ^revision)
}

// summaryKey returns a key that sorts the steps of a job newest first, without regard to fallback levels.
// c is a single entry or a leading part.
func summaryKey(c *pb.Checkpoint) []byte {
	if c.Tree == nil {
		return entrySummaryKey(c.JobId, c.Epoch, c.Step, c.Revision)
	}
	key := binary.BigEndian.AppendUint32(summaryPrefix(c.JobId, c.Epoch, summaryOfTree), ^c.Revision)
	key = binary.BigEndian.AppendUint64(key, uint64(c.Step))
	return binary.BigEndian.AppendUint32(key, uint32(c.Rank))
}

// summarizeEntry updates the summary of a step after the single entry old under key was replaced with c.
// One of the entries may be nil.
func (t *Txn) summarizeEntry(key []byte, old, c *pb.Checkpoint) {
	id := cmp.Or(c, old)
	at := summaryKey(id)
	s, _ := t.stepSummaries.Get(at)
	s.add(c, false)
	s.remove(old, false)
	if s.parts == 0 {
		t.stepSummaries.Remove(at)
		return
	}
	if c != nil && (s.main == nil || c.Rank <= s.main.Rank) {
		s.main = c
	} else if s.main == old {
		for next := range t.checkpointView().entriesFrom(key, id) {
			s.main = next
			break
		}
	}
	if s.atLatest == 0 {
		s = stepSummary{main: s.main}
		for entry := range t.checkpointView().entriesFrom(checkpointKey(s.main), id) {
			s.add(entry, false)
		}
	}
	t.stepSummaries.Put(at, s)
}

// summarizePart updates the summaries of an attempt's recovery points after the tree part old was replaced
// with c. A member with that rank and revision named the part before, and now names the part after.
func (t *Txn) summarizePart(old, c, before, after *pb.Checkpoint) {
	id := cmp.Or(c, old)
	hasSameMembers := old.GetTree() == c.GetTree()
	if isLeadingPart(old) && !hasSameMembers {
		t.stepSummaries.Remove(summaryKey(old))
	}
	if before != after && !isSameReport(before, after) {
		var changed []stepSummary
		for _, s := range t.stepSummaries.Root().WithPrefix(summaryPrefix(id.JobId, id.Epoch, summaryOfTree)) {
			if m := FindTreeMember(s.main.Tree.Members, id.Rank); m != nil && m.Revision == id.Revision {
				s.add(after, m.Required)
				s.remove(before, m.Required)
				changed = append(changed, s)
			}
		}
		for _, s := range changed {
			t.putTreeSummary(s)
		}
	}
	if isLeadingPart(c) {
		s, _ := t.stepSummaries.Get(summaryKey(c))
		s.main = c
		t.putTreeSummary(s)
	}
}

func isLeadingPart(c *pb.Checkpoint) bool { return len(c.GetTree().GetMembers()) > 0 }

// putTreeSummary stores the summary of a recovery point. It counts the members if s is new, or if the
// latest part has left s.
func (t *Txn) putTreeSummary(s stepSummary) {
	if s.atLatest == 0 {
		s = stepSummary{main: s.main}
		for i, c := range t.checkpointView().memberParts(s.main) {
			s.add(c, s.main.Tree.Members[i].Required)
		}
	}
	t.stepSummaries.Put(summaryKey(s.main), s)
}

// LeadingParts returns the parts of an attempt that list members, newest first.
func (t *Txn) LeadingParts(jobID string, epoch uint64) (parts []*pb.Checkpoint) {
	for _, s := range t.stepSummaries.Root().WithPrefix(summaryPrefix(jobID, epoch, summaryOfTree)) {
		parts = append(parts, s.main)
	}
	return parts
}

// NewestSave returns the main checkpoint and the registration time of a job's newest usable step, or nil
// and 0. The result equals that of NewestUsableStep.
func (t *Txn) NewestSave(job *pb.Job) (main *pb.Checkpoint, registeredMS int64) {
	v := t.checkpointView()
	totals, _ := t.checkpointTotals.Get([]byte(job.Id))
	if !totals.isOrderedBySummaries() {
		if step := NewestUsableStep(t.SavedSteps(job.Id)); step != nil {
			return step.Main(), step.RegisteredMS()
		}
		return nil, 0
	}
	summaries := valuesWithPrefix(v.summaries, nulTerminatedKey(job.Id))
	if totals.fallbacks > 0 && totals.trees == 0 {
		summaries = sortedByFallbackLevel(summaries)
	}
	for s := range summaries {
		if s.isUsable(job) {
			return s.main, s.latestMS
		}
	}
	return nil, 0
}

// isOrderedBySummaries reports whether the summaries of a job determine the order of its steps. If a job has
// trees, single entries and fallback levels, the order also depends on the parts that no step lists.
func (n checkpointTotals) isOrderedBySummaries() bool {
	hasBothKinds := n.trees > 0 && n.trees < n.records
	return n.repeated == 0 && (!hasBothKinds || n.fallbacks == 0)
}

// sortedByFallbackLevel is sortByFallbackLevel for the summaries of single entries.
func sortedByFallbackLevel(summaries iter.Seq[stepSummary]) iter.Seq[stepSummary] {
	all := slices.Collect(summaries)
	sortByFallbackLevel(all, func(s stepSummary) *pb.Checkpoint { return s.main })
	return slices.Values(all)
}

// MainCheckpoint returns SavedStep.Main of a job's step at a resume point. It returns nil if there is no
// such step.
func (t *Txn) MainCheckpoint(jobID string, at *pb.ResumePoint) *pb.Checkpoint {
	if s, isKnown := t.checkpointView().findSummary(jobID, at); isKnown {
		return s.main
	}
	if step := findStep(t.SavedSteps(jobID), at); step != nil {
		return step.Main()
	}
	return nil
}

// checkpointView reads the checkpoint table and its indexes in a State or a Txn. A write to the Txn
// invalidates the view.
type checkpointView struct {
	records   *btree.Node[*row[*pb.Checkpoint]]
	totals    *btree.Node[checkpointTotals]
	rankParts *btree.Node[*pb.Checkpoint]
	summaries *btree.Node[stepSummary]
}

func (s *State) checkpointView() checkpointView {
	return checkpointView{s.checkpoints.Root(), s.checkpointTotals.Root(), s.rankParts.Root(), s.stepSummaries.Root()}
}

func (t *Txn) checkpointView() checkpointView {
	return checkpointView{t.checkpoints.Root(), t.checkpointTotals.Root(), t.rankParts.Root(), t.stepSummaries.Root()}
}

func (v checkpointView) jobTotals(jobID string) checkpointTotals {
	totals, _ := v.totals.Get([]byte(jobID))
	return totals
}

// entriesFrom iterates over the single entries of the same step as of, starting at key.
func (v checkpointView) entriesFrom(key []byte, of *pb.Checkpoint) iter.Seq[*pb.Checkpoint] {
	return func(yield func(*pb.Checkpoint) bool) {
		for _, r := range v.records.AscendFrom(key) {
			if r.rec.JobId != of.JobId || !isSameStep(r.rec, of) {
				return
			}
			if r.rec.Tree == nil && !yield(r.rec) {
				return
			}
		}
	}
}

// memberPart returns the part that a member names, or nil. Among repeated revisions, it returns the part
// with the highest step.
func (v checkpointView) memberPart(leader *pb.Checkpoint, m *pb.TreeMember) *pb.Checkpoint {
	for _, c := range v.rankParts.WithPrefix(revisionKey(leader.JobId, leader.Epoch, m.Rank, m.Revision)) {
		return c
	}
	return nil
}

// memberParts returns memberPart for each member of a recovery point. It reads the index in one pass.
func (v checkpointView) memberParts(leader *pb.Checkpoint) []*pb.Checkpoint {
	members := leader.Tree.Members
	parts := make([]*pb.Checkpoint, len(members))
	prefix := attemptKey(leader.JobId, leader.Epoch)
	at := 0
	for key, c := range v.rankParts.WithPrefix(prefix) {
		// The key is in the processor's cache, and the record is not.
		rank := int32(uint32At(key, len(prefix)))
		revision := ^uint32At(key, len(prefix)+4)
		for at < len(members) && members[at].Rank < rank {
			at++
		}
		if at == len(members) {
			break
		}
		if members[at].Rank == rank && members[at].Revision == revision {
			parts[at] = c
			at++
		}
	}
	return parts
}

func uint32At(key string, offset int) uint32 {
	return binary.BigEndian.Uint32([]byte(key[offset : offset+4]))
}

// findSummary returns the summary of the step at a resume point. The summary is empty if there is no such
// step. isKnown is false if only a scan of the job's records can identify the step.
func (v checkpointView) findSummary(jobID string, at *pb.ResumePoint) (found stepSummary, isKnown bool) {
	if at == nil {
		return stepSummary{}, true
	}
	totals := v.jobTotals(jobID)
	if !totals.isOrderedBySummaries() {
		return stepSummary{}, false
	}
	if s, ok := v.summaries.Get(entrySummaryKey(jobID, at.Epoch, at.Step, at.Revision)); ok {
		return s, true
	}
	for _, s := range v.summaries.WithPrefix(summaryPrefix(jobID, at.Epoch, summaryOfTree)) {
		if s.main.Step == at.Step && s.main.Revision == at.Revision {
			return s, true
		}
	}
	mayBeUnlisted := totals.trees > 0 && (at.Revision == 0 || at.Revision == obsoleteRevision)
	return stepSummary{}, !mayBeUnlisted
}

// savedStep returns the step of the job j at a resume point, or nil.
func (v checkpointView) savedStep(jobID string, j *pb.Job, at *pb.ResumePoint) *SavedStep {
	s, isKnown := v.findSummary(jobID, at)
	switch {
	case !isKnown:
		return findStep(v.savedSteps(jobID, j), at)
	case s.main == nil:
		return nil
	case s.main.Tree == nil:
		entries := make([]*pb.Checkpoint, 0, s.parts)
		entries = slices.AppendSeq(entries, v.entriesFrom(checkpointKey(s.main), s.main))
		step := stepOfEntries(j, entries)
		return &step
	}
	step := recoveryPoint(s.main, v.memberParts(s.main))
	for _, newer := range v.summaries.WithPrefix(summaryPrefix(jobID, at.Epoch, summaryOfTree)) {
		if newer.main == s.main {
			break
		}
		if newer.main.Step == step.Step && newer.isUsable(j) {
			step.Superseded = true
		}
	}
	return &step
}
