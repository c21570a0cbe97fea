package fsm

import (
	"bytes"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// This file applies the field service.weights when a service is submitted or changed.

const followField = "service.weights.follow"

// resolveWeights returns spec with the source of its weights resolved to a job ID or an artifact that the
// actor may read. owner is the job that owns the service, or nil.
func (a *applier) resolveWeights(spec *pb.JobSpec, by actor, owner *pb.Job) (*pb.JobSpec, *pb.Fault) {
	if spec.Service.GetWeights() == nil || !a.txn.Supports(stateversion.Weights) {
		return spec, nil
	}
	spec = proto.CloneOf(spec)
	w := spec.Service.Weights
	switch {
	case w.Update < pb.WeightsUpdate_WEIGHTS_UPDATE_ROLLING || w.Update > pb.WeightsUpdate_WEIGHTS_UPDATE_RESTART:
		return nil, invalidFieldError("service.weights.update", "unknown value %d", w.Update)
	case w.Initial != "" && state.InitialWeights(spec) == nil:
		return nil, invalidFieldError("service.weights.initial", "the first role has no input with the path %q", truncateText(w.Initial))
	}
	if f := a.resolveFollow(w, by, owner); f != nil {
		return nil, withField(f, followField)
	}
	if w.Artifact != nil {
		isUpstream := owner != nil && a.txn.Supports(stateversion.InnerJobs) && a.isUpstreamInput(owner.Spec, w.Artifact)
		if isUpstream && a.txn.FindArtifactVersion(w.Artifact) == nil {
			return spec, nil
		}
		_, f := a.resolveArtifactRef(w.Artifact, by)
		if f != nil {
			return nil, withField(f, followField)
		}
		return spec, nil
	}
	if owner != nil && w.Initial == "" {
		return nil, withHint(invalidFieldError("service.weights.initial", "the service must be ready before its job starts, so it needs initial weights"),
			"add the base model to the service's inputs, and set initial to the input's path")
	}
	if f := a.checkFollowedJob(a.txn.Job(w.Job), by); f != nil {
		return nil, withField(f, followField)
	}
	return spec, nil
}

// resolveFollow sets exactly one of w.Job and w.Artifact.
func (a *applier) resolveFollow(w *pb.WeightsSpec, by actor, owner *pb.Job) *pb.Fault {
	if w.Artifact != nil {
		w.Follow, w.Job = "", ""
		return nil
	}
	name := w.Follow + w.Job
	artifactName, tag, _ := strings.Cut(w.Follow, ":")
	artifact := a.txn.Artifact(artifactName)
	job, isArtifact := a.findReferencedJob(name, by), artifact != nil && a.checkArtifactAccess(artifact, by) == nil
	if owner != nil && (name == "" || name == state.JobName(owner.Spec)) {
		job, isArtifact = owner, false
	}
	switch {
	case job != nil && isArtifact:
		return conflictError("replace follow with job or artifact", "%s is the name of both a job and an artifact", name)
	case job != nil:
		w.Follow, w.Job = "", job.Id
	case isArtifact:
		w.Follow, w.Job, w.Artifact = "", "", &pb.ArtifactRef{Name: artifactName, Tag: tag}
	default:
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "submit the job or push the artifact first", "there is no job or artifact %q", truncateText(name))
	}
	return nil
}

// checkFollowedJob returns an error unless the actor may serve the checkpoints of job.
func (a *applier) checkFollowedJob(job *pb.Job, by actor) *pb.Fault {
	queue := state.JobQueue(job.Spec)
	if job.User != by.user && queue != by.queue {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, "serve in queue "+queue, "cannot follow job %s, which belongs to another user and another queue", job.Id)
	}
	if f := a.checkCanUseData(by, queue); f != nil {
		return f
	}
	if state.IsParentJob(job) || job.Spec.Checkpoint == nil && job.Spec.Resume == nil {
		return conflictError("follow a single batch job that has the field checkpoint", "job %s stores no checkpoints", job.Id)
	}
	return nil
}

// syncWeights updates the weights status of a service whose spec has changed from old, which is nil for a
// new service. service and its status must be mutable copies. The status outlives the field weights,
// because replicas of the previous revision can still start.
func (a *applier) syncWeights(service *pb.Job, old *pb.JobSpec) *pb.Fault {
	spec, was := service.Spec.Service.Weights, old.GetService().GetWeights()
	if spec == nil || !a.txn.Supports(stateversion.Weights) {
		return nil
	}
	if service.Serving.Weights == nil {
		service.Serving.Weights = &pb.WeightsStatus{}
		a.chooseWeightsName(service)
	}
	status := state.CopyWeightsStatus(service.Serving.Weights)
	service.Serving.Weights = status
	initial := state.InitialWeights(service.Spec).GetArtifact()
	isNewModel := was == nil || !bytes.Equal(initial.GetManifestSha256(), state.InitialWeights(old).GetArtifact().GetManifestSha256())
	if isNewModel || spec.Job != was.Job || !proto.Equal(spec.Artifact, was.Artifact) || spec.Update != was.Update {
		status.Source, status.RejectedNumber, status.RejectedReason = nil, 0, ""
		if was != nil && a.txn.Supports(stateversion.WeightsAsContent) {
			a.advanceWeightsSerial(status) // an offer from the old source may be in flight
		}
		// A change of only the source keeps the replicas, and some of them already have the next version.
		if status.NextRevision > 0 && !isNewModel && spec.Update == was.Update && a.txn.Supports(stateversion.WeightsAsContent) {
			return nil
		}
		if f := a.setNextWeights(service, nil); f != nil {
			return f
		}
	}
	switch v := a.txn.FindArtifactVersion(spec.Artifact); {
	case isNewModel && v != nil:
		status.Current, status.Proven = a.newWeightVersion(status, int64(v.Version), v), false
		status.Source = state.ContentIdentity(int64(v.Version), v.ManifestSha256)
	case isNewModel && initial.GetVersion() > 0:
		status.Current, status.Proven = a.newWeightVersion(status, 0, a.txn.ArtifactVersion(initial.Name, initial.Version)), false
	}
	return nil
}

// newWeightVersion assigns the next serial of status, which must be a mutable copy, to the content v.
func (a *applier) newWeightVersion(status *pb.WeightsStatus, number int64, v *pb.ArtifactVersion) *pb.WeightVersion {
	a.advanceWeightsSerial(status)
	return &pb.WeightVersion{Serial: status.Serial, Number: number, Content: &pb.ArtifactRef{Name: v.Artifact, Version: v.Version, ManifestSha256: v.ManifestSha256}}
}

// advanceWeightsSerial increments the serial. After a restore, it skips the serials that the agents may know.
func (a *applier) advanceWeightsSerial(status *pb.WeightsStatus) {
	if a.txn.Supports(stateversion.WeightsAsContent) {
		status.Serial = compat.ClusterGeneration(a.txn.Cluster()).NextNumberAfter(status.Serial)
	} else {
		status.Serial++
	}
}
