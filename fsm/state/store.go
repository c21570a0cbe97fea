package state

import (
	"cmp"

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

func compareWithStored(step *SavedStep, v *pb.StoredVersion) int {
	// A job's own save is newer than the checkpoint that the job started from.
	if step.Leader != nil || len(v.Parts) > 0 && v.Parts[0].Tree != nil || (step.Epoch == 0) != (v.Epoch == 0) {
		return cmp.Or(cmp.Compare(step.Epoch, v.Epoch), cmp.Compare(step.RegisteredMS(), v.TimeMs), cmp.Compare(step.Step, v.Number))
	}
	return compareEntryWithStored(step, v)
}

func compareEntryWithStored(step *SavedStep, v *pb.StoredVersion) int {
	return cmp.Or(cmp.Compare(v.FallbackLevel, step.Ranks[0].FallbackLevel), cmp.Compare(step.Epoch, v.Epoch), cmp.Compare(step.Step, v.Number),
		cmp.Compare(step.RegisteredMS(), v.TimeMs)) // a later revision of the step is registered later
}

// SameQueues reports whether s and o have identical queues. It may return false for equal queues.
func (s *State) SameQueues(o *State) bool { return s.queues == o.queues }
