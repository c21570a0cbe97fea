package state

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
)

// This file decides whether a task can get a volume, and how a user can recover one. The state machine,
// the controller and the API share these rules.

// VolumeReader is implemented by State and Txn.
type VolumeReader interface {
	Cluster() *pb.ClusterMeta
	Node(id string) *pb.Node
	Allocation(taskID string) *pb.Allocation
	Job(id string) *pb.Job
	Task(id string) *pb.Task
	ArtifactVersion(name string, version uint64) *pb.ArtifactVersion
	VolumeVersions(v *pb.Volume) iter.Seq[*pb.ArtifactVersion]
	Supports(version uint32) bool
}

// IsVolumeConfirmed reports whether v is known to be current. A restored state can lack later leases.
func IsVolumeConfirmed(r VolumeReader, v *pb.Volume) bool {
	return v.Generation >= compat.ClusterGeneration(r.Cluster()).Number
}

// VolumeVersion returns a stored version of v, or nil.
func VolumeVersion(r VolumeReader, v *pb.Volume, number uint64) *pb.ArtifactVersion {
	return r.ArtifactVersion(taskconventions.VolumeArtifact(v.Definition.Id), number)
}

func isVersionReachable(r VolumeReader, v *pb.Volume, number uint64) bool {
	isReady := func(id string) bool { return isNodeReady(r.Node(id)) }
	version := VolumeVersion(r, v, number)
	return number == 0 || slices.ContainsFunc(version.GetNodeIds(), isReady) || HasManagedCopy(version)
}

// isRepairing reports whether only the directory of v has its newest files, and the node is storing them again.
func isRepairing(r VolumeReader, v *pb.Volume) bool {
	return v.NeedsRepair && v.SaveError == "" && isNodeReady(r.Node(v.NodeId)) && !isVersionReachable(r, v, v.Version)
}

// StatusOfVolume returns the status of v.
func StatusOfVolume(r VolumeReader, v *pb.Volume) pb.VolumeStatus {
	isNodeUp := isNodeReady(r.Node(v.NodeId))
	switch {
	case !IsVolumeConfirmed(r, v):
		return pb.VolumeStatus_VOLUME_STATUS_UNCONFIRMED
	case v.Writer != nil && !isNodeUp:
		return pb.VolumeStatus_VOLUME_STATUS_UNREACHABLE
	case isRepairing(r, v):
		return pb.VolumeStatus_VOLUME_STATUS_STORING
	case v.Writer == nil && !isVersionReachable(r, v, v.Version): // the last node may never have got the files
		return pb.VolumeStatus_VOLUME_STATUS_UNREACHABLE
	case v.Writer != nil && r.Allocation(v.Writer.TaskId) != nil:
		return pb.VolumeStatus_VOLUME_STATUS_IN_USE
	case v.Writer != nil && v.Writer.Error == "":
		return pb.VolumeStatus_VOLUME_STATUS_STORING
	case v.Writer != nil && r.Supports(stateversion.VolumeHistory):
		return pb.VolumeStatus_VOLUME_STATUS_UNSTORED
	case v.UsedBytes > v.Definition.LimitBytes:
		return pb.VolumeStatus_VOLUME_STATUS_FULL
	case v.Writer != nil:
		return pb.VolumeStatus_VOLUME_STATUS_UNSTORED
	}
	return pb.VolumeStatus_VOLUME_STATUS_IDLE
}

// VolumeAvailability reports whether a new task can get v. If only one node has the newest files, the
// task must run on onlyNode.
func VolumeAvailability(r VolumeReader, v *pb.Volume) (isAvailable bool, onlyNode string) {
	switch StatusOfVolume(r, v) {
	case pb.VolumeStatus_VOLUME_STATUS_UNSTORED:
		return true, v.NodeId
	case pb.VolumeStatus_VOLUME_STATUS_IDLE:
		return true, ""
	case pb.VolumeStatus_VOLUME_STATUS_FULL: // the task can delete files
		return r.Supports(stateversion.VolumeHistory), ""
	}
	return false, ""
}

// ExplainVolume describes the status of v, or returns nil if v is idle.
func ExplainVolume(r VolumeReader, v *pb.Volume) *pb.Explanation {
	d := v.Definition
	node := cmp.Or(r.Node(v.NodeId).GetName(), v.NodeId)
	explain := func(remedy, format string, args ...any) *pb.Explanation {
		return &pb.Explanation{Reason: "volume " + d.Name + " " + fmt.Sprintf(format, args...), Remedy: remedy}
	}
	command := func(verb string) string { return fmt.Sprintf("llmos volume %s %s", verb, d.Name) }
	fallBack := "to continue with the last stored version instead, run: " + command("recover")
	switch StatusOfVolume(r, v) {
	case pb.VolumeStatus_VOLUME_STATUS_UNCONFIRMED:
		return explain("wait until all nodes have reconnected, and then run: "+command("recover"),
			"may have newer files on a node, because the cluster was restored")
	case pb.VolumeStatus_VOLUME_STATUS_UNREACHABLE:
		if v.Writer == nil && v.SaveError != "" {
			return explain("fix the cause, and the node retries; "+fallBack,
				"has no intact stored copy, and node %s cannot store its directory again: %s", node, v.SaveError)
		}
		if v.Writer == nil && len(VolumeVersion(r, v, v.Version).GetNodeIds()) == 0 && r.Supports(stateversion.VolumeHistory) {
			return explain(fallBack, "has no copy of its newest files, because the copies were damaged or their nodes were removed")
		}
		if last := r.Node(v.NodeId); last == nil || isNodeReady(last) {
			return explain(fallBack, "has its newest files only on nodes that are unreachable or were removed")
		}
		return explain("reconnect the node; "+fallBack, "has its newest files on node %s, which is unreachable", node)
	case pb.VolumeStatus_VOLUME_STATUS_IN_USE:
		if writer := r.Job(v.Writer.JobId); IsReplica(writer) { // the service would replace a stopped replica
			return explain("to stop the service, run: llmos stop "+writer.Parent, "is in use by service %s on node %s", writer.Parent, node)
		}
		return explain("wait until that job has finished, or stop it: llmos stop "+v.Writer.JobId,
			"is in use by job %s on node %s", v.Writer.JobId, node)
	case pb.VolumeStatus_VOLUME_STATUS_STORING:
		if v.Writer == nil {
			return explain("no action is needed", "is being repaired from its directory on node %s", node)
		}
		return explain("no action is needed", "is being stored by node %s after job %s", node, v.Writer.JobId)
	case pb.VolumeStatus_VOLUME_STATUS_FULL:
		return explain("delete files in a job, or raise the limit: "+command("resize")+" SIZE",
			"uses %s and exceeds its size limit of %s", humanize.Bytes(v.UsedBytes), humanize.LimitBytes(d.LimitBytes))
	case pb.VolumeStatus_VOLUME_STATUS_UNSTORED:
		return explain("fix the cause or delete files in a job, and the node retries; "+fallBack,
			"has changes that node %s cannot store: %s", node, v.Writer.Error)
	}
	return nil
}

// DescribeUncleanVolume returns a warning if the next task of v gets the files that a crash has left, or "".
func DescribeUncleanVolume(r VolumeReader, v *pb.Volume) string {
	if !VolumeVersion(r, v, v.Version).GetVolume().GetUnclean() {
		return ""
	}
	name := v.Definition.Name
	text := "volume " + name + " has the files that a crash of its host has left, so recent changes can be missing or damaged"
	for _, version := range VolumeLine(v, r.VolumeVersions(v)) {
		if !version.Volume.Unclean {
			return fmt.Sprintf("%s; to get the last clean files, run: llmos volume pull %s --version %d", text, name, version.Version)
		}
	}
	return text
}

// ExplainFailedSave describes why the running task of v has no recent version, or returns nil.
func ExplainFailedSave(v *pb.Volume) *pb.Explanation {
	if v.GetWriter() == nil || v.SaveError == "" {
		return nil
	}
	return &pb.Explanation{
		Reason: fmt.Sprintf("volume %s has changes that cannot be stored while job %s runs: %s",
			v.Definition.Name, v.Writer.JobId, v.SaveError),
		Remedy: "llmos keeps the last version and keeps trying; to try now, run: llmos volume save " + v.Definition.Name,
	}
}

// PlanVolumeRecovery returns what a recovery of v would do now. A version of 0 selects the newest reachable
// version. The plan never takes a volume from a task that can still be desired to run.
func PlanVolumeRecovery(r VolumeReader, v *pb.Volume, version uint64) (*pb.VolumeRecovery, *pb.Fault) {
	name := v.Definition.Name
	plan := &pb.VolumeRecovery{Lease: v.Lease, Version: v.Version, StoredMs: v.StoredMs}
	isNodeUp := isNodeReady(r.Node(v.NodeId))
	hasWorkingWriter := v.Writer != nil && v.Writer.Error == "" && isNodeUp
	isComplete := hasWorkingWriter || v.Writer == nil && isVersionReachable(r, v, v.Version)
	keepsVersion := version == 0 || version == v.Version
	switch {
	case isComplete && keepsVersion && !IsVolumeConfirmed(r, v):
		return plan, nil
	case isRepairing(r, v) && keepsVersion:
		return nil, NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "to see its status, run: llmos volume ls "+name,
			"volume %s needs no recovery, because its node is repairing it", name)
	case hasWorkingWriter:
		return nil, NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "wait until the job has finished and the volume is stored",
			"volume %s is in use by job %s", name, v.Writer.JobId)
	case isComplete && keepsVersion:
		return nil, NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "to see its status, run: llmos volume ls "+name,
			"volume %s needs no recovery, because its newest files are reachable", name)
	case v.Writer != nil && IsTaskLive(r.Task(v.Writer.TaskId).GetState()):
		return nil, NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "wait until the job's lost_after period has passed, and try again",
			"job %s may still be using volume %s, because its task is not marked as lost yet", v.Writer.JobId, name)
	case version != 0 && !isVersionReachable(r, v, version):
		return nil, NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the versions, run: llmos volume ls "+name,
			"no reachable node has version %d of volume %s", version, name)
	case version != 0:
		plan.Version = version
	default:
		plan.Version = newestReachableVersion(r, v)
	}
	if plan.Version != v.Version {
		plan.StoredMs = VolumeVersion(r, v, plan.Version).GetCreatedMs()
	}
	plan.DiscardsChanges = true
	return plan, nil
}

// newestReachableVersion returns 0 if no version is reachable. It ignores the versions that are set aside.
func newestReachableVersion(r VolumeReader, v *pb.Volume) uint64 {
	candidates := []uint64{v.Version}
	for _, version := range VolumeLine(v, r.VolumeVersions(v)) {
		candidates = append(candidates, version.Version)
	}
	for _, number := range append(candidates, v.PreviousVersion) {
		if isVersionReachable(r, v, number) {
			return number
		}
	}
	return 0
}
