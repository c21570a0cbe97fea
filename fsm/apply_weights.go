package fsm

import (
	"bytes"
	"cmp"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// This file records which weights a service and its replicas have. A new version is next until a first
// replica has loaded it, and is current afterwards.

// extractedWeightsKeepMS makes the versions of a weights artifact temporary. They are normally deleted as
// soon as no replica needs them.
const extractedWeightsKeepMS = 3_600_000

// changeWeights applies the leader's decision about the weights of a service.
func (a *applier) changeWeights(c *pb.ChangeWeights) *pb.Fault {
	old := a.txn.Job(c.JobId)
	if old.GetState() != pb.JobState_JOB_STATE_RUNNING || old.Spec.Service.GetWeights() == nil || old.Serving.GetWeights() == nil || c.Serial != old.Serving.Weights.Serial {
		return conflictError(staleDecisionHint, "the change does not apply to the current weights of service %q", truncateText(c.JobId))
	}
	service, status := copyForWeights(old)
	var f *pb.Fault
	switch {
	case c.Offer != nil:
		f = a.offerWeights(service, c.Offer)
	case len(c.Drain)+len(c.Load) > 0:
		f = a.directReplicas(service, c)
	case status.Next == nil:
		f = conflictError(staleDecisionHint, "service %s has no new weights", service.Id)
	case c.Reject != "":
		f = a.rejectNextWeights(service, c.Reject)
	case c.Accept:
		f = a.acceptNextWeights(service)
	case c.Restart && status.NextRevision == 0:
		f = a.restartWithNextWeights(service)
	}
	if f != nil {
		return f
	}
	return a.putWeights(service)
}

func (a *applier) restartWithNextWeights(service *pb.Job) *pb.Fault {
	if f := a.startNextRevision(service, a.txn.Job(service.Id)); f != nil {
		return f
	}
	status := service.Serving.Weights
	status.NextRevision = service.Serving.Revision
	a.addEvent("service.revised", service.Id, "", "", "revision %d restarts the replicas with version %d of the weights", status.NextRevision, status.Next.Number)
	return nil
}

// copyForWeights returns a copy of a service whose weights status can be modified.
func copyForWeights(old *pb.Job) (*pb.Job, *pb.WeightsStatus) {
	service := state.CopyJob(old)
	service.Serving = state.CopyServiceStatus(old.Serving)
	service.Serving.Weights = state.CopyWeightsStatus(old.Serving.Weights)
	return service, service.Serving.Weights
}

func (a *applier) putWeights(service *pb.Job) (f *pb.Fault) {
	if !proto.Equal(service.Serving, a.txn.Job(service.Id).Serving) {
		f = a.txn.PutJob(service)
	}
	a.replicateCurrentWeights(service)
	a.deleteUnusedWeights(service)
	return f
}

// offerWeights makes a new checkpoint or artifact version the next version.
func (a *applier) offerWeights(service *pb.Job, offer *pb.WeightsOffer) *pb.Fault {
	status := service.Serving.Weights
	if state.IsTryingWeights(a.txn, service) {
		return conflictError(staleDecisionHint, "service %s is trying other weights", service.Id)
	}
	if holders := offer.Content.GetNodeIds(); len(holders) == 1 && a.txn.Node(holders[0]) == nil && a.txn.Supports(stateversion.WeightsAsContent) {
		return conflictError(staleDecisionHint, "the node with the new weights of service %s was removed", service.Id)
	}
	status.Source = offer.Source
	v, problem := a.offeredContent(service, offer)
	if v == nil {
		a.recordRejectedWeights(service, offer.Number, problem)
		return nil
	}
	if status.NextRevision > 0 { // the version of the rollout is lost
		if f := a.setNextWeights(service, a.newWeightVersion(status, offer.Number, v)); f != nil {
			return f
		}
		return a.restartWithNextWeights(service)
	}
	if isWeightVersion(status.Current, offer.Number, v.ManifestSha256) {
		if a.txn.Supports(stateversion.WeightsAsContent) { // a lost version can return under another number
			status.Current = &pb.WeightVersion{Serial: status.Current.Serial, Number: offer.Number, Content: &pb.ArtifactRef{Name: v.Artifact, Version: v.Version, ManifestSha256: v.ManifestSha256}}
		}
		status.RejectedNumber, status.RejectedReason = 0, ""
		return a.setNextWeights(service, nil)
	}
	if f := a.setNextWeights(service, a.newWeightVersion(status, offer.Number, v)); f != nil || status.Current != nil {
		return f
	}
	return a.acceptNextWeights(service)
}

func isWeightVersion(v *pb.WeightVersion, number int64, digest []byte) bool {
	return v != nil && v.Number == number && bytes.Equal(v.Content.ManifestSha256, digest)
}

// offeredContent returns the artifact version with the offered files, or why the service cannot use them.
// It checks the owner's rights again, because they can change while the service runs.
func (a *applier) offeredContent(service *pb.Job, offer *pb.WeightsOffer) (v *pb.ArtifactVersion, problem string) {
	spec := service.Spec.Service.Weights
	if offer.Initial {
		ref := state.InitialWeights(service.Spec).GetArtifact()
		return a.txn.ArtifactVersion(ref.GetName(), ref.GetVersion()), "the service has no initial weights"
	}
	if spec.Artifact != nil {
		v, f := a.resolveArtifactRef(&pb.ArtifactRef{Name: spec.Artifact.Name, Version: uint64(offer.Number)}, jobActor(service))
		return v, f.GetMessage()
	}
	job, content := a.txn.Job(spec.Job), offer.Content
	if job == nil || content.GetJobId() != job.Id || len(content.NodeIds) != 1 || a.txn.Node(content.NodeIds[0]) == nil || len(content.ManifestSha256) != manifestDigestBytes {
		return nil, cmp.Or(offer.Problem, a.txn.Text("the checkpoint is no longer available"))
	}
	if f := a.checkFollowedJob(job, jobActor(service)); f != nil {
		return nil, f.Message
	}
	return a.storeExtractedWeights(service, content, offer.Number)
}

func (a *applier) storeExtractedWeights(service *pb.Job, content *pb.ArtifactVersion, step int64) (v *pb.ArtifactVersion, problem string) {
	name, queue := state.WeightsArtifact(service), state.JobQueue(service.Spec)
	artifact := &pb.Artifact{Name: name, Owner: service.User, Queue: queue, CreatedMs: a.txn.TimeMS()}
	artifact.Purpose = &pb.ArtifactPurpose{Kind: stored.Weights, JobId: service.Id}
	if existing := a.txn.Artifact(name); existing != nil {
		artifact = state.CopyArtifact(existing)
	}
	if artifact.Queue != queue {
		return nil, a.txn.Textf("artifact %s is not restricted to queue %s", name, queue)
	}
	for _, known := range a.txn.ArtifactVersions(name) {
		if bytes.Equal(known.ManifestSha256, content.ManifestSha256) {
			a.addArtifactHolder(known, content.NodeIds[0])
			return known, ""
		}
	}
	artifact.Made = a.nextArtifactVersion(artifact)
	artifact.Newest = artifact.Made
	v = &pb.ArtifactVersion{Artifact: name, Version: artifact.Made, ManifestSha256: content.ManifestSha256, ContentName: truncateText(content.ContentName),
		SizeBytes: content.SizeBytes, Files: content.Files, NodeIds: content.NodeIds, Copies: 1, User: service.User, CreatedMs: a.txn.TimeMS(),
		Source: a.txn.Textf("checkpoint %s@%d", content.JobId, step), Origin: &pb.ArtifactOrigin{Queue: queue, Limit: service.Limit}}
	a.setRetention(v, extractedWeightsKeepMS)
	a.txn.PutArtifact(artifact)
	a.txn.PutArtifactVersion(v)
	return v, ""
}

// replicateCurrentWeights sets the default number of copies on extracted weights. Until a version is current,
// it has one copy, so that the second copy is usually the one that a replica fetches anyway.
func (a *applier) replicateCurrentWeights(service *pb.Job) {
	ref := service.Serving.Weights.Current.GetContent()
	v := a.txn.ArtifactVersion(ref.GetName(), ref.GetVersion())
	if v.GetCopies() != 1 || v.Artifact != state.WeightsArtifact(service) || !a.txn.Supports(stateversion.WeightsAsContent) {
		return
	}
	v = state.CopyArtifactVersion(v)
	v.Copies = 0
	a.txn.PutArtifactVersion(v)
}

// deleteUnusedWeights deletes the extracted weights that a service no longer needs. It does nothing for
// other jobs.
func (a *applier) deleteUnusedWeights(service *pb.Job) {
	if service.Serving.GetWeights() == nil {
		return
	}
	for _, v := range a.txn.ArtifactVersions(state.WeightsArtifact(service)) {
		// While a restored cluster is paused, a replica can still report that it serves an adopted version.
		isTemporary := v.KeepMs > 0 || v.Adopted && a.txn.Supports(stateversion.WeightsAsContent) && !a.txn.Cluster().GetPaused()
		if isTemporary && a.retentionReason(a.txn.Artifact(v.Artifact), v) == "" {
			a.txn.DeleteArtifactVersion(v)
			a.updateArtifactAfterRemoval(v)
		}
	}
}

// setNextWeights replaces the next version with v, which can be nil. A replica that was draining for the
// replaced version gets requests again.
func (a *applier) setNextWeights(service *pb.Job, v *pb.WeightVersion) *pb.Fault {
	status := service.Serving.Weights
	status.Next, status.Trials, status.NextRevision, status.ChangedMs = v, 0, 0, a.txn.TimeMS()
	for _, r := range a.txn.Replicas(service.Id) {
		if r.Replica.Weights.GetDrainIndex() > 0 && !state.IsLoadingWeights(r) && !state.HasOldWeights(service, r) {
			if f := a.changeReplicaWeights(r, func(w *pb.ReplicaWeights) { w.DrainIndex, w.DrainMs = 0, 0 }); f != nil {
				return f
			}
		}
	}
	return nil
}

func (a *applier) acceptNextWeights(service *pb.Job) *pb.Fault {
	status := service.Serving.Weights
	status.Current, status.RejectedNumber, status.RejectedReason = status.Next, 0, ""
	a.txn.ReplaceEvent(&pb.Event{Kind: "weights.accepted", JobId: service.Id, Message: a.txn.Textf("version %d of the weights is the current version", status.Current.Number)})
	return a.setNextWeights(service, nil)
}

func (a *applier) rejectNextWeights(service *pb.Job, reason string) *pb.Fault {
	a.recordRejectedWeights(service, service.Serving.Weights.Next.Number, reason)
	return a.setNextWeights(service, nil)
}

func (a *applier) recordRejectedWeights(service *pb.Job, number int64, reason string) {
	status := service.Serving.Weights
	status.RejectedNumber, status.RejectedReason = number, truncateText(reason)
	a.txn.ReplaceEvent(&pb.Event{Kind: "weights.rejected", JobId: service.Id, Message: truncateText(a.txn.Textf("version %d of the weights was rejected: %s", number, reason))})
}

// directReplicas drains replicas, and tells replicas to load the version that their nodes have staged.
func (a *applier) directReplicas(service *pb.Job, c *pb.ChangeWeights) *pb.Fault {
	replicas, f := a.lookupReplicas(service, "load", append(c.Drain[:len(c.Drain):len(c.Drain)], c.Load...))
	if f != nil {
		return f
	}
	for i, r := range replicas {
		v := state.WantedWeights(service, r)
		if v == nil || r.State != pb.JobState_JOB_STATE_RUNNING || r.Replica.Weights.Staged != v.Serial || state.RestartsForWeights(service) {
			return conflictError(staleDecisionHint, "replica %s has no weights to load", r.Id)
		}
		change := func(w *pb.ReplicaWeights) { w.Target = v }
		if i < len(c.Drain) {
			change = func(w *pb.ReplicaWeights) { w.DrainIndex, w.DrainMs = a.txn.Index(), a.txn.TimeMS() }
		} else if v == service.Serving.Weights.Next {
			service.Serving.Weights.Trials++
		}
		if f := a.changeReplicaWeights(r, change); f != nil {
			return f
		}
	}
	return nil
}

func (a *applier) changeReplicaWeights(replica *pb.Job, change func(*pb.ReplicaWeights)) *pb.Fault {
	next := state.CopyJob(replica)
	next.Replica = state.CopyReplicaStatus(replica.Replica)
	next.Replica.Weights = state.CopyReplicaWeights(replica.Replica.Weights)
	if change(next.Replica.Weights); proto.Equal(next.Replica.Weights, replica.Replica.Weights) {
		return nil
	}
	return a.txn.PutJob(next)
}

// assignStartWeights chooses the version with which a new attempt starts, if job is a replica with weights.
// job must be a mutable copy.
func (a *applier) assignStartWeights(job *pb.Job) *pb.Fault {
	if job.Replica == nil || job.Spec.Service.GetWeights() == nil {
		return nil
	}
	status := a.txn.Job(job.Parent).Serving.Weights
	v := status.GetCurrent()
	if status.GetNextRevision() > 0 && job.Replica.Revision >= status.NextRevision {
		v = status.Next
	}
	if v == nil {
		return conflictError("retry scheduling", "service %s has no weights yet", job.Parent)
	}
	job.Replica = state.CopyReplicaStatus(job.Replica)
	job.Replica.Weights = &pb.ReplicaWeights{Target: v, Loaded: v}
	return nil
}

// applyWeightsReport records what the agent of a replica's first task has staged, loaded or failed to load.
func (a *applier) applyWeightsReport(task *pb.Task, report *pb.WeightsReport) *pb.Fault {
	replica := a.txn.Job(task.JobId)
	if replica.Replica.GetWeights() == nil || task.Rank != 0 || task.Epoch != replica.Epoch {
		return nil
	}
	if f := a.adoptLoadedWeights(replica, report.LoadedVersion); f != nil {
		return f
	}
	replica = a.txn.Job(replica.Id)
	f := a.changeReplicaWeights(replica, func(w *pb.ReplicaWeights) {
		if w.Staged = report.Staged; state.IsLoadingWeights(replica) && report.Loaded == w.Target.Serial {
			w.Loaded, w.DrainIndex, w.DrainMs = w.Target, 0, 0
		}
	})
	service, status := copyForWeights(a.txn.Job(replica.Parent))
	switch {
	case f != nil || status.Next == nil || status.NextRevision > 0:
	case report.Loaded == status.Next.Serial:
		f = a.acceptNextWeights(service)
	case report.Failed == status.Next.Serial:
		f = a.rejectNextWeights(service, a.txn.Textf("replica %s: %s", replica.Id, report.Reason))
	}
	if f != nil {
		return f
	}
	if f := a.putWeights(service); f != nil {
		return f
	}
	return a.refreshReplicaReadiness(replica.Id)
}

// cancelWeightsTrial forgets the trial of a replica that is being stopped or preempted, because its exit
// says nothing about the version.
func (a *applier) cancelWeightsTrial(replica *pb.Job) *pb.Fault {
	if !state.IsLoadingWeights(replica) || !a.txn.Supports(stateversion.WeightsAsContent) {
		return nil
	}
	service, status := copyForWeights(a.txn.Job(replica.Parent))
	isOnTrial := status.Trials > 0 && replica.Replica.Weights.Target.Serial == status.Next.GetSerial()
	isStopped := replica.StopRequested || a.txn.Attempt(replica.Id, replica.Epoch).GetPreempted()
	if !isOnTrial || !isStopped {
		return nil
	}
	status.Trials--
	if f := a.txn.PutJob(service); f != nil {
		return f
	}
	return a.changeReplicaWeights(replica, func(w *pb.ReplicaWeights) { w.Target = w.Loaded })
}

// markWeightsProven records that a replica of a service has been ready.
func (a *applier) markWeightsProven(old *pb.Job) *pb.Fault {
	if w := old.Serving.GetWeights(); w == nil || w.Proven {
		return nil
	}
	service, status := copyForWeights(old)
	status.Proven = true
	return a.txn.PutJob(service)
}
