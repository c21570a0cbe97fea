package fsm

import (
	"slices"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file records the copies of volumes and temporary inputs in the store of a queue. The leader deletes a
// copy when its version has lost its store status.

// recordManagedCopy records that an upload starts, has failed or is complete. A complete copy from another
// generation can belong to a version that a restored state lacks.
func (a *applier) recordManagedCopy(c *pb.RecordUpload) *pb.Fault {
	stored := c.Version
	status := &pb.ArtifactStoreStatus{Location: stored.Location, Queue: stored.Queue, Error: truncateText(c.Error)}
	if !c.Started && c.Error == "" {
		status.StoredMs = a.txn.TimeMS()
	}
	version := a.txn.ArtifactVersion(stored.Artifact, uint64(stored.Number))
	isKnown := state.IsCopyOf(stored, version) && (version.KeepMs > 0 || version.Volume != nil)
	isForeign := stored.Managed.Generation != compat.ClusterGeneration(a.txn.Cluster()).String()
	canAdopt := isForeign && status.StoredMs > 0 && stored.Managed.Volume != nil
	switch {
	case !isKnown && !canAdopt:
		return nil // the version was removed
	case state.RulesForQueue(a.txn, stored.Queue).Store != stored.Location:
		return conflictError("set the store in the queue file", "queue %s does not have the store %s",
			truncateText(stored.Queue), truncateText(stored.Location))
	case !isKnown:
		return a.adoptManagedCopy(stored, status)
	}
	v := a.volumeOf(version.Artifact)
	if v != nil && c.Started {
		a.abandonUploads(v)
	}
	a.setStoreStatus(version, status)
	if v != nil {
		a.settleVolume(state.CopyVolume(v))
	}
	return nil
}

func (a *applier) setStoreStatus(version *pb.ArtifactVersion, status *pb.ArtifactStoreStatus) {
	next := state.CopyArtifactVersion(version)
	next.Store = status
	a.txn.PutArtifactVersion(next)
}

// abandonUploads ends the unfinished uploads of v, which has only one upload at a time.
func (a *applier) abandonUploads(v *pb.Volume) {
	for _, version := range a.volumeVersions(v) {
		if version.Store != nil && version.Store.StoredMs == 0 {
			a.setStoreStatus(version, nil)
		}
	}
}

// releaseManagedCopies removes the store status of the versions that the store of v no longer needs. The store
// keeps its newest clean version, one newer unclean version, and the last copy of a version that is set aside.
// The history keeps each version with a store status, so frequent versions cannot starve a slow upload.
func (a *applier) releaseManagedCopies(v *pb.Volume) {
	versions := a.volumeVersions(v)
	if !slices.ContainsFunc(versions, state.IsManaged) {
		return
	}
	hasNoStore := state.RulesForQueue(a.txn, v.Definition.Queue).Store == ""
	hasNewer, hasNewerClean := false, false
	for _, version := range a.volumeLine(v) {
		isComplete := state.HasManagedCopy(version)
		switch {
		case version.Store == nil:
		case hasNewerClean, hasNewer && version.Volume.Unclean, hasNoStore && len(version.NodeIds) > 0:
			a.setStoreStatus(version, nil)
		case isComplete:
			hasNewer = true
			hasNewerClean = !version.Volume.Unclean
		}
	}
	for _, version := range versions {
		if hasNewerClean && version.Store != nil && version.Volume.SetAside && len(version.NodeIds) > 0 {
			a.setStoreStatus(version, nil)
		}
	}
}

// adoptManagedCopy records a version of a volume that a restored state lacks, and if necessary the volume.
func (a *applier) adoptManagedCopy(stored *pb.StoredVersion, status *pb.ArtifactStoreStatus) *pb.Fault {
	from := stored.Managed.Volume
	d := from.Definition
	if taskconventions.VolumeArtifact(d.GetId()) != stored.Artifact || d.GetQueue() != stored.Queue || stored.Number <= 0 {
		return invalidFieldError("version", "the stored version does not match its volume")
	}
	part := stored.Parts[0]
	version := &pb.ArtifactVersion{
		Artifact:       stored.Artifact,
		Version:        uint64(stored.Number),
		ManifestSha256: part.ManifestSha256,
		ContentName:    part.Name,
		SizeBytes:      part.SizeBytes,
		Files:          part.Files,
		CreatedMs:      min(max(stored.TimeMs, 0), a.txn.TimeMS()),
		Source:         "volume " + truncateText(d.Name),
		User:           d.Owner,
		Store:          status,
		Adopted:        true,
	}
	if known := a.txn.Volume(d.Id).GetDefinition(); known != nil && (known.Queue != d.Queue || known.Owner != d.Owner) {
		return conflictError("", "the stored version of volume %s has a different owner or queue", known.Name)
	}
	hold := &pb.HoldArtifact{
		Artifact:   version.Artifact,
		Version:    version.Version,
		Provenance: &pb.ArtifactProvenance{Owner: d.Owner, Queue: d.Queue, User: d.Owner, Volume: from},
	}
	return a.adoptVersion(hold, version)
}
