package state

import (
	"bytes"
	"cmp"
	"slices"

	pb "llmos/proto/llmos/v1"
)

// JobStore returns the location of the store for a job's checkpoints and outputs, or "".
func JobStore(r QueueReader, spec *pb.JobSpec) string {
	return cmp.Or(spec.GetStore(), RulesForQueue(r, JobQueue(spec)).Store)
}

// IsStoredNewer reports whether the stored checkpoint v is newer than step. Either argument may be nil.
func IsStoredNewer(v *pb.StoredVersion, step *SavedStep) bool {
	return v != nil && (step == nil || compareWithStored(step, v) < 0)
}

// IsNewerThanStored reports whether step is newer than the stored checkpoint v, which may be nil.
func IsNewerThanStored(step *SavedStep, v *pb.StoredVersion) bool {
	return v == nil || compareWithStored(step, v) > 0
}

// IsStoredNewerBeforeTrees is IsStoredNewer as state versions before stateversion.CheckpointTrees compute it.
func IsStoredNewerBeforeTrees(v *pb.StoredVersion, step *SavedStep) bool {
	return v != nil && (step == nil || compareEntryWithStored(step, v) < 0)
}

// HasLaterSaveOfStep reports whether steps has a usable save of v's step that is newer than v. A job
// saves a step again when it adds a file such as "latest", or repeats the step in another attempt.
// steps must be sorted newest first. v may be nil.
func HasLaterSaveOfStep(steps []SavedStep, v *pb.StoredVersion) bool {
	at := slices.IndexFunc(steps, func(s SavedStep) bool { return s.Usable && s.Step == v.GetNumber() })
	return v != nil && at >= 0 && IsNewerThanStored(&steps[at], v)
}

func compareWithStored(step *SavedStep, v *pb.StoredVersion) int {
	// A job's own save is newer than the checkpoint that the job started from.
	if step.Leader != nil || isStoredTree(v) || (step.Epoch == 0) != (v.Epoch == 0) {
		order := cmp.Or(cmp.Compare(step.Epoch, v.Epoch), cmp.Compare(step.RegisteredMS(), v.TimeMs))
		if order != 0 {
			return order
		}
	} else if order := compareEntryWithStored(step, v); order != 0 {
		return order
	}
	return compareSimultaneousSaves(step, v)
}

func isStoredTree(v *pb.StoredVersion) bool { return len(v.Parts) > 0 && v.Parts[0].Tree != nil }

// compareSimultaneousSaves orders two saves of one attempt that have the same registration time.
func compareSimultaneousSaves(step *SavedStep, v *pb.StoredVersion) int {
	isTree := step.Leader != nil
	switch {
	case v.Order == nil: // uploaded before stateversion.SaveOrder
		return cmp.Compare(step.Step, v.Number)
	case isTree && !isStoredTree(v): // a task stores single entries only after it has given up on trees
		return -1
	case !isTree && isStoredTree(v):
		return 1
	case step.Revision != v.Order.Revision && (!isTree || step.Leader.Rank == v.Order.Rank):
		return cmp.Compare(step.Revision, v.Order.Revision) // each rank numbers its own trees
	case step.Step != v.Number:
		return cmp.Compare(step.Step, v.Number)
	case lacksPartOf(v, step): // a rank has added or replaced its part since the upload
		return 1
	}
	return 0
}

func lacksPartOf(v *pb.StoredVersion, step *SavedStep) bool {
	for _, c := range step.RequiredCheckpoints() {
		at, found := slices.BinarySearchFunc(v.Parts, c.Rank, func(p *pb.StoredPart, rank int32) int { return cmp.Compare(p.Rank, rank) })
		if !found || !bytes.Equal(v.Parts[at].ManifestSha256, c.ManifestSha256) {
			return true
		}
	}
	return false
}

func compareEntryWithStored(step *SavedStep, v *pb.StoredVersion) int {
	return cmp.Or(cmp.Compare(v.FallbackLevel, step.Ranks[0].FallbackLevel), cmp.Compare(step.Epoch, v.Epoch), cmp.Compare(step.Step, v.Number),
		cmp.Compare(step.RegisteredMS(), v.TimeMs)) // a later revision of the step is never registered earlier
}

// SameQueues reports whether s and o have identical queues. It may return false for equal queues.
func (s *State) SameQueues(o *State) bool { return s.queues == o.queues }
