package fsm

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// Limits on stored artifacts.
const (
	maxArtifacts = 100_000
	// maxArtifactVersions is the limit per artifact, not counting the results of array tasks. At
	// the limit, the oldest version that is not tagged, pinned or in use is deleted.
	maxArtifactVersions = 1000
	maxTags             = 100 // per artifact
	// maxVersionHolders is the number of nodes recorded per version. Further nodes may hold the
	// version, but are not tracked.
	maxVersionHolders   = 256
	maxVersionReplicas  = 64  // largest replica count that a user can request
	maxTagChanges       = 100 // per ChangeArtifact command
	maxContentNameBytes = 255
)

// publishArtifact records a new version of an artifact. Publishing a duplicate returns the existing
// version.
func (a *applier) publishArtifact(c *pb.PublishArtifact, r *pb.Result) *pb.Fault {
	input := c.GetVersion()
	if !a.txn.Supports(stateversion.Artifacts) {
		return conflictError("upgrade every server", "the cluster's state version does not support artifacts yet")
	}
	if a.txn.Node(c.NodeId) == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "push the artifact again", "there is no node %q", truncateText(c.NodeId))
	}
	if f := checkPublishedVersion(input, c); f != nil {
		return f
	}
	next := state.CopyArtifactVersion(input)
	next.User, next.NodeIds, next.Pin, next.Array, next.Store = c.User, []string{c.NodeId}, nil, "", nil
	next.ArrayPart = nil
	next.SitePart = nil
	next.Image = nil
	if !a.txn.Supports(stateversion.FilesSums) || len(next.FilesSha256) != manifestDigestBytes {
		next.FilesSha256 = nil
	}
	if input.JobId != "" && a.hasKind(input.Artifact, stored.WrittenFiles) {
		if a.isOutputPart(c.NodeId, next) {
			a.publishOutputPart(next)
			return nil
		}
		return a.publishWrittenFiles(c.NodeId, next)
	}
	by := artifactWriter{actor: actor{user: c.User, queue: queueOrDefault(c.AsQueue), limit: c.Limit}, scope: c.Queue, keepMS: input.KeepMs}
	by.purpose = stored.Purpose(c.Purpose, input.Artifact, input)
	var task *pb.Task
	if input.JobId != "" {
		var f *pb.Fault
		task, f = a.findReportingTask(a.txn.Job(input.JobId), c.NodeId, &pb.Checkpoint{JobId: input.JobId, Epoch: input.Epoch, Rank: input.Rank})
		if f != nil {
			return f
		}
		if by, next.Source, f = a.authorizeOutput(task, input.Artifact); f != nil {
			return f
		}
		next.User, next.Array = by.user, a.parentArrayID(input.JobId)
	}
	artifact, f := a.artifactForWrite(input.Artifact, by)
	if f != nil {
		return f
	}
	next.Origin = a.versionOrigin(by.actor, task)
	next.ArrayPart = a.newArrayPart(task, input.Artifact)
	if next.BuildInputs, f = a.checkBuildInputs(input, task); f != nil {
		return f
	}
	a.setRetention(next, by.keepMS)
	if f := checkTemporaryScope(artifact, next, by.scope); f != nil {
		return f
	}
	tag, f := a.tagAtPublish(artifact, next, c.Tag)
	if f != nil {
		return f
	}
	// Also restores older, lost versions with this content.
	for _, v := range a.txn.ArtifactVersions(artifact.Name) {
		if bytes.Equal(v.ManifestSha256, next.ManifestSha256) {
			a.addArtifactHolder(v, c.NodeId)
		}
	}
	if known := a.findDuplicateVersion(artifact, next); known != nil {
		r.Version = known.Version
		a.recordUse(known)
		return a.putArtifactWithTag(state.CopyArtifact(artifact), tag, known.Version)
	}
	if f := a.evictOldestVersionIfFull(artifact, next); f != nil {
		return f
	}
	artifact = state.CopyArtifact(a.reloadArtifact(artifact))
	artifact.Made = a.nextArtifactVersion(artifact)
	artifact.Newest, next.Version, next.CreatedMs = artifact.Made, artifact.Made, a.txn.TimeMS()
	a.joinRecord(next)
	next.Store = a.newArtifactStoreStatus(next, by.queue)
	a.txn.PutArtifactVersion(next)
	r.Version = next.Version
	a.txn.ReplaceEvent(&pb.Event{Kind: "artifact.published", JobId: next.JobId,
		Message: a.txn.Textf("version %d of artifact %s was published from %s", next.Version, next.Artifact, next.Source)})
	return a.putArtifactWithTag(artifact, tag, next.Version)
}

// artifactWriter is an actor that publishes a version. scope is the queue to which a newly created
// artifact is restricted, and purpose is that artifact's purpose. A positive keepMS makes the version temporary.
type artifactWriter struct {
	actor
	scope   string
	keepMS  int64
	purpose *pb.ArtifactPurpose
}

func queueOrDefault(name string) string {
	if name == "" {
		return state.DefaultQueue
	}
	return name
}

// artifactForWrite returns the named artifact, or an error if the actor may not modify the
// artifact. If no such artifact exists, artifactForWrite returns a new record that is not yet
// stored.
func (a *applier) artifactForWrite(name string, by artifactWriter) (*pb.Artifact, *pb.Fault) {
	if f := a.checkNotInternalArtifact(name); f != nil {
		return nil, f
	}
	if existing := a.txn.Artifact(name); existing != nil {
		if wouldExpose(existing, by.purpose) {
			hint := "remove the artifact with: llmos data rm --all " + name
			return nil, conflictError(hint, "artifact %s already exists, and is not private", name)
		}
		return existing, a.checkArtifactAccess(existing, by.actor)
	}
	if by.scope != "" && a.txn.Queue(by.scope) == nil {
		return nil, withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the queues, run: llmos queue ls", "there is no queue %q", truncateText(by.scope)), "queue")
	}
	if a.txn.ArtifactCount() >= maxArtifacts {
		return nil, limitError("remove unused data with llmos data rm", "the cluster has reached the limit of %d artifacts", maxArtifacts)
	}
	queue, f := a.claimArtifactName(name, by.scope, by.actor)
	return &pb.Artifact{Name: name, Owner: by.user, Queue: queue, CreatedMs: a.txn.TimeMS(), Purpose: by.purpose}, f
}

// checkNotInternalArtifact returns an error if only llmos may add versions to an artifact.
func (a *applier) checkNotInternalArtifact(name string) *pb.Fault {
	const hint = "store the files under another name"
	switch {
	case a.hasKind(name, stored.Volume):
		return conflictError(hint, "the artifact name %s is reserved for a volume", name)
	case a.hasKind(name, stored.Image):
		return conflictError(hint, "the artifact name %s is reserved for container images", name)
	case a.hasKind(name, stored.Rounds):
		return conflictError(hint, "the artifact name %s is reserved for the rounds of a job", name)
	}
	return a.checkNotWeightsName(name)
}

// checkArtifactAccess returns an error unless the actor may use an artifact in the actor's queue.
// The owner may use the artifact in another queue, but only while the owner can still read it.
func (a *applier) checkArtifactAccess(existing *pb.Artifact, by actor) *pb.Fault {
	if a.hasKind(existing.Name, stored.WrittenFiles) && !access.CanReadArtifact(a.rightsOf(by), existing) {
		return state.WrittenFilesNameError(existing.Name)
	}
	if a.hasKind(existing.Name, stored.Image) && !access.CanReadArtifact(a.rightsOf(by), existing) {
		const message = "artifact %s has container images, which only a cluster operator can read as files"
		return state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, "run the image with --image", message, existing.Name)
	}
	if state.CanUseArtifact(existing, by.user, by.queue) {
		if !a.txn.Supports(stateversion.Tenants) || state.IsQueueWithin(by.queue, existing.Queue) || access.AllowInSubtree(a.rightsOf(by), access.UseData, existing.Queue) {
			return nil
		}
		return a.dataDeniedError(by, existing.Queue)
	}
	return a.storableError(pb.ErrorKind_ERROR_KIND_DENIED, fmt.Sprintf("use queue %s or one of its child queues, or ask %s to share the artifact", existing.Queue, existing.Owner),
		"artifact %s belongs to queue %s and is not shared with queue %s", existing.Name, existing.Queue, truncateText(by.queue))
}

// findDuplicateVersion returns the existing version that next duplicates, or nil if next is new. A
// task output duplicates an earlier report from the same task. Any other upload duplicates the
// newest version if the content is identical, or if only the times differ and that version has a copy.
// A temporary upload can duplicate any version with its digest, because the client uses that digest.
func (a *applier) findDuplicateVersion(artifact *pb.Artifact, next *pb.ArtifactVersion) *pb.ArtifactVersion {
	if next.JobId == "" && next.KeepMs > 0 {
		return a.findTemporaryCopy(next)
	}
	if next.JobId == "" {
		newest := a.txn.ArtifactVersion(artifact.Name, artifact.Newest)
		if newest == nil || newest.KeepMs != 0 || !haveSameFiles(newest, next) {
			return nil
		}
		if len(newest.NodeIds) == 0 && !bytes.Equal(newest.ManifestSha256, next.ManifestSha256) {
			return nil // the upload cannot restore the version
		}
		return newest
	}
	return a.versionFromTask(artifact.Name, next.JobId, next.Epoch, next.Rank)
}

// haveSameFiles reports whether two versions are known to differ at most in their modification times.
func haveSameFiles(a, b *pb.ArtifactVersion) bool {
	return bytes.Equal(a.ManifestSha256, b.ManifestSha256) || len(a.FilesSha256) > 0 && bytes.Equal(a.FilesSha256, b.FilesSha256)
}

// versionFromTask returns the version of an artifact that the given task produced, or nil.
func (a *applier) versionFromTask(name, jobID string, epoch uint64, rank int32) *pb.ArtifactVersion {
	for _, v := range slices.Backward(a.txn.ArtifactVersions(name)) {
		if v.JobId == jobID && v.Epoch == epoch && v.Rank == rank {
			return v
		}
	}
	return nil
}

// retentionReason returns the reason that a version must not be deleted automatically, or "" if
// there is no such reason.
func (a *applier) retentionReason(artifact *pb.Artifact, v *pb.ArtifactVersion) string {
	if i := slices.IndexFunc(artifact.Tags, func(t *pb.ArtifactTag) bool { return t.Version == v.Version }); i >= 0 {
		return "the version has the tag " + artifact.Tags[i].Name
	}
	if state.IsFromBestRun(a.txn, v) {
		return "the version is from the best run of " + v.Array
	}
	return a.inUseReason(v)
}

// inUseReason returns the reason that a user cannot remove a version, or "" if the version can be
// removed.
func (a *applier) inUseReason(v *pb.ArtifactVersion) string {
	if v.Pin != nil {
		return "the version is pinned" + a.txn.ByUserSuffix(v.Pin.User)
	}
	if job := a.txn.FirstJobUsingVersion(v); job != "" {
		return "job " + job + " uses the version as an input"
	}
	return ""
}

// reloadArtifact returns the stored record of an artifact, or the argument if the artifact is not
// stored yet.
func (a *applier) reloadArtifact(artifact *pb.Artifact) *pb.Artifact {
	if now := a.txn.Artifact(artifact.Name); now != nil {
		return now
	}
	return artifact
}

// putArtifactWithTag points tag at version, unless tag is empty, and stores the artifact. artifact
// must be a mutable copy.
func (a *applier) putArtifactWithTag(artifact *pb.Artifact, tag string, version uint64) *pb.Fault {
	if tag != "" {
		if f := setTag(artifact, tag, version); f != nil {
			return f
		}
	}
	a.txn.PutArtifact(artifact)
	return nil
}

func setTag(artifact *pb.Artifact, tag string, version uint64) *pb.Fault {
	i, existingCount := slices.BinarySearchFunc(artifact.Tags, tag, func(t *pb.ArtifactTag, name string) int { return strings.Compare(t.Name, name) })
	tags := slices.Clone(artifact.Tags)
	if existingCount {
		tags[i] = &pb.ArtifactTag{Name: tag, Version: version}
	} else {
		tags = slices.Insert(tags, i, &pb.ArtifactTag{Name: tag, Version: version})
	}
	if len(tags) > maxTags {
		return limitError("remove tags with llmos data tag --drop", "artifact %s has reached the limit of %d tags", artifact.Name, maxTags)
	}
	artifact.Tags = tags
	return nil
}

// updateArtifactHolder records that a node has stored or lost a version. For a report about an unknown
// version, see adoptArtifactVersion.
func (a *applier) updateArtifactHolder(c *pb.HoldArtifact) *pb.Fault {
	existing := a.txn.ArtifactVersion(c.Artifact, c.Version)
	known := existing != nil && bytes.Equal(existing.ManifestSha256, c.ManifestSha256)
	if a.txn.Node(c.NodeId) == nil {
		return nil
	}
	if !known {
		if !c.Lost && a.txn.Supports(stateversion.DurableContent) {
			return a.adoptArtifactVersion(c)
		}
		return nil
	}
	if !c.Lost {
		a.addArtifactHolder(existing, c.NodeId)
		a.updateVolumeAfterCopyChange(existing, false)
		return nil
	}
	if slices.Contains(existing.NodeIds, c.NodeId) {
		a.removeArtifactHolder(existing, c.NodeId, truncateText(c.Reason))
		a.updateVolumeAfterCopyChange(existing, true)
	}
	return nil
}

// addArtifactHolder adds a node to the holders of a version, up to maxVersionHolders.
func (a *applier) addArtifactHolder(existing *pb.ArtifactVersion, nodeID string) {
	at, known := slices.BinarySearch(existing.NodeIds, nodeID)
	if known || len(existing.NodeIds) >= maxVersionHolders {
		return
	}
	next := state.CopyArtifactVersion(existing)
	next.NodeIds = slices.Insert(slices.Clone(existing.NodeIds), at, nodeID)
	a.txn.PutArtifactVersion(next)
}

// removeArtifactHolder removes a node from the holders of a version. A version without holders
// keeps its record, so that pushing the same files again restores the version.
func (a *applier) removeArtifactHolder(existing *pb.ArtifactVersion, nodeID, reason string) {
	next := state.CopyArtifactVersion(existing)
	next.NodeIds = slices.DeleteFunc(slices.Clone(existing.NodeIds), func(id string) bool { return id == nodeID })
	a.txn.PutArtifactVersion(next)
	if len(next.NodeIds) == 0 && next.Image == nil {
		a.txn.ReplaceEvent(&pb.Event{Kind: "artifact.lost", Message: a.txn.Textf("version %d of artifact %s is lost because its last copy, on node %s, is gone: %s",
			existing.Version, existing.Artifact, a.nodeName(nodeID), reason)})
	}
}
