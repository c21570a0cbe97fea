package gossip

// ListsSelfAsAlive reports whether memberlist considers the local member alive.
func (g *Gossip) ListsSelfAsAlive() bool {
	for _, n := range g.list.Members() {
		if n.Name == g.id {
			return true
		}
	}
	return false
}
