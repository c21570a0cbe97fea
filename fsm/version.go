package fsm

import (
	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// StateVersion is the newest version of the command semantics that this binary implements. A
// cluster keeps its current version (ClusterMeta.state_version) until every server supports a newer
// version and the leader proposes RaiseVersion. Until then, commands must write the same records as
// in older releases. Servers running different releases therefore agree on every state hash, and
// replaying an old log reproduces the original hash.
//
// To change what a command writes, raise this number and keep the old behavior for older versions.
// Name the behavior in package stateversion, and mark new commands and fields in the proto files
// with the version that adds them.
const StateVersion = 11

// initialStateVersion returns the state version that an InitCluster command requests. Only the
// first release could omit the version.
func initialStateVersion(m *pb.ClusterMeta) uint32 {
	if m.GetStateVersion() == 0 {
		return stateversion.FirstRelease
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
	if now.StateVersion < stateversion.Purposes && version >= stateversion.Purposes {
		a.migrateArtifacts()
	}
	if now.StateVersion < stateversion.VolumeHistory && version >= stateversion.VolumeHistory {
		a.migrateVolumes()
	}
	if now.StateVersion < stateversion.TeamDefaults && version >= stateversion.TeamDefaults {
		access.DeleteAnonymousUserTokens(a.txn)
		access.IsolateTeams(a.txn)
	}
	a.addEvent("cluster.upgraded", "", "", "", "the cluster was upgraded to state version %d", version)
}

// changeCluster applies a cluster-wide change, such as resuming after a restore, rotating keys or
// recording a backup.
func (a *applier) changeCluster(c *pb.ChangeCluster) *pb.Fault {
	now := a.txn.Cluster()
	if now == nil {
		return conflictError("start the first server with --bootstrap", "cannot change the cluster because it is not initialized")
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
