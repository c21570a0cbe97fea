package fsm

import (
	"bytes"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file keeps the stored versions of a volume in a hidden artifact. The nodes replicate, verify and
// hand over those versions like all others.

func (a *applier) isVolumeArtifact(name string) bool {
	return taskconventions.IsVolumeArtifact(name) && a.txn.Supports(stateversion.Volumes)
}

// putVolumeVersion records that a node stores content as the given version of a volume.
func (a *applier) putVolumeVersion(d *pb.VolumeDefinition, number uint64, content *pb.ArtifactVersion, nodeID string) *pb.Fault {
	name := taskconventions.VolumeArtifact(d.Id)
	if known := a.txn.ArtifactVersion(name, number); known != nil {
		if !bytes.Equal(known.ManifestSha256, content.ManifestSha256) {
			return conflictError("", "version %d of volume %s has other files", number, d.Name)
		}
		a.addArtifactHolder(known, nodeID)
		return nil
	}
	version := &pb.ArtifactVersion{
		Artifact:       name,
		Version:        number,
		ManifestSha256: content.ManifestSha256,
		ContentName:    content.ContentName,
		SizeBytes:      content.SizeBytes,
		Files:          content.Files,
		Source:         "volume " + d.Name,
		User:           d.Owner,
		CreatedMs:      a.txn.TimeMS(),
		NodeIds:        []string{nodeID},
	}
	if f := checkPublishedVersion(version, &pb.PublishArtifact{}); f != nil {
		return f
	}
	if version.ContentName != taskconventions.VolumeContentName {
		return invalidFieldError("manifest_sha256", "the content does not have the stored format of a volume")
	}
	artifact := &pb.Artifact{Name: name, Owner: d.Owner, Queue: d.Queue, CreatedMs: a.txn.TimeMS()}
	if existing := a.txn.Artifact(name); existing != nil {
		artifact = state.CopyArtifact(existing)
	}
	artifact.Made = max(artifact.Made, number)
	artifact.Newest = max(artifact.Newest, number)
	a.txn.PutArtifactVersion(version)
	a.txn.PutArtifact(artifact)
	return nil
}

// makeVersionCurrent selects the stored version that the next task gets. Of the two earlier versions, the one with
// more copies stays until the new version is replicated. v must be a mutable copy.
func (a *applier) makeVersionCurrent(v *pb.Volume, number uint64) {
	v.StoredMs = a.txn.TimeMS()
	if number == v.Version {
		return
	}
	kept, dropped := v.Version, v.PreviousVersion
	if !a.isVolumeVersionReplicated(v, kept) && a.isVolumeVersionReplicated(v, dropped) {
		kept, dropped = dropped, kept
	}
	a.deleteVolumeVersion(v, dropped)
	v.Version = number
	v.PreviousVersion = kept
}

func (a *applier) isVolumeVersionReplicated(v *pb.Volume, number uint64) bool {
	return len(state.VolumeVersion(a.txn, v, number).GetNodeIds()) >= state.DefaultReplicaCount
}

// dropPreviousVolumeVersion deletes the previous version of a volume once the current one is replicated.
// It ignores other artifacts.
func (a *applier) dropPreviousVolumeVersion(artifact string) {
	if !a.isVolumeArtifact(artifact) {
		return
	}
	v := a.txn.Volume(taskconventions.VolumeOfArtifact(artifact))
	if v.GetPreviousVersion() == 0 || !a.isVolumeVersionReplicated(v, v.Version) {
		return
	}
	a.deleteVolumeVersion(v, v.PreviousVersion)
	next := state.CopyVolume(v)
	next.PreviousVersion = 0
	a.txn.PutVolume(next)
}

func (a *applier) deleteVolumeVersion(v *pb.Volume, number uint64) {
	if version := state.VolumeVersion(a.txn, v, number); version != nil {
		a.txn.DeleteArtifactVersion(version)
		a.updateArtifactAfterRemoval(version)
	}
}
