package fsm

import (
	"bytes"
	"slices"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// This file manages temporary artifact versions, such as code snapshots and built environments. A
// temporary version is deleted when no job has used it for its retention period.

// setRetention makes a version that is about to be published temporary if keepMS is positive.
func (a *applier) setRetention(v *pb.ArtifactVersion, keepMS int64) {
	v.KeepMs, v.UsedMs = 0, 0
	if keepMS > 0 && a.txn.Supports(stateversion.UploadedCode) {
		v.KeepMs, v.UsedMs = min(keepMS, maxTimeMS), a.txn.TimeMS()
	}
}

// checkTemporaryScope returns an error if a temporary version would be readable outside its queue.
// The names of such artifacts are predictable, so another user could have created the artifact.
func checkTemporaryScope(artifact *pb.Artifact, v *pb.ArtifactVersion, queue string) *pb.Fault {
	if v.KeepMs == 0 || artifact.Queue == queue {
		return nil
	}
	return conflictError("remove the artifact with: llmos data rm --all "+artifact.Name,
		"artifact %s already exists, and is not restricted to queue %s", artifact.Name, truncateText(queue))
}

// checkTemporaryOutput rejects a job at its submission if checkTemporaryScope would reject its output.
func (a *applier) checkTemporaryOutput(artifact *pb.Artifact, out *pb.OutputSpec, queue string) *pb.Fault {
	if !a.txn.Supports(stateversion.TemporaryOutputCheck) {
		return nil
	}
	return checkTemporaryScope(artifact, &pb.ArtifactVersion{KeepMs: out.KeepMs}, queue)
}

// findTemporaryCopy returns a temporary version that the same user pushed with the same content and
// source as next, or nil. Clients find an imported input by its source.
func (a *applier) findTemporaryCopy(next *pb.ArtifactVersion) *pb.ArtifactVersion {
	for _, v := range a.txn.ArtifactVersions(next.Artifact) {
		if v.KeepMs > 0 && v.User == next.User && v.Source == next.Source && bytes.Equal(v.ManifestSha256, next.ManifestSha256) {
			return v
		}
	}
	return nil
}

// recordUse restarts the retention period of a version if the version is temporary. v may be nil.
func (a *applier) recordUse(v *pb.ArtifactVersion) {
	if v.GetKeepMs() > 0 && a.txn.TimeMS()-v.UsedMs >= state.UseResolutionMS {
		next := state.CopyArtifactVersion(v)
		next.UsedMs = a.txn.TimeMS()
		a.txn.PutArtifactVersion(next)
	}
}

// recordInputUse restarts the retention period of a finished job's inputs, so that the job can be
// submitted again.
func (a *applier) recordInputUse(job *pb.Job) {
	for ref := range state.ImageContents(job) {
		a.recordUse(a.txn.ArtifactVersion(ref.Name, ref.Version))
	}
	for _, role := range a.rolesWithInputs(job.Spec) {
		for _, in := range role.Inputs {
			v := a.txn.ArtifactVersion(in.Artifact.GetName(), in.Artifact.GetVersion())
			a.recordUse(v)
			if state.IsArrayInput(in) {
				a.recordArrayOutputUse(job, v)
			}
		}
	}
}

// deleteExpiredVersions deletes the records of the listed versions, if they have expired and are not needed.
func (a *applier) deleteExpiredVersions(refs []*pb.ArtifactRef) {
	isCurrent := func(v *pb.ArtifactVersion) bool { return !state.IsVersionExpired(v, a.txn.TimeMS()) }
	for _, ref := range refs {
		v := a.txn.ArtifactVersion(ref.GetName(), ref.GetVersion())
		if state.HasLeftVolumeHistory(v, a.txn.TimeMS()) {
			a.updateVolumeAfterCopyChange(v, false)
			continue
		}
		if isCurrent(v) {
			continue
		}
		record := a.recordOf(v)
		if slices.ContainsFunc(record, isCurrent) || a.isRecordRetained(a.txn.Artifact(v.Artifact), record) {
			continue
		}
		a.recordExpiredWrittenFiles(v)
		for _, one := range record {
			a.txn.DeleteArtifactVersion(one)
		}
		a.updateArtifactAfterRemoval(v)
	}
}
