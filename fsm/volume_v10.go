package fsm

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
)

// This file has the rules of state version 10 for the versions of a volume, and the migration from them. The
// logs of release 0.10.0 need these rules to reach the same state. A version had the number of its lease.

// makeVersionCurrentV10 selects the stored version that the next task gets. Of the two earlier versions, the one with
// more copies stays until the new version is replicated. v must be a mutable copy.
func (a *applier) makeVersionCurrentV10(v *pb.Volume, number uint64) {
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
	if !a.hasKind(artifact, stored.Volume) {
		return
	}
	v := a.volumeOf(artifact)
	if v.GetPreviousVersion() == 0 || !a.isVolumeVersionReplicated(v, v.Version) {
		return
	}
	a.deleteVolumeVersion(v, v.PreviousVersion)
	next := state.CopyVolume(v)
	next.PreviousVersion = 0
	a.txn.PutVolume(next)
}

// applyWriterReportV10 ends the lease of v if the node has no unstored changes. v must be a mutable copy.
func (a *applier) applyWriterReportV10(v *pb.Volume, c *pb.ReportVolume) *pb.Fault {
	report := c.Report
	switch {
	case report.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_IN_USE:
	case report.TaskId != v.Writer.TaskId || a.txn.Allocation(report.TaskId) != nil:
		return conflictError("", "volume %s is still in use by task %s", v.Definition.Name, v.Writer.TaskId)
	case report.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_UNUSED:
		v.Writer = nil
	case c.Content == nil:
		v.Writer = proto.CloneOf(v.Writer)
		v.Writer.Error = truncateText(report.Error)
		v.UsedBytes = max(v.UsedBytes, report.UsedBytes)
	default:
		number := v.Lease
		if bytes.Equal(state.VolumeVersion(a.txn, v, v.Version).GetManifestSha256(), c.Content.ManifestSha256) {
			number = v.Version
		}
		if f := a.putVolumeVersion(v.Definition, number, c.Content, c.NodeId); f != nil {
			return f
		}
		a.makeVersionCurrentV10(v, number)
		v.Writer = nil
		v.UsedBytes = report.UsedBytes
	}
	a.txn.PutVolume(v)
	return nil
}

// keepAbandonedFilesV10 records the files of a lease that has ended as a separate version. A recovery has
// ended the lease while the node was unreachable.
func (a *applier) keepAbandonedFilesV10(v *pb.Volume, c *pb.ReportVolume) *pb.Fault {
	if c.Content == nil {
		return nil
	}
	for _, known := range a.txn.ArtifactVersions(taskconventions.VolumeArtifact(v.Definition.Id)) {
		if bytes.Equal(known.ManifestSha256, c.Content.ManifestSha256) {
			a.addArtifactHolder(known, c.NodeId)
			return nil
		}
	}
	// A later lease of the same history has started with these files.
	isSuperseded := c.Report.Lease < v.Lease && !state.IsVolumeConfirmed(a.txn, v)
	if c.Report.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_RECORDED && isSuperseded {
		return nil
	}
	return a.putVolumeVersion(v.Definition, c.Report.Lease, c.Content, c.NodeId)
}

// adoptVolumeVersionV10 makes a version that a node has kept through a restore the current version, if the
// version is newer than the current one and no user has given it up.
func (a *applier) adoptVolumeVersionV10(version *pb.ArtifactVersion) *pb.Fault {
	v := state.CopyVolume(a.volumeOf(version.Artifact))
	number := version.Version
	if number <= v.Version || state.IsVolumeConfirmed(a.txn, v) {
		return nil
	}
	wasGivenUp := v.NodeId == "" // only a recovery takes a lease from its node
	switch {
	case number > v.Lease, number == v.Lease && !wasGivenUp: // the version shows that the state's lease has ended
		if f := a.stopSupersededWriter(v); f != nil {
			return f
		}
		if number > v.Lease {
			v.Lease = number
			v.NodeId = ""
		}
		v.Writer = nil
	case v.Writer.GetContinued(): // the writer has newer files, so only a recovery can select the version
	default:
		return nil
	}
	a.makeVersionCurrentV10(v, number)
	v.StoredMs = version.CreatedMs
	a.txn.PutVolume(v)
	return nil
}

// migrateVolumes gives each version of a volume its VolumeState. It deletes nothing.
func (a *applier) migrateVolumes() {
	for _, v := range slices.Collect(a.txn.Volumes()) {
		for _, version := range a.volumeVersions(v) {
			s := stateOfV10Version(version)
			s.SetAside = version.Version != v.Version && version.Version != v.PreviousVersion
			s.HadCopies = len(version.NodeIds) >= state.DefaultReplicaCount
			if version.Version != v.Version {
				s.ReplacedMs = v.StoredMs
			}
			a.setVolumeState(version, s)
		}
	}
}

func stateOfV10Version(version *pb.ArtifactVersion) *pb.VolumeState {
	return &pb.VolumeState{Lease: version.Version, UsedBytes: version.SizeBytes, AddedBytes: version.SizeBytes}
}
