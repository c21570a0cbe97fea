package gossip

import (
	"encoding/json"
	"fmt"

	"github.com/hashicorp/memberlist"
)

// memberlistDelegate implements memberlist's callback interfaces for Gossip. memberlist holds its
// own lock during some callbacks, so the methods must not block or call into memberlist.
type memberlistDelegate Gossip

var (
	_ memberlist.Delegate         = (*memberlistDelegate)(nil)
	_ memberlist.EventDelegate    = (*memberlistDelegate)(nil)
	_ memberlist.MergeDelegate    = (*memberlistDelegate)(nil)
	_ memberlist.AliveDelegate    = (*memberlistDelegate)(nil)
	_ memberlist.ConflictDelegate = (*memberlistDelegate)(nil)
)

// NodeMeta returns this member's encoded metadata.
func (d *memberlistDelegate) NodeMeta(limit int) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	b, err := json.Marshal(d.meta)
	if err != nil || len(b) > limit {
		return nil // unreachable: encodeMeta has validated the metadata
	}
	return b
}

// NotifyMsg does nothing, because llmos sends no user messages.
func (d *memberlistDelegate) NotifyMsg([]byte) {}

// GetBroadcasts returns nil, because llmos sends no user broadcasts.
func (d *memberlistDelegate) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState returns nil, because llmos exchanges no user state.
func (d *memberlistDelegate) LocalState(bool) []byte { return nil }

// MergeRemoteState does nothing, because llmos exchanges no user state.
func (d *memberlistDelegate) MergeRemoteState([]byte, bool) {}

// NotifyJoin queues a Joined event.
func (d *memberlistDelegate) NotifyJoin(n *memberlist.Node) { d.recordEvent(Joined, n) }

// NotifyLeave queues a Left event if the member announced its departure, and a Failed event
// otherwise.
func (d *memberlistDelegate) NotifyLeave(n *memberlist.Node) {
	if m, err := decodeMeta(n.Meta); err == nil && m.Leaving {
		d.recordEvent(Left, n)
		return
	}
	d.recordEvent(Failed, n)
}

// NotifyUpdate queues an Updated event, unless the update announces that the member is leaving.
func (d *memberlistDelegate) NotifyUpdate(n *memberlist.Node) {
	if m, err := decodeMeta(n.Meta); err == nil && m.Leaving {
		return
	}
	d.recordEvent(Updated, n)
}

// recordEvent updates the member table and queues an event for members other than this process.
// Reading n is safe here because memberlist holds its node lock during the callback.
func (d *memberlistDelegate) recordEvent(kind EventKind, n *memberlist.Node) {
	member := memberFromNode(n)
	d.mu.Lock()
	if kind == Left || kind == Failed {
		delete(d.members, n.Name)
	} else {
		d.members[n.Name] = member
	}
	d.mu.Unlock()
	if n.Name != d.id {
		d.events.push(Event{Kind: kind, Member: member})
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

// NotifyConflict does nothing. When two addresses claim one ID, memberlist logs the conflict and
// keeps the first address.
func (d *memberlistDelegate) NotifyConflict(_, _ *memberlist.Node) {}
