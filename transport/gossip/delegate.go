package gossip

import (
	"fmt"

	"github.com/hashicorp/memberlist"

	pb "llmos/proto/llmos/v1"
)

// memberlistDelegate implements memberlist's callback interfaces for Gossip. memberlist holds its
// own lock during some callbacks, so the methods must not block or call into memberlist.
type memberlistDelegate Gossip

var (
	_ memberlist.Delegate      = (*memberlistDelegate)(nil)
	_ memberlist.EventDelegate = (*memberlistDelegate)(nil)
	_ memberlist.MergeDelegate = (*memberlistDelegate)(nil)
	_ memberlist.AliveDelegate = (*memberlistDelegate)(nil)
)

// NodeMeta returns this member's encoded metadata.
func (d *memberlistDelegate) NodeMeta(int) []byte { return d.meta }

// NotifyMsg does nothing, because llmos sends no user messages.
func (d *memberlistDelegate) NotifyMsg([]byte) {}

// GetBroadcasts returns nil, because llmos sends no user broadcasts.
func (d *memberlistDelegate) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState returns nil, because llmos exchanges no user state.
func (d *memberlistDelegate) LocalState(bool) []byte { return nil }

// MergeRemoteState does nothing, because llmos exchanges no user state.
func (d *memberlistDelegate) MergeRemoteState([]byte, bool) {}

// NotifyJoin adds a member to the table.
func (d *memberlistDelegate) NotifyJoin(n *memberlist.Node) { d.recordMember(n, true) }

// NotifyLeave removes a member that has left or failed from the table.
func (d *memberlistDelegate) NotifyLeave(n *memberlist.Node) { d.recordMember(n, false) }

// NotifyUpdate replaces a member's metadata in the table.
func (d *memberlistDelegate) NotifyUpdate(n *memberlist.Node) { d.recordMember(n, true) }

// recordMember updates the member table, and signals the change if the member is another server.
// Reading n is safe here because memberlist holds its node lock during the callback.
func (d *memberlistDelegate) recordMember(n *memberlist.Node, isAlive bool) {
	member := memberFromNode(n)
	d.mu.Lock()
	defer d.mu.Unlock()
	if isAlive {
		d.members[n.Name] = member
	} else {
		delete(d.members, n.Name)
	}
	if member.Meta.Role == pb.MemberRole_MEMBER_ROLE_SERVER && n.Name != d.id {
		select {
		case d.serversChanged <- struct{}{}:
		default:
		}
	}
}

// NotifyMerge rejects a merge with members of another cluster.
func (d *memberlistDelegate) NotifyMerge(peers []*memberlist.Node) error {
	for _, n := range peers {
		if err := d.NotifyAlive(n); err != nil {
			return err
		}
	}
	return nil
}

// NotifyAlive rejects members of other clusters.
func (d *memberlistDelegate) NotifyAlive(n *memberlist.Node) error {
	m, err := decodeMeta(n.Meta)
	if err != nil {
		return fmt.Errorf("member %s: %w", n.Name, err)
	}
	if m.Cluster != d.cluster {
		return fmt.Errorf("member %s belongs to cluster %q, but this is cluster %s", n.Name, m.Cluster, d.cluster)
	}
	return nil
}
