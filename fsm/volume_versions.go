package fsm

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
)

// This file keeps the stored versions of a volume in a hidden artifact. The nodes replicate, verify and
// hand over those versions like all others.

func (a *applier) hasVolumeHistory() bool { return a.txn.Supports(stateversion.VolumeHistory) }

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
	artifact.Purpose = &pb.ArtifactPurpose{Kind: stored.Volume, VolumeId: d.Id}
	if existing := a.txn.Artifact(name); existing != nil {
		artifact = state.CopyArtifact(existing)
	}
	artifact.Made = max(artifact.Made, number)
	artifact.Newest = max(artifact.Newest, number)
	a.txn.PutArtifactVersion(version)
	a.txn.PutArtifact(artifact)
	return nil
}

func (a *applier) deleteVolumeVersion(v *pb.Volume, number uint64) {
	if version := state.VolumeVersion(a.txn, v, number); version != nil {
		a.txn.DeleteArtifactVersion(version)
		a.updateArtifactAfterRemoval(version)
	}
}

func (a *applier) volumeVersions(v *pb.Volume) []*pb.ArtifactVersion {
	return a.txn.ArtifactVersions(taskconventions.VolumeArtifact(v.Definition.Id))
}

func (a *applier) volumeLine(v *pb.Volume) []*pb.ArtifactVersion {
	return state.VolumeLine(v, slices.Values(a.volumeVersions(v)))
}

func (a *applier) setVolumeState(version *pb.ArtifactVersion, s *pb.VolumeState) {
	if proto.Equal(version.Volume, s) {
		return
	}
	next := state.CopyArtifactVersion(version)
	next.Volume = s
	a.txn.PutArtifactVersion(next)
}

// changeVolumeState calls change with a copy of the state of a version, unless v has no such version.
func (a *applier) changeVolumeState(v *pb.Volume, number uint64, change func(*pb.VolumeState)) {
	if version := state.VolumeVersion(a.txn, v, number); version != nil {
		s := state.CopyVolumeState(version.Volume)
		change(s)
		a.setVolumeState(version, s)
	}
}

// addVolumeVersion records the files of a report as a new version. v must be a mutable copy.
func (a *applier) addVolumeVersion(v *pb.Volume, c *pb.ReportVolume, setAside bool) (number uint64, f *pb.Fault) {
	if len(a.volumeVersions(v)) >= maxArtifactVersions {
		return 0, limitError("delete versions with llmos volume rm --version", "volume %s has too many versions", v.Definition.Name)
	}
	last := max(v.LastVersion, a.txn.Artifact(taskconventions.VolumeArtifact(v.Definition.Id)).GetMade())
	number = compat.ClusterGeneration(a.txn.Cluster()).NextNumberAfter(last)
	if f := a.putVolumeVersion(v.Definition, number, c.Content, c.NodeId); f != nil {
		return 0, f
	}
	v.LastVersion = number
	report := c.Report
	version := state.CopyArtifactVersion(state.VolumeVersion(a.txn, v, number))
	version.CreatedMs = a.timeOfFiles(report)
	version.Volume = &pb.VolumeState{
		Lease:          report.Lease,
		Sequence:       report.Sequence,
		InUse:          report.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_IN_USE,
		Unclean:        report.Unclean,
		SetAside:       setAside,
		Deferred:       !setAside, // until settleVolume has seen the version
		UsedBytes:      report.UsedBytes,
		AddedBytes:     min(max(report.AddedBytes, 0), report.UsedBytes),
		RewrittenBytes: max(report.RewrittenBytes, 0),
	}
	a.txn.PutArtifactVersion(version)
	return number, nil
}

// timeOfFiles returns when a directory had the reported files.
func (a *applier) timeOfFiles(report *pb.VolumeReport) int64 {
	return a.txn.TimeMS() - min(max(report.AgeMs, 0), a.txn.TimeMS())
}

// recordNewestFiles makes the files of a report the current version of v, which must be a mutable copy.
func (a *applier) recordNewestFiles(v *pb.Volume, c *pb.ReportVolume) *pb.Fault {
	report := c.Report
	current := state.VolumeVersion(a.txn, v, v.Version)
	if bytes.Equal(current.GetManifestSha256(), c.Content.ManifestSha256) && current != nil {
		a.addArtifactHolder(current, c.NodeId)
		a.changeVolumeState(v, v.Version, func(s *pb.VolumeState) {
			s.Lease = report.Lease
			s.Sequence = report.Sequence
			s.InUse = report.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_IN_USE
		})
	} else {
		number, f := a.addVolumeVersion(v, c, false)
		if f != nil {
			return f
		}
		if report.Unclean {
			a.keepLastCleanVersion(v)
		}
		a.changeVolumeState(v, v.Version, func(s *pb.VolumeState) { s.HasDeletedFiles = report.DeletesFiles })
		a.makeVersionCurrent(v, number)
	}
	a.changeVolumeState(v, v.Version, func(s *pb.VolumeState) { s.SaveRequest = v.SavesAnswered })
	v.StoredMs = a.timeOfFiles(report)
	v.UsedBytes = report.UsedBytes
	v.SaveError = ""
	return nil
}

// keepLastCleanVersion gives users time to notice the damage of a crash. The next task would otherwise make
// the damaged files a clean version, which replaces the intact one.
func (a *applier) keepLastCleanVersion(v *pb.Volume) {
	line := a.volumeLine(v)
	isClean := func(version *pb.ArtifactVersion) bool { return !version.Volume.Unclean && len(version.NodeIds) > 0 }
	if i := slices.IndexFunc(line, isClean); i >= 0 {
		a.changeVolumeState(v, line[i].Version, func(s *pb.VolumeState) { s.CrashedMs = a.txn.TimeMS() })
	}
}

// makeVersionCurrent selects the version that the next task gets. v must be a mutable copy.
func (a *applier) makeVersionCurrent(v *pb.Volume, number uint64) {
	a.changeVolumeState(v, v.Version, func(s *pb.VolumeState) { s.ReplacedMs = a.txn.TimeMS() })
	a.changeVolumeState(v, number, func(s *pb.VolumeState) {
		s.ReplacedMs = 0
		s.SetAside = false
	})
	v.Version = number
}

// settleVolume applies the rules of the history to the versions of v, and stores v, which must be a mutable
// copy. No other function deletes a version unless a user has named it.
func (a *applier) settleVolume(v *pb.Volume) {
	a.releaseManagedCopies(v)
	line := a.volumeLine(v)
	copies := min(state.DefaultReplicaCount, max(a.txn.NodeCount(), 1))
	for i, s := range state.PlanVolumeHistory(v, line, copies, a.txn.TimeMS()) {
		switch {
		case s == nil && state.CanPruneVolumeVersion(a.txn, v, line[i]):
			a.deleteVolumeVersion(v, line[i].Version)
		case s == nil:
			a.changeVolumeState(v, line[i].Version, func(s *pb.VolumeState) { s.Deferred = false })
		default:
			a.setVolumeState(line[i], s)
		}
	}
	line = a.volumeLine(v)
	v.PreviousVersion = 0
	if i := state.ProtectedPosition(line); i < len(line) && line[i].Version != v.Version {
		v.PreviousVersion = line[i].Version
	}
	v.NeedsRepair = v.NeedsRepair && a.canDirectoryRepair(v)
	if v.Writer == nil && !v.NeedsRepair {
		v.SaveError = ""
	}
	if !proto.Equal(v, a.txn.Volume(v.Definition.Id)) {
		a.txn.PutVolume(v)
	}
}

// canDirectoryRepair reports whether the current version lacks copies, and the directory of its last node
// would be another one.
func (a *applier) canDirectoryRepair(v *pb.Volume) bool {
	holders := state.VolumeVersion(a.txn, v, v.Version).GetNodeIds()
	lacksCopies := v.Version != 0 && len(holders) < state.DefaultReplicaCount
	return lacksCopies && v.Writer == nil && v.NodeId != "" && !slices.Contains(holders, v.NodeId)
}

// updateVolumeAfterCopyChange reacts to a new or lost copy of a version. It ignores other artifacts.
func (a *applier) updateVolumeAfterCopyChange(version *pb.ArtifactVersion, isLost bool) {
	v := a.volumeOf(version.Artifact)
	switch {
	case v == nil:
	case a.hasVolumeHistory():
		v = state.CopyVolume(v)
		v.NeedsRepair = v.NeedsRepair || isLost && version.Version == v.Version
		a.settleVolume(v)
	case !isLost:
		a.dropPreviousVolumeVersion(version.Artifact)
	}
}
