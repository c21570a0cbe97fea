package fsm

import (
	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	pb "llmos/proto/llmos/v1"
)

// StateVersion is the newest version of the command semantics that this binary implements. A
// cluster keeps its current version (ClusterMeta.state_version) until every server supports a newer
// version and the leader proposes RaiseVersion. Until then, commands must write the same records as
// in older releases. Servers running different releases therefore agree on every state hash, and
// replaying an old log reproduces the original hash.
//
// To change what a command writes, raise this number and keep the old behavior for older versions.
// Mark new commands and fields in the proto files with the version that adds them.
const StateVersion = 8

// versionFirstRelease is the state version of the first release. Later releases always set the
// version explicitly in InitCluster.
const versionFirstRelease = 5

// The state version that introduced each feature.
const (
	// versionScheduling added job timing fields, usage, avoided nodes, per-attempt role counts and
	// repair claims.
	versionScheduling   = 2
	versionCheckpoints  = 3 // checkpoints and resume points
	versionLogs         = 4 // log keepers and per-queue log retention
	versionArtifacts    = 4 // artifacts, task inputs and task outputs
	versionServices     = 5 // services, replicas, API keys and token usage
	versionRetryBackoff = 6 // retry backoff and blameless failures
	// versionResults lets a task succeed although an output could not be stored, and added the
	// separate retention of array task results.
	versionResults      = 6
	versionReachability = 6 // node reports of reachability and mountable directories
	versionNodeKeys     = 6 // agent key hashes in node records
	// versionArchive added the archive of finished jobs, the deletion of unused job names and the
	// limit on idempotency keys.
	versionArchive          = 6
	versionRecovery         = 6 // cluster generations and post-restore state
	versionArrayIndices     = 6 // explicit array indices and per-index dependencies
	versionOutputDisk       = 6 // disk space allocated for task outputs
	versionJobTotals        = 6 // lifetime job totals and the time of the last backup
	versionStopIsNotFailure = 6 // a stopped job does not satisfy a "failed" dependency
	versionGPUCharging      = 6 // tasks are charged for GPU capacity that they make unusable
	versionAccess           = access.MinStateVersion
	// versionRevisions added checkpoint revisions and fallback levels, and stopped jobs from resuming
	// from a first step that may lack shards.
	versionRevisions = 7
	// versionDurableContent requires a definite answer from every holder before a step is marked as
	// broken, keeps the last replicated step, and adopts content after a restore.
	versionDurableContent = 7
	// versionTenants applies the limits of ancestor queues, limits the rights of jobs, and scopes job
	// references, idempotency keys and model names.
	versionTenants = access.VersionLimits
	// versionPipelines binds inputs to the outputs of dependencies, added skipped jobs, and makes a
	// cron run wait for the run that it replaces.
	versionPipelines    = 7
	versionUploadedCode = 7 // temporary artifact versions and Node.task_platform
	// VersionAuxiliaryRoles added roles that do not train, which need not save checkpoints.
	VersionAuxiliaryRoles = 7
	versionProgramFailed  = 7 // Task.program_failed
)

// versionUnifiedMemory added Device.unified_memory and Device.nvlink_domain, and allocates a task's
// GPU memory from the host's memory on a node with unified memory.
const versionUnifiedMemory = 7

// versionDeparture drains a node that announces its departure. It also lets a task that its node has
// lost override the earlier failure of another rank.
const versionDeparture = 7

// versionModelSizes lets a GPU model name without a memory size match every size.
const versionModelSizes = 7

// VersionLastCopies added RemoveNode.keep_last_copies and the count of lost checkpoints.
const VersionLastCopies = 7

// versionDevices added the BLOCKED device health, unfit nodes, and node reports of network
// interfaces, huge pages and disks. Under an older state version, these fields are dropped from the
// reports of newer agents, and the controller reports BLOCKED as FAILED. Servers are upgraded
// before agents.
const versionDevices = 3

// versionDisk added disk space to the ledger and container runtimes to node records. Under an older
// state version, nodes have no disk capacity, so allocations include no disk space.
const versionDisk = 4

// initialStateVersion returns the state version that an InitCluster command requests.
func initialStateVersion(m *pb.ClusterMeta) uint32 {
	if m.GetStateVersion() == 0 {
		return versionFirstRelease
	}
	return m.StateVersion
}

// RequiredStateVersion returns the highest state version that an entry activates, or 0 if the entry
// does not set a version.
func RequiredStateVersion(entry *pb.Entry) (version uint32) {
	for _, c := range entry.GetCommands() {
		switch op := c.GetOp().(type) {
		case *pb.Command_InitCluster:
			version = max(version, initialStateVersion(op.InitCluster.GetMeta()))
		case *pb.Command_RaiseVersion:
			version = max(version, op.RaiseVersion.GetVersion())
		}
	}
	return version
}

// raiseVersion raises the cluster's state version, which takes effect for all later commands. A
// version that is not higher is ignored.
func (a *applier) raiseVersion(c *pb.RaiseVersion) *pb.Fault {
	now := a.txn.Cluster()
	if now == nil {
		return conflictError("start the first server with --bootstrap", "cannot raise the state version because the cluster is not initialized")
	}
	if c.Version > now.StateVersion {
		a.setStateVersion(now, c.Version)
	}
	return nil
}

// setStateVersion stores a higher state version in the cluster record. The event has the wording of
// the new version.
func (a *applier) setStateVersion(now *pb.ClusterMeta, version uint32) {
	next := proto.CloneOf(now)
	next.StateVersion = version
	a.txn.PutCluster(next)
	a.addEvent("cluster.upgraded", "", "", "", "the cluster was upgraded to state version %d", version)
}

// changeCluster applies a cluster-wide change, such as resuming after a restore, rotating keys or
// recording a backup.
func (a *applier) changeCluster(c *pb.ChangeCluster) *pb.Fault {
	now := a.txn.Cluster()
	if now == nil || a.stateVersion() < versionRecovery {
		return conflictError("upgrade every server, then run: llmos upgrade finish", "the cluster's state version does not support backups yet")
	}
	next, event, f := a.txn.ApplyClusterChange(now, c)
	if f != nil {
		return f
	}
	if c.Saved {
		next.SavedMs = a.txn.TimeMS()
	}
	if proto.Equal(next, now) {
		return nil
	}
	a.txn.PutCluster(next)
	if event.Kind != "" {
		a.addEvent(event.Kind, "", "", "", "%s", event.Message)
	}
	return nil
}

// stateVersion returns the active state version. Only tests apply commands before the cluster
// record exists.
func (a *applier) stateVersion() uint32 {
	if cluster := a.txn.Cluster(); cluster != nil {
		return cluster.StateVersion
	}
	return versionFirstRelease
}

// supportsScheduling reports whether commands should write the fields that versionScheduling added.
func (a *applier) supportsScheduling() bool {
	return a.stateVersion() >= versionScheduling
}

// supportsDeviceDetails reports whether node records may contain the fields that versionDevices
// added.
func (a *applier) supportsDeviceDetails() bool {
	return a.stateVersion() >= versionDevices
}

// supportsDiskAccounting reports whether node records may contain the fields that versionDisk
// added.
func (a *applier) supportsDiskAccounting() bool {
	return a.stateVersion() >= versionDisk
}

// supportsLogKeepers reports whether task records may list log keepers.
func (a *applier) supportsLogKeepers() bool {
	return a.stateVersion() >= versionLogs
}

// supportsServices reports whether the cluster's state version supports services.
func (a *applier) supportsServices() bool {
	return a.stateVersion() >= versionServices
}

// requireServiceSupport returns an error if the cluster's state version does not support services.
func (a *applier) requireServiceSupport() *pb.Fault {
	if a.supportsServices() {
		return nil
	}
	return conflictError("upgrade every server", "the cluster's state version does not support services yet")
}

// readyMS returns the value of Job.ReadyMs for a job that becomes schedulable now, or 0 before
// versionScheduling.
func (a *applier) readyMS() int64 {
	if !a.supportsScheduling() {
		return 0
	}
	return a.txn.TimeMS()
}
