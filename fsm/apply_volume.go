package fsm

import (
	"crypto/sha256"
	"fmt"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file applies the requests with which users manage volumes. The API checks their permissions.

const (
	maxVolumes     = 50_000
	minVolumeLimit = 1 << 20

	minSaveIntervalMS = 1000
)

func (a *applier) changeVolume(c *pb.ChangeVolume, r *pb.Result) *pb.Fault {
	if create := c.GetCreate(); create != nil {
		return a.createVolume(create, c.User, r)
	}
	v := a.txn.Volume(c.VolumeId)
	if v == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the volumes, run: llmos volume ls", "the volume no longer exists")
	}
	r.VolumeId = c.VolumeId
	switch change := c.Change.(type) {
	case *pb.ChangeVolume_LimitBytes:
		return a.resizeVolume(v, change.LimitBytes)
	case *pb.ChangeVolume_Recover:
		return a.recoverVolume(v, change.Recover)
	case *pb.ChangeVolume_RemoveVersion:
		return a.removeOtherVolumeVersion(v, change.RemoveVersion)
	case *pb.ChangeVolume_Remove:
		return a.removeVolume(v)
	case *pb.ChangeVolume_Save:
		if a.hasVolumeHistory() {
			return a.requestVolumeSave(v, change.Save)
		}
	}
	return invalidFieldError("change", "the request contains no changes")
}

func (a *applier) createVolume(c *pb.NewVolume, user string, r *pb.Result) *pb.Fault {
	d := &pb.VolumeDefinition{
		Name:       c.Definition.GetName(),
		Queue:      c.Definition.GetQueue(),
		Owner:      user,
		Personal:   c.Definition.GetPersonal(),
		LimitBytes: c.Definition.GetLimitBytes(),
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %d %q %q %q %t",
		a.txn.Cluster().GetClusterId(), a.txn.Index(), a.txn.TimeMS(), d.Name, d.Queue, d.Owner, d.Personal))
	d.Id = fmt.Sprintf("%x", sum[:taskconventions.VolumeIDLength/2])
	if f := a.checkNewVolume(d); f != nil {
		return f
	}
	if a.hasVolumeHistory() {
		d.CreatedMs = a.txn.TimeMS()
	}
	v := &pb.Volume{Definition: d, CreatedMs: a.txn.TimeMS(), Generation: compat.ClusterGeneration(a.txn.Cluster()).Number}
	if c.Content != nil {
		if len(c.Content.NodeIds) != 1 || a.txn.Node(c.Content.NodeIds[0]) == nil {
			return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "try again", "the node with the uploaded files no longer exists")
		}
		v.Lease = compat.ClusterGeneration(a.txn.Cluster()).NextNumberAfter(0)
		if f := a.putVolumeVersion(d, v.Lease, c.Content, c.Content.NodeIds[0]); f != nil {
			return f
		}
		v.Version = v.Lease
		v.StoredMs = a.txn.TimeMS()
		v.UsedBytes = c.Content.SizeBytes
	}
	a.txn.PutVolume(v)
	if first := state.VolumeVersion(a.txn, v, v.Version); first != nil && a.hasVolumeHistory() {
		a.setVolumeState(first, &pb.VolumeState{Lease: v.Lease, UsedBytes: v.UsedBytes, AddedBytes: v.UsedBytes})
		a.settleVolume(state.CopyVolume(v))
	}
	r.VolumeId = d.Id
	return nil
}

func (a *applier) checkNewVolume(d *pb.VolumeDefinition) *pb.Fault {
	switch {
	case !taskconventions.IsValidVolumeName(d.Name):
		f := invalidFieldError("name", "invalid volume name %q", truncateText(d.Name))
		f.Hint = taskconventions.VolumeNameHint
		return f
	case len(d.Owner) > state.MaxIDBytes || !taskconventions.IsVolumeID(d.Id):
		return invalidFieldError("user", "the volume has an invalid owner or ID")
	case a.txn.Queue(d.Queue) == nil:
		f := state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the queues, run: llmos queue ls", "there is no queue %q",
			truncateText(d.Queue))
		return withField(f, "queue")
	case a.txn.VolumeWithName(d) != nil:
		return withField(conflictError("choose another name", "queue %s already has the volume %s", d.Queue, d.Name), "name")
	case a.txn.VolumeCount() >= maxVolumes:
		return limitError("remove unused volumes with llmos volume rm", "the cluster has reached the limit of %d volumes", maxVolumes)
	}
	return checkVolumeLimit(d.LimitBytes)
}

func checkVolumeLimit(bytes int64) *pb.Fault {
	if bytes >= minVolumeLimit && isValidQuantity(bytes) {
		return nil
	}
	f := invalidFieldError("limit_bytes", "invalid size limit of %d bytes: must be at least 1 MiB", bytes)
	f.Hint = "add a unit, as in 20Gi"
	return f
}

func (a *applier) resizeVolume(v *pb.Volume, limit int64) *pb.Fault {
	if f := checkVolumeLimit(limit); f != nil {
		return f
	}
	next := state.CopyVolume(v)
	next.Definition = proto.CloneOf(v.Definition)
	next.Definition.LimitBytes = limit
	a.txn.PutVolume(next)
	return nil
}

// recoverVolume applies a plan that the user has seen. The versions that the volume gives up stay stored.
func (a *applier) recoverVolume(v *pb.Volume, confirmed *pb.VolumeRecovery) *pb.Fault {
	plan, f := state.PlanVolumeRecovery(a.txn, v, confirmed.GetVersion())
	if f != nil {
		return f
	}
	if !proto.Equal(plan, confirmed) {
		return conflictError("run the command again", "volume %s has changed since the recovery was planned", v.Definition.Name)
	}
	next := state.CopyVolume(v)
	next.Generation = compat.ClusterGeneration(a.txn.Cluster()).Number
	if plan.DiscardsChanges {
		next.Writer = nil
		next.NodeId = ""
		next.StoredMs = plan.StoredMs
		next.UsedBytes = min(state.VolumeVersion(a.txn, v, plan.Version).GetSizeBytes(), v.Definition.LimitBytes)
	}
	if !a.hasVolumeHistory() {
		if plan.Version != v.Version {
			next.Version = plan.Version
			next.PreviousVersion = 0
		}
		a.txn.PutVolume(next)
		return nil
	}
	next.Restored = v.Restored || !state.IsVolumeConfirmed(a.txn, v)
	if plan.DiscardsChanges {
		a.continueWithVersion(next, plan.Version)
	}
	a.settleVolume(next)
	return nil
}

// continueWithVersion makes an existing version the newest one. The newer versions that no other version has
// replaced are set aside. v must be a mutable copy.
func (a *applier) continueWithVersion(v *pb.Volume, number uint64) {
	line := a.volumeLine(v)
	newest := line[:min(state.ProtectedPosition(line)+1, len(line))]
	for _, version := range newest {
		if version.Version == number {
			break
		}
		a.changeVolumeState(v, version.Version, func(s *pb.VolumeState) {
			s.SetAside = true
			s.Deferred = false
			s.ExpiresMs = 0
		})
	}
	a.makeVersionCurrent(v, number)
	// The new lease has no node. It ranks the version above the files of all earlier leases.
	v.Lease = compat.ClusterGeneration(a.txn.Cluster()).NextNumberAfter(v.Lease)
	v.SavesAnswered = v.SavesRequested
	a.changeVolumeState(v, number, func(s *pb.VolumeState) {
		s.Lease = v.Lease
		s.Sequence = 0
		s.InUse = false
		v.UsedBytes = s.UsedBytes
	})
}

// requestVolumeSave makes the node that has the lease of v take a version.
func (a *applier) requestVolumeSave(v *pb.Volume, save *pb.VolumeSave) *pb.Fault {
	next := state.CopyVolume(v)
	if interval := save.GetIntervalMs(); interval != 0 {
		if interval < minSaveIntervalMS || interval > maxTimeMS {
			return withHint(invalidFieldError("interval_ms", "invalid interval of %d ms: must be at least 1s", interval),
				"use a time such as 5m")
		}
		next.SaveIntervalMs = interval
	}
	next.SavesRequested++
	if v.Writer == nil {
		next.SavesAnswered = next.SavesRequested
	}
	a.txn.PutVolume(next)
	return nil
}

func (a *applier) removeOtherVolumeVersion(v *pb.Volume, number uint64) *pb.Fault {
	name := v.Definition.Name
	switch {
	case state.VolumeVersion(a.txn, v, number) == nil:
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the versions, run: llmos volume ls "+name,
			"volume %s has no version %d", name, number)
	case number == v.Version || number == v.PreviousVersion && !a.hasVolumeHistory():
		return conflictError("to remove the whole volume, omit the version", "volume %s still needs version %d", name, number)
	}
	if !a.hasVolumeHistory() {
		a.deleteVolumeVersion(v, number)
		return nil
	}
	next := state.CopyVolume(v)
	next.LastVersion = max(v.LastVersion, number)
	a.deleteVolumeVersion(v, number)
	a.settleVolume(next)
	return nil
}

func (a *applier) removeVolume(v *pb.Volume) *pb.Fault {
	d := v.Definition
	if job := a.txn.FirstJobWithVolume(d.Id); job != "" {
		return conflictError("stop the job first: llmos stop "+job, "volume %s cannot be removed, because job %s uses it", d.Name, job)
	}
	if v.Writer != nil && !a.hasVolumeHistory() {
		why := state.ExplainVolume(a.txn, v)
		return conflictError(why.Remedy, "the volume cannot be removed now: %s", why.Reason)
	}
	for _, version := range a.volumeVersions(v) {
		a.deleteVolumeVersion(v, version.Version)
	}
	a.txn.DeleteVolume(v)
	// Before the recovery, the user may have seen an outdated record, so the files of the volume can still return.
	if v.Restored && state.IsVolumeConfirmed(a.txn, v) {
		a.txn.MarkVolumeRemoved(d.Id)
	}
	return nil
}
