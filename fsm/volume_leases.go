package fsm

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// This file gives a volume to one task at a time, and records what the task's node has stored. See
// agent/volume/DESIGN.md.

// resolveVolumes returns spec with the IDs of its volumes, including those of its evaluation. A job that
// has a volume's ID keeps that volume, even if the name means another volume later.
func (a *applier) resolveVolumes(spec *pb.JobSpec, who actor) (*pb.JobSpec, *pb.Fault) {
	if !slices.ContainsFunc(subjobs.Roles(spec), func(r *pb.RoleSpec) bool { return len(r.Volumes) > 0 }) {
		return spec, nil
	}
	spec = proto.CloneOf(spec)
	for _, role := range subjobs.Roles(spec) {
		for _, m := range role.Volumes {
			if who.job != nil && m.Id != "" { // a stored job creates a run or an evaluation
				continue
			}
			v := a.txn.FindVolume(m.Name, who.queue, who.user)
			if v == nil {
				return nil, admission.UnknownVolumeError(m.Name, who.queue)
			}
			m.Id = v.Definition.Id
		}
	}
	return spec, nil
}

// leaseVolumes makes the only task of a placement the writer of the job's volumes.
func (a *applier) leaseVolumes(job *pb.Job, g *pb.GangPlacement) *pb.Fault {
	for _, m := range state.VolumeMounts(job.Spec) {
		v := a.txn.Volume(m.Id)
		if v == nil {
			return admission.UnknownVolumeError(m.Name, state.JobQueue(job.Spec))
		}
		nodeID := g.Tasks[0].GetNodeId()
		isAvailable, onlyNode := state.VolumeAvailability(a.txn, v)
		if !isAvailable || onlyNode != "" && onlyNode != nodeID {
			return conflictError("retry scheduling", "volume %s is not available on node %s", m.Name, a.nodeName(nodeID))
		}
		next := state.CopyVolume(v)
		next.NodeId = nodeID
		next.NeedsRepair = false
		next.SaveError = ""
		next.Writer = &pb.VolumeWriter{TaskId: state.TaskID(job.Id, g.Epoch, 0), JobId: job.Id, SinceMs: a.txn.TimeMS()}
		if v.Writer != nil {
			next.Writer.Continued = true
		} else {
			next.Lease = compat.ClusterGeneration(a.txn.Cluster()).NextNumberAfter(v.Lease)
		}
		if m.Project != "" && v.Definition.Personal {
			next.Workspace = job.Spec
		}
		a.txn.PutVolume(next)
	}
	return nil
}

// reportVolume applies a node's statement about its directory. If the command succeeds for stored files,
// the node may delete the directory. The leader has checked that the node once had the lease.
func (a *applier) reportVolume(c *pb.ReportVolume) *pb.Fault {
	report := c.GetReport()
	if a.txn.Node(c.NodeId) == nil || report.GetLease() == 0 || len(report.TaskId) > maxTextBytes || !isValidQuantity(report.UsedBytes) {
		return invalidFieldError("report", "invalid report about a volume from node %q", truncateText(c.NodeId))
	}
	isFromLostHistory := compat.ClusterGeneration(a.txn.Cluster()).IsEarlierEpoch(report.Lease)
	v := a.txn.Volume(report.Definition.GetId())
	if report.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_OFFERED && a.hasVolumeHistory() {
		return a.answerOffer(v, c)
	}
	if v == nil && (!isFromLostHistory || a.txn.IsVolumeRemoved(report.Definition.GetId())) {
		return nil // a user has removed the volume
	}
	if v == nil {
		var f *pb.Fault
		if v, f = a.adoptVolume(report.Definition); f != nil {
			return f
		}
	}
	v = state.CopyVolume(v)
	if a.isLaterThanRestoredLease(v, report.Lease) {
		if f := a.stopSupersededWriter(v); f != nil {
			return f
		}
		jobID, _, _ := strings.Cut(report.TaskId, ".")
		v.Lease = report.Lease
		v.NodeId = c.NodeId
		v.Writer = &pb.VolumeWriter{TaskId: report.TaskId, JobId: truncateText(jobID), SinceMs: a.txn.TimeMS(), Continued: true}
	}
	hasLease := v.Lease == report.Lease && v.NodeId == c.NodeId
	var f *pb.Fault
	switch {
	case !a.hasVolumeHistory() && hasLease && v.Writer != nil:
		return a.applyWriterReportV10(v, c)
	case !a.hasVolumeHistory():
		return a.keepAbandonedFilesV10(v, c)
	case a.isOutdatedReport(v, report):
		return nil
	case hasLease && v.Writer != nil:
		f = a.applyWriterReport(v, c)
	case hasLease && v.NeedsRepair:
		f = a.applyRepairReport(v, c)
	default:
		f = a.keepAbandonedFiles(v, c)
	}
	if f == nil {
		a.settleVolume(v)
	}
	return f
}

// isOutdatedReport reports whether the node has since reported newer files of the same lease.
func (a *applier) isOutdatedReport(v *pb.Volume, report *pb.VolumeReport) bool {
	current := state.VolumeVersion(a.txn, v, v.Version).GetVolume()
	return current.GetLease() == report.Lease && report.Sequence > 0 && report.Sequence < current.Sequence
}

// applyWriterReport records the files of the node that has the lease of v. The lease ends if its task has
// ended and the node has no unstored changes. v must be a mutable copy.
func (a *applier) applyWriterReport(v *pb.Volume, c *pb.ReportVolume) *pb.Fault {
	report := c.Report
	switch {
	case report.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_IN_USE:
		v.SavesAnswered = max(v.SavesAnswered, min(report.SaveRequest, v.SavesRequested))
		if c.Content != nil {
			return a.recordNewestFiles(v, c)
		}
		v.SaveError = cmp.Or(truncateText(report.Error), v.SaveError)
		v.UsedBytes = cmp.Or(report.UsedBytes, v.UsedBytes)
		return nil
	case report.TaskId != v.Writer.TaskId || a.txn.Allocation(report.TaskId) != nil:
		return conflictError("", "volume %s is still in use by task %s", v.Definition.Name, v.Writer.TaskId)
	case report.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_UNUSED:
		v.NeedsRepair = true // the task may have failed to start because the copies are damaged
	case c.Content == nil:
		v.Writer = proto.CloneOf(v.Writer)
		v.Writer.Error = truncateText(report.Error)
		v.UsedBytes = cmp.Or(report.UsedBytes, v.UsedBytes)
		return nil
	default:
		v.SavesAnswered = v.SavesRequested
		if f := a.recordNewestFiles(v, c); f != nil {
			return f
		}
	}
	v.Writer = nil
	v.SaveError = ""
	v.SavesAnswered = v.SavesRequested
	return nil
}

// applyRepairReport records the directory that the last node of v has stored again. v must be a mutable copy.
func (a *applier) applyRepairReport(v *pb.Volume, c *pb.ReportVolume) *pb.Fault {
	current := state.VolumeVersion(a.txn, v, v.Version)
	switch {
	case c.Report.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_UNUSED: // the node has no directory
	case c.Content == nil:
		v.SaveError = truncateText(c.Report.Error)
		return nil
	case len(current.NodeIds) == 0 && !bytes.Equal(current.ManifestSha256, c.Content.ManifestSha256):
		// No task has changed the directory, so the difference may be damage too.
		damaged := proto.CloneOf(c)
		damaged.Report.Unclean = true
		v.NeedsRepair = false
		return a.recordNewestFiles(v, damaged)
	}
	v.NeedsRepair = false
	return a.keepAbandonedFiles(v, c)
}

// keepAbandonedFiles records the files of a lease that has ended. Unless a version has the same files, they
// become a version that is set aside. v must be a mutable copy.
func (a *applier) keepAbandonedFiles(v *pb.Volume, c *pb.ReportVolume) *pb.Fault {
	if c.Content == nil {
		return nil
	}
	known := a.versionsWithContent(v, c.Content)
	for _, version := range known {
		a.addArtifactHolder(version, c.NodeId)
	}
	// The files have left the history, or a later lease of a lost history has started with them.
	isSuperseded := c.Report.Lease < v.Lease && !state.IsVolumeConfirmed(a.txn, v) ||
		!compat.ClusterGeneration(a.txn.Cluster()).IsEarlierEpoch(c.Report.Lease)
	if len(known) > 0 || c.Report.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_RECORDED && isSuperseded {
		return nil
	}
	_, f := a.addVolumeVersion(v, c, true)
	return f
}

func (a *applier) versionsWithContent(v *pb.Volume, content *pb.ArtifactVersion) []*pb.ArtifactVersion {
	return slices.DeleteFunc(a.volumeVersions(v), func(version *pb.ArtifactVersion) bool {
		return !bytes.Equal(version.ManifestSha256, content.GetManifestSha256())
	})
}

// answerOffer succeeds if a node can delete a directory without storing it first. v is nil if a user has
// removed the volume.
func (a *applier) answerOffer(v *pb.Volume, c *pb.ReportVolume) *pb.Fault {
	needed := conflictError("", "the files of the volume are still needed")
	switch {
	case c.Report.Generation != compat.ClusterGeneration(a.txn.Cluster()).Number:
		return needed
	case v == nil:
		return nil
	case !c.Report.Recorded:
		return needed
	}
	isOtherCopy := func(id string) bool {
		return id != c.NodeId && a.txn.Node(id).GetState() == pb.NodeState_NODE_STATE_READY
	}
	for _, version := range a.versionsWithContent(v, c.Content) {
		others := slices.DeleteFunc(slices.Clone(version.NodeIds), func(id string) bool { return !isOtherCopy(id) })
		// Nobody may have read the other copies for a day, so they count only if the node cannot make its own.
		hasOtherCopies := c.Report.Error != "" && len(others) >= state.DefaultReplicaCount
		if isInHistory := version.Volume.ExpiresMs > 0; !isInHistory && !hasOtherCopies {
			return needed
		}
	}
	return nil
}
