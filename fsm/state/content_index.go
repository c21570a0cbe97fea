package state

import (
	"encoding/binary"
	"iter"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/btree"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// A ContentIndex answers questions about the stored content of a state: what a job can resume from, what
// the removal of a node would lose, and what lacks copies. It computes each answer's inputs on first
// use, and Advance discards only those that a change has outdated. Use one index for all nodes of a
// request. A ContentIndex is not safe for concurrent use.
type ContentIndex struct {
	st     *State
	jobs   map[string]*jobContent // by job ID
	health *healthIndex           // nil until Health is called
}

// NewContentIndex returns an index of st. It does no work in advance.
func NewContentIndex(st *State) *ContentIndex {
	return &ContentIndex{st: st, jobs: map[string]*jobContent{}}
}

// State returns the state that the index describes.
func (x *ContentIndex) State() *State { return x.st }

// RecordChange is a record that differs between two states. Old is nil for a new record, and New is nil
// for a deleted record.
type RecordChange[T any] struct{ Old, New T }

// ContentChanges lists the differences between two states that concern stored content.
type ContentChanges struct {
	Nodes     []RecordChange[*pb.Node]
	Parts     []RecordChange[*pb.Checkpoint]
	Versions  []RecordChange[*pb.ArtifactVersion]
	Artifacts []RecordChange[*pb.Artifact]
	// Jobs holds the IDs of the jobs whose checkpoints, record, attempts or tasks have changed, or those
	// of whose warm spares have. It is sorted, and omits the jobs that have checkpoints in neither state.
	Jobs []string
}

// Advance makes the index describe st. Its cost is proportional to the changes, which it returns.
func (x *ContentIndex) Advance(st *State) ContentChanges {
	old := x.st
	if st == old {
		return ContentChanges{}
	}
	x.st = st
	var changes ContentChanges
	changes.Nodes = diffRecords(old.nodes, st.nodes)
	changes.Parts = diffRecords(old.checkpoints, st.checkpoints)
	changes.Versions = diffRecords(old.versions, st.versions)
	changes.Artifacts = diffRecords(old.artifacts, st.artifacts)
	changes.Jobs = changedCheckpointedJobs(old, st, changes.Parts)
	for _, id := range changes.Jobs {
		delete(x.jobs, id)
	}
	if old.Cluster().GetStateVersion() != st.Cluster().GetStateVersion() {
		clear(x.jobs)
		x.health = nil
	}
	if x.health != nil {
		x.health.update(st, changes)
	}
	return changes
}

func diffRecords[T proto.Message](old, next rowTree[T]) (changes []RecordChange[T]) {
	if old == next {
		return nil
	}
	for c := range btree.Diff(old.Tree, next.Tree) {
		var change RecordChange[T]
		if c.InOld {
			change.Old = c.Old.rec
		}
		if c.InNew {
			change.New = c.New.rec
		}
		changes = append(changes, change)
	}
	return changes
}

// NodesWithChangedTasks iterates over the IDs of the nodes whose tasks differ between old and s. An ID can
// appear more than once.
func (s *State) NodesWithChangedTasks(old *State) iter.Seq[string] {
	return func(yield func(string) bool) {
		for c := range btree.Diff(old.nodeTasks, s.nodeTasks) {
			if !yield(firstIDOfKey(c.Key)) {
				return
			}
		}
	}
}

// VersionsWithChangedUsers iterates over the versions of s that an unfinished job has started or stopped to use since old. A
// version can appear more than once.
func (s *State) VersionsWithChangedUsers(old *State) iter.Seq[*pb.ArtifactVersion] {
	return func(yield func(*pb.ArtifactVersion) bool) {
		if old.inputJobs == s.inputJobs {
			return
		}
		for c := range btree.Diff(old.inputJobs, s.inputJobs) {
			name, rest, _ := strings.Cut(c.Key, "\x00")
			if v := s.ArtifactVersion(name, binary.BigEndian.Uint64([]byte(rest[:8]))); v != nil && !yield(v) {
				return
			}
		}
	}
}

// changedCheckpointedJobs returns ContentChanges.Jobs.
func changedCheckpointedJobs(old, st *State, parts []RecordChange[*pb.Checkpoint]) []string {
	if !old.HasCheckpoints() && !st.HasCheckpoints() {
		return nil
	}
	changed := map[string]bool{}
	for _, c := range parts {
		changed[c.Old.GetJobId()] = true
		changed[c.New.GetJobId()] = true
	}
	previous := ""
	add := func(key string) {
		id := firstIDOfKey(key)
		if id == previous {
			return
		}
		previous = id
		if gang := st.Job(id).GetStandby().GetOf(); gang != "" && st.hasJobCheckpoints(gang) {
			changed[gang] = true
		}
		if st.hasJobCheckpoints(id) {
			changed[id] = true
		}
	}
	for c := range btree.Diff(old.jobs.Tree, st.jobs.Tree) {
		add(c.Key)
	}
	for c := range btree.Diff(old.attempts.Tree, st.attempts.Tree) {
		add(c.Key)
	}
	for c := range btree.Diff(old.tasks.Tree, st.tasks.Tree) {
		add(c.Key)
	}
	delete(changed, "")
	return slices.Sorted(maps.Keys(changed))
}

// firstIDOfKey returns the ID with which a key starts; see nulTerminatedKey.
func firstIDOfKey(key string) string {
	id, _, _ := strings.Cut(key, "\x00")
	return id
}

func (s *State) hasJobCheckpoints(jobID string) bool {
	for range s.checkpoints.recordsWithPrefix(nulTerminatedKey(jobID)) {
		return true
	}
	return false
}

// CheckpointedJobs iterates over the IDs of the jobs that have checkpoints, in ascending order. It does
// not visit the checkpoints.
func (s *State) CheckpointedJobs() iter.Seq[string] {
	return func(yield func(string) bool) {
		var from []byte
		for {
			id := ""
			for key := range s.checkpoints.Root().AscendFrom(from) {
				id = firstIDOfKey(key)
				break
			}
			if id == "" || !yield(id) {
				return
			}
			from = append([]byte(id), 1) // sorts after the job's keys, which continue with NUL
		}
	}
}

// CheckpointRecord returns the checkpoint with the same job, epoch, step, revision and rank as c, or nil.
func (s *State) CheckpointRecord(c *pb.Checkpoint) *pb.Checkpoint {
	return lookupRecord(s.checkpoints, checkpointKey(c))
}

// SavedSteps is like State.SavedSteps. The caller must not modify the result.
func (x *ContentIndex) SavedSteps(jobID string) []SavedStep { return x.job(jobID).steps }

// SavedStep is like State.SavedStep. The caller must not modify the result.
func (x *ContentIndex) SavedStep(jobID string, at *pb.ResumePoint) *SavedStep {
	return findStep(x.SavedSteps(jobID), at)
}

func (x *ContentIndex) job(id string) *jobContent {
	j := x.jobs[id]
	if j != nil {
		return j
	}
	j = newJobContent(x.st, id)
	if len(j.steps) > 0 { // Advance does not report the other jobs, so their entries would never be removed
		x.jobs[id] = j
	}
	return j
}

// jobContent describes the checkpoints of one job.
type jobContent struct {
	job                  *pb.Job
	steps                []SavedStep
	countsStores         bool
	countsPartialResults bool
	// The results of neededParts and incompleteParts by node ID; nil until needed.
	neededByNode     map[string][]storedContent
	incompleteByNode map[string][]storedContent
}

func newJobContent(r contentReader, id string) *jobContent {
	return &jobContent{
		job:                  r.Job(id),
		steps:                r.SavedSteps(id),
		countsStores:         r.Supports(stateversion.RemovalLoss),
		countsPartialResults: r.Supports(stateversion.UnstoredFiles),
	}
}

// neededParts returns the checkpoints that a removal must not lose: those from which the job can resume,
// and the partial step that the files notice of a finished job names.
func (j *jobContent) neededParts() []storedContent {
	all := j.resumableParts()
	if !j.countsPartialResults || !IsJobFinished(j.job.GetState()) || j.job.FilesNotice == "" {
		return all
	}
	for _, part := range PartialParts(j.steps, j.job.Epoch) {
		if part.Fault == "" { // no node copies a rejected part
			all = append(all, storedContent{part: part})
		}
	}
	return all
}

// resumableParts returns the checkpoints from which the job can resume. A checkpoint that is only in
// memory counts only if it belongs to the newest usable step, because older steps in memory are about to
// be deleted.
func (j *jobContent) resumableParts() (all []storedContent) {
	newest := NewestUsableStep(j.steps)
	listed := map[*pb.Checkpoint]bool{} // recovery points can share a part
	stored := j.job.GetStore().GetNewest()
	for i := range j.steps {
		step := &j.steps[i]
		if !step.Usable {
			continue
		}
		isStored := j.countsStores && !IsNewerThanStored(step, stored)
		for _, c := range step.RequiredCheckpoints() {
			if (step == newest || isOnDisk(c)) && !listed[c] {
				listed[c] = true
				all = append(all, storedContent{part: c, isStored: isStored})
			}
		}
	}
	return all
}

// incompleteParts returns the parts of the steps that the ranks of an active job may still complete. A
// rank can exit before the other ranks have saved the same step.
func (j *jobContent) incompleteParts() (all []storedContent) {
	if now := j.job.GetState(); now != pb.JobState_JOB_STATE_RUNNING && now != pb.JobState_JOB_STATE_STOPPING {
		return nil
	}
	for i := 0; i < min(len(j.steps), RetainedPartialSteps) && !j.steps[i].Usable; i++ {
		for _, c := range j.steps[i].Ranks {
			if c.Fault == "" {
				all = append(all, storedContent{part: c})
			}
		}
	}
	return all
}

func (j *jobContent) neededPartsOn(nodeID string) []storedContent {
	if j.neededByNode == nil {
		j.neededByNode = groupByHolder(j.neededParts())
	}
	return j.neededByNode[nodeID]
}

func (j *jobContent) incompletePartsOn(nodeID string) []storedContent {
	if j.incompleteByNode == nil {
		j.incompleteByNode = groupByHolder(j.incompleteParts())
	}
	return j.incompleteByNode[nodeID]
}

func groupByHolder(all []storedContent) map[string][]storedContent {
	byNode := map[string][]storedContent{}
	for _, c := range all {
		for _, id := range c.holders() {
			byNode[id] = append(byNode[id], c)
		}
	}
	return byNode
}
