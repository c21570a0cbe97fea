package gossip

import "time"

// ListsSelfAsAlive reports whether memberlist considers the local member alive.
func (g *Gossip) ListsSelfAsAlive() bool {
	for _, n := range g.list.Members() {
		if n.Name == g.id {
			return true
		}
	}
	return false
}

// UpdateMeta changes this member's metadata and waits up to timeout for the change to be broadcast.
func (g *Gossip) UpdateMeta(meta Meta, timeout time.Duration) (err error) {
	if g.meta, err = encodeMeta(wireMeta{Cluster: g.cluster, Role: meta.Role, Name: meta.Name, Addr: meta.Addr}); err != nil {
		return err
	}
	return g.list.UpdateNode(timeout)
}
