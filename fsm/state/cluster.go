package state

import (
	"google.golang.org/protobuf/proto"

	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// maxKeyRingBytes is the maximum encoded size of the key ring. Two CAs and two gossip keys take 3
// KB.
const maxKeyRingBytes = 32 << 10

// ClusterEvent is the event to record for a cluster change. An empty Kind means that no event is
// recorded.
type ClusterEvent struct{ Kind, Message string }

// ApplyClusterChange returns the cluster record that results from an operator command or a key
// rotation step, and the event to record. It does not modify now.
func (t *Txn) ApplyClusterChange(now *pb.ClusterMeta, c *pb.ChangeCluster) (next *pb.ClusterMeta, e ClusterEvent, f *pb.Fault) {
	if c.RecoveryKey > 0 && c.RecoveryKey != now.RecoveryKey+1 {
		return nil, e, NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "fetch the current recovery key first", "recovery key number %d is not the successor of the current number %d", c.RecoveryKey, now.RecoveryKey)
	}
	if c.Keys != nil {
		if f := checkKeyRing(now.Keys, c.Keys); f != nil {
			return nil, e, f
		}
	}
	rotatesContentKey := c.ContentKeyEpoch > 0 && now.StateVersion >= stateversion.ContentKeyEpochs
	if rotatesContentKey && c.ContentKeyEpoch != now.ContentKeyEpoch+1 {
		return nil, e, NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "check the current keys with llmos keys, then try again", "the content key was rotated at the same time: epoch %d is not the successor of epoch %d", c.ContentKeyEpoch, now.ContentKeyEpoch)
	}
	next = proto.CloneOf(now)
	if rotatesContentKey {
		next.ContentKeyEpoch, next.ContentKeyRotatedMs = c.ContentKeyEpoch, t.TimeMS()
	}
	next.Paused, next.StopStrays, next.RecoveryKey = now.Paused && !c.Resume, now.StopStrays || c.StopStrays, max(now.RecoveryKey, c.RecoveryKey)
	if c.Keys != nil {
		next.Keys = proto.CloneOf(c.Keys)
	}
	by := t.ByUserSuffix(c.User)
	switch was, is := now.Keys.GetRotation(), next.Keys.GetRotation(); {
	case now.Paused && !next.Paused:
		e = ClusterEvent{"cluster.resumed", t.Textf("scheduling on the restored cluster was resumed%s", by)}
	case rotatesContentKey:
		e = ClusterEvent{"cluster.rotated", t.Textf("the content key was rotated to epoch %d%s", next.ContentKeyEpoch, by)}
	case was == nil && is != nil:
		e = ClusterEvent{"cluster.rotation", KeyKindText[is.Kind] + " is being rotated" + by}
	case was != nil && is == nil:
		e = ClusterEvent{"cluster.rotated", KeyKindText[was.Kind] + " was rotated"}
	}
	return next, e, nil
}

// KeyKindText holds the user-facing name of each key kind.
var KeyKindText = map[pb.KeyKind]string{pb.KeyKind_KEY_KIND_AUTHORITY: "the certificate authority", pb.KeyKind_KEY_KIND_GOSSIP: "the gossip key"}

func checkKeyRing(now, next *pb.KeyRing) *pb.Fault {
	if next.Revision != now.GetRevision()+1 {
		return NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "check the current keys with llmos keys, then try again", "the cluster keys were changed at the same time: revision %d is not the successor of revision %d", next.Revision, now.GetRevision())
	}
	if n := proto.Size(next); n > maxKeyRingBytes {
		return NewFault(pb.ErrorKind_ERROR_KIND_LIMIT, "", "the cluster keys total %d bytes; the limit is %d", n, maxKeyRingBytes)
	}
	return nil
}

// StateVersion returns the cluster's state version.
func (s *State) StateVersion() uint32 { return stateVersionOf(s.Cluster()) }

// StateVersion returns the cluster's state version.
func (t *Txn) StateVersion() uint32 { return stateVersionOf(t.Cluster()) }

// Supports reports whether the cluster has a behavior from package stateversion.
func (s *State) Supports(behavior uint32) bool { return s.StateVersion() >= behavior }

// Supports reports whether the cluster has a behavior from package stateversion.
func (t *Txn) Supports(behavior uint32) bool { return t.StateVersion() >= behavior }

func stateVersionOf(cluster *pb.ClusterMeta) uint32 {
	if cluster == nil {
		return stateversion.FirstRelease
	}
	return cluster.StateVersion
}
