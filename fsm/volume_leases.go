package fsm

import (
	"bytes"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/proto/taskconventions"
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
	if v == nil && !isFromLostHistory {
		return nil // a user has removed the volume
	}
	if v == nil {
		var f *pb.Fault
		if v, f = a.adoptVolume(report.Definition); f != nil {
			return f
		}
	}
	v = state.CopyVolume(v)
	if report.Lease > v.Lease && !state.IsVolumeConfirmed(a.txn, v) {
		if f := a.stopSupersededWriter(v); f != nil {
			return f
		}
		jobID, _, _ := strings.Cut(report.TaskId, ".")
		v.Lease = report.Lease
		v.NodeId = c.NodeId
		v.Writer = &pb.VolumeWriter{TaskId: report.TaskId, JobId: truncateText(jobID), SinceMs: a.txn.TimeMS(), Continued: true}
	}
	if v.Writer == nil || v.Lease != report.Lease || v.NodeId != c.NodeId {
		return a.keepAbandonedFiles(v, c)
	}
	return a.applyWriterReport(v, c)
}

// applyWriterReport ends the lease of v if the node has no unstored changes. v must be a mutable copy.
func (a *applier) applyWriterReport(v *pb.Volume, c *pb.ReportVolume) *pb.Fault {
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
		a.makeVersionCurrent(v, number)
		v.Writer = nil
		v.UsedBytes = report.UsedBytes
	}
	a.txn.PutVolume(v)
	return nil
}

// keepAbandonedFiles records the files of a lease that has ended as a separate version. A recovery has
// ended the lease while the node was unreachable.
func (a *applier) keepAbandonedFiles(v *pb.Volume, c *pb.ReportVolume) *pb.Fault {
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

// adoptVolume records a volume that a restored state lacks. If another volume has taken the name, the
// name gets a part of the ID.
func (a *applier) adoptVolume(reported *pb.VolumeDefinition) (*pb.Volume, *pb.Fault) {
	d := proto.CloneOf(reported)
	if d == nil || !taskconventions.IsVolumeID(d.Id) {
		return nil, invalidFieldError("report", "the report names no volume")
	}
	if a.txn.HasVolumeName(d) {
		const digits = 8
		d.Name = d.Name[:min(len(d.Name), taskconventions.MaxVolumeNameLength-digits-1)] + "-" + d.Id[:digits]
	}
	if f := a.checkNewVolume(d); f != nil {
		return nil, f
	}
	return &pb.Volume{Definition: d, CreatedMs: a.txn.TimeMS()}, nil
}

// adoptVolumeVersion makes a version that a node has kept through a restore the current version, if the
// version is newer than the current one and no user has given it up.
func (a *applier) adoptVolumeVersion(version *pb.ArtifactVersion) *pb.Fault {
	v := state.CopyVolume(a.txn.Volume(taskconventions.VolumeOfArtifact(version.Artifact)))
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
	a.makeVersionCurrent(v, number)
	v.StoredMs = version.CreatedMs
	a.txn.PutVolume(v)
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
