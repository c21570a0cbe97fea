package fsm

import (
	"slices"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
)

// This file sets and reads the kind and the owner of artifacts.

// hasKind reports whether the named artifact has a kind that the cluster's state version knows.
func (a *applier) hasKind(name string, kind pb.ArtifactKind) bool {
	switch {
	case state.PurposeOf(a.txn, name).Kind != kind:
		return false
	case kind == stored.WrittenFiles:
		return a.txn.Supports(stateversion.WrittenFiles)
	case kind == stored.Volume:
		return a.txn.Supports(stateversion.Volumes)
	case kind == stored.Rounds:
		return a.txn.Supports(stateversion.SiteRuns)
	}
	return true
}

// volumeOf returns the volume that owns the named artifact, or nil.
func (a *applier) volumeOf(name string) *pb.Volume {
	return a.txn.Volume(state.PurposeOf(a.txn, name).VolumeId)
}

func outputPurpose(out *pb.OutputSpec) *pb.ArtifactPurpose {
	if out.KeepMs > 0 && (out.Path == taskconventions.EnvironmentDir || out.Path == taskconventions.WheelsDir) {
		return &pb.ArtifactPurpose{Kind: stored.Environment}
	}
	return &pb.ArtifactPurpose{Kind: stored.Data}
}

func writtenFilesPurpose(v *pb.ArtifactVersion) *pb.ArtifactPurpose {
	return &pb.ArtifactPurpose{Kind: stored.WrittenFiles, JobId: v.JobId, Rank: v.Rank}
}

// wouldExpose reports whether an existing artifact has more readers than content with the given purpose may have.
// An artifact keeps its kind, and other users can predict the name of a task's snapshots. existing may be nil.
func wouldExpose(existing *pb.Artifact, purpose *pb.ArtifactPurpose) bool {
	return purpose.GetKind() == stored.TaskCode && existing.GetPurpose() != nil && existing.Purpose.Kind != stored.TaskCode
}

// fitsName reports whether a purpose that a node reports is possible for an artifact name. Some kinds have reserved
// names, which no other kind may take.
func fitsName(purpose *pb.ArtifactPurpose, name string) bool {
	reserved := stored.Purpose(nil, name, nil)
	hasReservedNames := func(p *pb.ArtifactPurpose) bool {
		return p.Kind == stored.Volume || p.Kind == stored.Rounds || p.Kind == stored.WrittenFiles
	}
	isSameKind := purpose.Kind == reserved.Kind || !hasReservedNames(purpose) && !hasReservedNames(reserved)
	return isSameKind && purpose.VolumeId == reserved.VolumeId && len(purpose.JobId) <= maxTextBytes
}

// migrateArtifacts records the purpose of each artifact, and makes the output of each array one record.
func (a *applier) migrateArtifacts() {
	for _, old := range slices.Collect(a.txn.Artifacts()) {
		artifact := state.CopyArtifact(old)
		artifact.Purpose = state.PurposeOf(a.txn, old.Name)
		a.migrateArrayOutputs(artifact)
		a.txn.PutArtifact(artifact)
	}
}
