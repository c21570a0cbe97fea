package gossip

// CountsItself reports whether memberlist considers the local member alive.
func (g *Gossip) CountsItself() bool {
	for _, n := range g.list.Members() {
		if n.Name == g.id {
			return true
		}
	}
	return false
}
