package keyring

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// forcedRotationGrace is how long a forced rotation waits for a reachable agent to install the new
// keys.
const forcedRotationGrace = 30 * time.Second

// ServerKeyStatus is the leader's view of the keys of one server in the Raft configuration.
type ServerKeyStatus struct {
	ID, Addr  string
	Reachable bool
	Revision  uint64 // key ring revision that the server has installed
}

// ringWithRotationStarted returns a copy of ring in the first step of rotation r. current is the
// key in use, which is added if ring has no key of that kind yet. If a CA rotation is in progress,
// added replaces the new CA of that rotation. Every member still has a certificate from the first
// CA in the ring, so no member loses access.
func ringWithRotationStarted(ring *pb.KeyRing, r *pb.Rotation, current, added *pb.SealedKey) *pb.KeyRing {
	next := cloneWithNextRevision(ring)
	keys := keysOfKind(next, r.Kind)
	if len(*keys) == 0 {
		*keys = []*pb.SealedKey{current}
	}
	*keys = []*pb.SealedKey{(*keys)[0], added}
	r.Step, r.StepMs = pb.RotationStep_ROTATION_STEP_ADD, r.BegunMs
	next.Rotation = r
	return next
}

// ringAtNextStep returns a copy of ring in the next rotation step. The new key is last in its list
// until the use step, in which a new gossip key becomes the primary key. For CAs, the use step
// keeps both active, because some members trust only the old CA.
func ringAtNextStep(ring *pb.KeyRing, ms int64) *pb.KeyRing {
	next := cloneWithNextRevision(ring)
	r := next.Rotation
	keys := keysOfKind(next, r.Kind)
	elapsed := ms - r.StepMs
	r.StepMs = ms
	switch r.Step {
	case pb.RotationStep_ROTATION_STEP_ADD:
		r.Step = pb.RotationStep_ROTATION_STEP_USE
		if r.KeepUntilMs > 0 { // the retention starts now, when clients can first fetch the new CA
			r.KeepUntilMs += elapsed
		}
		if r.Kind == pb.KeyKind_KEY_KIND_GOSSIP {
			slices.Reverse(*keys)
		}
	case pb.RotationStep_ROTATION_STEP_USE:
		r.Step = pb.RotationStep_ROTATION_STEP_REMOVE
		if r.Kind == pb.KeyKind_KEY_KIND_GOSSIP {
			slices.Reverse(*keys)
		}
		*keys = (*keys)[len(*keys)-1:]
	default:
		next.Rotation = nil
	}
	return next
}

func cloneWithNextRevision(ring *pb.KeyRing) *pb.KeyRing {
	next := &pb.KeyRing{}
	if ring != nil {
		next = proto.CloneOf(ring)
	}
	next.Revision++
	return next
}

func keysOfKind(ring *pb.KeyRing, kind pb.KeyKind) *[]*pb.SealedKey {
	if kind == pb.KeyKind_KEY_KIND_GOSSIP {
		return &ring.Gossip
	}
	return &ring.Authorities
}

// pendingMembers returns the members that have not completed the current rotation step. Servers
// need every key, so unreachable servers are included unless the rotation is forced. An offline
// agent is included only before the old CA is removed, because the agent could not reconnect
// afterwards.
func pendingMembers(ring *pb.KeyRing, servers []ServerKeyStatus, nodes iter.Seq[*pb.Node], ms int64) (out []*pb.MissingMember) {
	r := ring.GetRotation()
	if r == nil {
		return nil
	}
	for _, s := range servers {
		switch {
		case !s.Reachable && r.Now, s.Revision >= ring.Revision:
		case !s.Reachable:
			out = append(out, unreachableServerEntry(s))
		default:
			out = append(out, &pb.MissingMember{Member: "server " + s.ID + " at " + s.Addr, Why: "the server has not applied the key change yet"})
		}
	}
	authority := r.Kind == pb.KeyKind_KEY_KIND_AUTHORITY
	if authority && r.Step == pb.RotationStep_ROTATION_STEP_ADD { // only servers take part in this step
		return out
	}
	waitForOffline := authority && r.Step == pb.RotationStep_ROTATION_STEP_USE && !r.Now
	if authority && r.Step == pb.RotationStep_ROTATION_STEP_USE && ms < r.KeepUntilMs {
		out = append(out, &pb.MissingMember{Member: "users' clients", Why: "clients have until " + time.UnixMilli(r.KeepUntilMs).UTC().Format(time.DateTime) + " UTC to fetch the new CA"})
	}
	late := r.Now && ms-r.StepMs > forcedRotationGrace.Milliseconds()
	for n := range nodes {
		switch {
		case n.KeysRevision >= ring.Revision:
		case n.State == pb.NodeState_NODE_STATE_READY && !late:
			out = append(out, pendingNodeEntry(n, "the agent has not applied the key change yet"))
		case n.State != pb.NodeState_NODE_STATE_READY && waitForOffline:
			out = append(out, pendingNodeEntry(n, ""))
		}
	}
	return out
}

// rotationBlockers returns the members that would block a rotation started now.
func rotationBlockers(kind pb.KeyKind, servers []ServerKeyStatus, nodes iter.Seq[*pb.Node]) (out []*pb.MissingMember) {
	for _, s := range servers {
		if !s.Reachable {
			out = append(out, unreachableServerEntry(s))
		}
	}
	for n := range nodes {
		if n.State != pb.NodeState_NODE_STATE_READY && kind == pb.KeyKind_KEY_KIND_AUTHORITY {
			out = append(out, pendingNodeEntry(n, ""))
		}
	}
	return out
}

func unreachableServerEntry(s ServerKeyStatus) *pb.MissingMember {
	return &pb.MissingMember{Member: "server " + s.ID + " at " + s.Addr, Why: "the server is unreachable"}
}

func pendingNodeEntry(n *pb.Node, reason string) *pb.MissingMember {
	return &pb.MissingMember{Member: "node " + n.Name, Why: cmp.Or(reason, "the node is unreachable")}
}
