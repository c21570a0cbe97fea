package fsm

import (
	"cmp"
	"fmt"
	"math"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
)

// This file adopts checkpoints and artifact versions that the nodes still hold and a restored state
// lacks, because the content was created after the backup. It also keeps a restored state from
// reusing the numbers of lost versions and child jobs.

// canAdoptCheckpoint reports whether a checkpoint comes from an attempt of an earlier generation
// that no recorded attempt of the job has replaced. Any holder may report such a checkpoint, because
// the state may not know which nodes ran the attempt.
func (a *applier) canAdoptCheckpoint(job *pb.Job, c *pb.Checkpoint) bool {
	return a.txn.Supports(stateversion.DurableContent) && compat.ClusterGeneration(a.txn.Cluster()).IsEarlierEpoch(c.Epoch) &&
		c.Epoch >= max(job.Epoch, 1) && !state.IsParentJob(job) && c.Rank < a.savingWorldSize(job, c)
}

// savingWorldSize returns the number of tasks of the attempt that saved a checkpoint. If a restore
// lost the attempt's record, the number comes from the attempt's other checkpoints or from the
// report. Agents of earlier releases do not report the number, so the last resort is the job's size.
func (a *applier) savingWorldSize(job *pb.Job, c *pb.Checkpoint) int32 {
	if attempt := a.txn.Attempt(job.Id, c.Epoch); attempt != nil {
		return attempt.WorldSize
	}
	if other := a.txn.FirstCheckpoint(job.Id, c.Epoch, func(*pb.Checkpoint) bool { return true }); other != nil {
		return other.WorldSize
	}
	var full int32
	for _, role := range job.Spec.GetRoles() {
		full += role.Count
	}
	return min(cmp.Or(max(c.WorldSize, 0), a.txn.Attempt(job.Id, job.Epoch).GetWorldSize(), full), maxTasks)
}

// adoptArtifactVersion handles a node's report of a version that the state lacks. If this generation
// has listed or numbered the version, the version was removed, and the report is ignored. Otherwise
// the version is recorded with its number, owner and queue. An error makes the node quarantine the
// content.
func (a *applier) adoptArtifactVersion(c *pb.HoldArtifact) *pb.Fault {
	generation, from := compat.ClusterGeneration(a.txn.Cluster()), c.Provenance
	if !generation.IsEarlierEpoch(c.Version) || from.GetGeneration() >= generation.Number {
		return nil
	}
	next := &pb.ArtifactVersion{Artifact: c.Artifact, Version: c.Version, ManifestSha256: c.ManifestSha256,
		ContentName: c.Content.GetContentName(), SizeBytes: c.Content.GetSizeBytes(), Files: c.Content.GetFiles(),
		CreatedMs: min(max(c.Content.GetCreatedMs(), 0), a.txn.TimeMS()),
		Source:    from.GetSource(), User: from.GetUser(), Copies: from.GetCopies(), NodeIds: []string{c.NodeId}, Adopted: true}
	return a.adoptVersion(c, next)
}

// adoptVersion records next, a version that a node or a store has kept through a restore. c has its provenance.
func (a *applier) adoptVersion(c *pb.HoldArtifact, next *pb.ArtifactVersion) *pb.Fault {
	from := c.Provenance
	if a.txn.IsVolumeRemoved(state.PurposeOf(a.txn, c.Artifact).VolumeId) {
		return nil
	}
	if f := a.adoptVolumeOfCopy(c); f != nil {
		return f
	}
	artifact := a.txn.Artifact(c.Artifact)
	if why := a.adoptionObstacle(c, artifact); why != "" {
		return conflictError("to list the quarantined data, run: llmos data quarantine", "version %d of artifact %s cannot be adopted: %s", c.Version, truncateText(c.Artifact), why)
	}
	if f := checkPublishedVersion(next, &pb.PublishArtifact{User: from.User, AsQueue: from.Queue}); f != nil {
		return f
	}
	if a.hasKind(c.Artifact, stored.WrittenFiles) { // no user would remove a hidden artifact
		a.setRetention(next, taskconventions.WrittenFilesRetention.Milliseconds())
	}
	if from.GetPurpose().GetKind() == stored.Image {
		a.setRetention(next, imageKeepMS)
	}
	if artifact == nil {
		artifact = &pb.Artifact{Name: c.Artifact, Owner: from.Owner, Queue: from.Queue, CreatedMs: next.CreatedMs}
		artifact.Purpose = stored.Purpose(from.Purpose, c.Artifact, next)
		artifact.Made = a.txn.LastDeletedVersion(c.Artifact)
	}
	artifact = state.CopyArtifact(artifact)
	artifact.Made, artifact.Newest = max(artifact.Made, next.Version), max(artifact.Newest, next.Version)
	a.txn.PutArtifactVersion(next)
	a.txn.PutArtifact(artifact)
	if a.hasKind(c.Artifact, stored.Volume) {
		return a.adoptVolumeVersion(next, from.GetVolume())
	}
	a.txn.ReplaceEvent(&pb.Event{Kind: "artifact.adopted",
		Message: fmt.Sprintf("version %d of artifact %s was missing from the restored state and was adopted from node %s", next.Version, next.Artifact, a.nodeName(c.NodeId))})
	return nil
}

// adoptionObstacle returns the reason that a version cannot be adopted, or "". Adoption never gives
// anyone access to content that they could not read before the restore.
func (a *applier) adoptionObstacle(c *pb.HoldArtifact, artifact *pb.Artifact) string {
	switch from := c.Provenance; {
	case from == nil || len(from.Owner) > state.MaxIDBytes:
		return "the node has no record of the owner"
	case a.hasKind(c.Artifact, stored.Volume) && a.volumeOf(c.Artifact) == nil:
		return "the cluster has no record of the volume"
	case a.hasKind(c.Artifact, stored.Rounds):
		return "the cluster has no record of the round"
	case c.Version == 0 || a.txn.ArtifactVersion(c.Artifact, c.Version) != nil:
		return "the version number is not available"
	case artifact == nil && a.txn.ArtifactCount() >= maxArtifacts, len(a.txn.ArtifactVersions(c.Artifact)) >= maxArtifactVersions+maxArrayVersions:
		return "the cluster has too many artifacts or versions"
	case artifact != nil && (artifact.Owner != from.Owner || from.Queue != "" && artifact.Queue != from.Queue):
		return "the artifact has a different owner or queue"
	case !a.txn.Supports(stateversion.Purposes):
	case from.Purpose != nil && !fitsName(from.Purpose, c.Artifact), wouldExpose(artifact, stored.Purpose(from.Purpose, c.Artifact, nil)):
		return "the artifact has a different kind"
	}
	return ""
}

// nextArtifactVersion returns the number for a new version of an artifact. A new artifact continues
// the numbers of a deleted artifact with the same name. After a restore, the number also skips the
// numbers that an earlier generation may have used.
func (a *applier) nextArtifactVersion(artifact *pb.Artifact) uint64 {
	if !a.txn.Supports(stateversion.DurableContent) {
		return artifact.Made + 1
	}
	last := artifact.Made
	if last == 0 {
		last = a.txn.LastDeletedVersion(artifact.Name)
	}
	return compat.ClusterGeneration(a.txn.Cluster()).NextNumberAfter(last)
}

// nextChildNumber returns the number for a new run of a cron job or a new replica of a service. If
// the parent is from an earlier generation, the number skips the numbers that were used there.
func (a *applier) nextChildNumber(parent *pb.Job) int32 {
	generation := compat.ClusterGeneration(a.txn.Cluster())
	if !a.txn.Supports(stateversion.DurableContent) || parent.SubmitIndex/compat.GenerationIndexGap+1 >= generation.Number {
		return parent.Copies
	}
	return int32(min(generation.NextNumberAfter(0), math.MaxInt32/2)) + parent.Copies
}
