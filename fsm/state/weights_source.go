package state

import (
	"slices"
	"time"

	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// A FollowedSave is the checkpoint whose weights a service must serve.
type FollowedSave struct {
	Step   *SavedStep        // nil for the service's initial weights
	Stored *pb.StoredVersion // set if the step comes from a store
}

// Identity returns the value of WeightsStatus.source for the save.
func (f FollowedSave) Identity() []byte {
	if f.Step == nil {
		return nil
	}
	return f.Step.Identity()
}

// FollowedSave returns the save for a service that follows a job. That is the job's newest checkpoint,
// on the nodes or in a store. A job samples from its own services, so those services instead get the
// point from which the job's attempt has started, until the attempt saves. ok is false if the service
// keeps its weights.
func (s *State) FollowedSave(service *pb.Job) (save FollowedSave, ok bool) {
	job := s.Job(service.Spec.Service.GetWeights().GetJob())
	if job == nil {
		return save, false
	}
	newest := NewestUsableStep(s.SavedSteps(job.Id))
	attempt := s.Attempt(job.Id, job.Epoch)
	isOwn := RunOwnerID(service) == job.Id
	hasSaved := newest != nil && newest.Epoch >= job.Epoch
	switch stored := job.Store.GetNewest(); {
	case isOwn && attempt.GetState() == pb.AttemptState_ATTEMPT_STATE_LIVE && !hasSaved:
		save, ok = s.startingSave(job, attempt)
		if save.Step != nil {
			inherited := *save.Step
			inherited.Epoch = 0 // see SavedStep.Model
			save.Step = &inherited
		}
		return save, ok
	case !isOwn && IsStoredNewer(stored, newest):
		return FollowedSave{Step: StoredStep(job.Id, stored), Stored: stored}, true
	}
	return FollowedSave{Step: newest}, newest != nil
}

func (s *State) startingSave(job *pb.Job, attempt *pb.Attempt) (save FollowedSave, ok bool) {
	if stored := job.Store.GetResume(); stored != nil {
		return FollowedSave{Step: StoredStep(job.Id, stored), Stored: stored}, true
	}
	if attempt.Resume == nil {
		return save, s.Supports(stateversion.WeightsAsContent)
	}
	save.Step = s.SavedStep(job.Id, attempt.Resume)
	return save, save.Step != nil && save.Step.Usable
}

// IsWeightVersionReachable reports whether a ready node stores a version.
func (s *State) IsWeightVersionReachable(v *pb.WeightVersion) bool { return isReachable(s, v) }

// weightsReader is a State or a Txn.
type weightsReader interface {
	ArtifactVersion(name string, version uint64) *pb.ArtifactVersion
	Node(id string) *pb.Node
	Supports(version uint32) bool
}

// IsTryingWeights reports whether a trial or a rollout must end before the service gets another offer.
// Neither can end while no ready node stores the version.
func IsTryingWeights(s weightsReader, service *pb.Job) bool {
	status := service.Serving.Weights
	if status.Trials == 0 && status.NextRevision == 0 {
		return false
	}
	return isReachable(s, status.Next) || !s.Supports(stateversion.WeightsAsContent)
}

func isReachable(s weightsReader, v *pb.WeightVersion) bool {
	holders := s.ArtifactVersion(v.GetContent().GetName(), v.GetContent().GetVersion()).GetNodeIds()
	return slices.ContainsFunc(holders, func(id string) bool { return s.Node(id).GetState() == pb.NodeState_NODE_STATE_READY })
}

// StoredPartVersion returns a version in a store with only one of its parts.
func StoredPartVersion(v *pb.StoredVersion, part *pb.Checkpoint) *pb.StoredVersion {
	p := &pb.StoredPart{Rank: part.Rank, Name: part.Name, ManifestSha256: part.ManifestSha256, SizeBytes: part.SizeBytes, Files: part.Files}
	return &pb.StoredVersion{Location: v.Location, Queue: v.Queue, JobName: v.JobName, JobId: v.JobId, OriginMs: v.OriginMs, Number: v.Number, Parts: []*pb.StoredPart{p}}
}

// weightsStallTimeout is how long replicas that cannot fetch a version delay newer versions.
const weightsStallTimeout = 10 * time.Minute

// AcceptsWeightsOffer reports whether the service is done with its earlier versions. Versions that appear in the
// meantime are skipped, except for the newest.
func (s *State) AcceptsWeightsOffer(service *pb.Job, nowMS int64) bool {
	status := service.Serving.Weights
	// After a restore, the replicas first report what they have loaded since the backup.
	if s.Cluster().GetPaused() || IsTryingWeights(s, service) {
		return false
	}
	if nowMS-status.ChangedMs >= weightsStallTimeout.Milliseconds() {
		return true
	}
	for r := range s.Replicas(service.Id) {
		t := s.Task(TaskID(r.Id, r.Epoch, 0))
		if !t.GetReady() || s.Node(t.NodeId).GetState() != pb.NodeState_NODE_STATE_READY {
			continue
		}
		if v := WantedWeights(service, r); IsLoadingWeights(r) || v != nil && s.IsWeightVersionReachable(v) {
			return false
		}
	}
	return true
}
