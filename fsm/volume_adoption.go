package fsm

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file rebuilds the volumes of a restored cluster from the directories and copies that nodes report.

// adoptVolume returns a new record for a volume that a restored state lacks. Of two volumes with the same
// name, the one that a user has replaced gets a part of its ID appended.
func (a *applier) adoptVolume(reported *pb.VolumeDefinition) (*pb.Volume, *pb.Fault) {
	d := proto.CloneOf(reported)
	if d == nil || !taskconventions.IsVolumeID(d.Id) {
		return nil, invalidFieldError("report", "the report names no volume")
	}
	createdMS := a.txn.TimeMS()
	if a.hasVolumeHistory() && d.CreatedMs > 0 {
		createdMS = d.CreatedMs
	}
	other := a.txn.VolumeWithName(d)
	switch {
	case other == nil:
	case a.hasVolumeHistory() && !state.IsVolumeConfirmed(a.txn, other) && other.CreatedMs <= createdMS:
		if f := a.renameReplacedVolume(other); f != nil {
			return nil, f
		}
	default:
		d.Name = nameWithID(d)
	}
	if f := a.checkNewVolume(d); f != nil {
		return nil, f
	}
	return &pb.Volume{Definition: d, CreatedMs: createdMS}, nil
}

func nameWithID(d *pb.VolumeDefinition) string {
	const digits = 8
	return d.Name[:min(len(d.Name), taskconventions.MaxVolumeNameLength-digits-1)] + "-" + d.Id[:digits]
}

// renameReplacedVolume frees the name of v. The jobs that mount v keep it, because they have its ID.
func (a *applier) renameReplacedVolume(v *pb.Volume) *pb.Fault {
	next := state.CopyVolume(v)
	next.Definition = proto.CloneOf(v.Definition)
	next.Definition.Name = nameWithID(v.Definition)
	if a.txn.VolumeWithName(next.Definition) != nil {
		return conflictError("", "queue %s already has the volume %s", next.Definition.Queue, next.Definition.Name)
	}
	a.txn.DeleteVolume(v)
	a.txn.PutVolume(next)
	return nil
}

// isLaterThanRestoredLease reports whether a node that has a directory with the given lease has newer files
// than the restored record v shows.
func (a *applier) isLaterThanRestoredLease(v *pb.Volume, lease uint64) bool {
	current := state.VolumeVersion(a.txn, v, v.Version).GetVolume()
	continuesVersion := lease == v.Lease && v.Writer == nil && current.GetLease() == lease && current.InUse
	return !state.IsVolumeConfirmed(a.txn, v) && (lease > v.Lease || continuesVersion)
}

// adoptVolumeOfCopy records the volume of a reported copy, if the state lacks the volume.
func (a *applier) adoptVolumeOfCopy(c *pb.HoldArtifact) *pb.Fault {
	d := c.Provenance.GetVolume().GetDefinition()
	if !a.hasVolumeHistory() || d == nil || taskconventions.VolumeArtifact(d.Id) != c.Artifact || a.txn.Volume(d.Id) != nil {
		return nil
	}
	v, f := a.adoptVolume(d)
	if f == nil {
		a.txn.PutVolume(v)
	}
	return f
}

// adoptVolumeVersion gives a version that a node has kept through a restore its place. The version becomes
// current if it is the newest one and no user has given it up.
func (a *applier) adoptVolumeVersion(version *pb.ArtifactVersion, from *pb.VolumeProvenance) *pb.Fault {
	if !a.hasVolumeHistory() {
		return a.adoptVolumeVersionV10(version)
	}
	v := state.CopyVolume(a.volumeOf(version.Artifact))
	s := state.CopyVolumeState(cmp.Or(from.GetState(), stateOfV10Version(version)))
	s.ReplacedMs = a.txn.TimeMS()
	current := state.VolumeVersion(a.txn, v, v.Version).GetVolume()
	isNewest := state.CompareVolumeStates(s, current) > 0
	// Only a recovery takes a lease from its node. An adopted version shows a lease without its node.
	hasSameLease := s.Lease == v.Lease && (v.NodeId != "" || current.GetLease() == s.Lease)
	// A writer whose lease was reported has newer files, so only a recovery can select the version.
	canBeCurrent := s.Lease > v.Lease || hasSameLease || v.Writer.GetContinued()
	s.SetAside = s.SetAside || state.IsVolumeConfirmed(a.txn, v) || isNewest && !canBeCurrent
	a.setVolumeState(version, s)
	if isNewest && !s.SetAside {
		if s.Lease > v.Lease || hasSameLease && !s.InUse { // the version shows that the state's lease has ended
			if f := a.stopSupersededWriter(v); f != nil {
				return f
			}
			v.Writer = nil
		}
		if s.Lease > v.Lease {
			v.Lease = s.Lease
			v.NodeId = ""
		}
		a.makeVersionCurrent(v, version.Version)
		v.StoredMs = version.CreatedMs
		v.UsedBytes = s.UsedBytes
		if limit := from.GetDefinition().GetLimitBytes(); limit > v.Definition.LimitBytes {
			v.Definition = proto.CloneOf(v.Definition)
			v.Definition.LimitBytes = limit
		}
	}
	a.settleVolume(v)
	return nil
}

// stopSupersededWriter stops a task that has the lease of v only according to a restored state.
func (a *applier) stopSupersededWriter(v *pb.Volume) *pb.Fault {
	task := a.txn.Task(v.Writer.GetTaskId())
	if !state.IsTaskLive(task.GetState()) {
		return nil
	}
	why := newEndCause(pb.EndKind_END_KIND_INFRASTRUCTURE_FAILED,
		"another task used volume "+v.Definition.Name+" before the cluster was restored")
	return a.beginEndingAttempt(a.txn.Attempt(task.JobId, task.Epoch), why)
}
