package netgroup

import (
	"net/netip"
	"slices"
)

const (
	maxRepresentatives = 2
	maxScannedGroups   = 64 // groups of one list that the choice of a candidate examines
)

type group struct {
	id      string
	members []*node         // in the order in which they were added
	addrs   map[string]bool // of the members
}

// representativesFor returns the members with which n exchanges probes.
func (g *group) representativesFor(n *node) (chosen []*node) {
	for _, m := range g.members {
		if len(chosen) == maxRepresentatives {
			break
		}
		if m != n {
			chosen = append(chosen, m)
		}
	}
	return chosen
}

// hints are the keys that nodes on one network are likely to share, with the most reliable key first.
// An empty key matches nothing. The first key is never empty.
type hints [5]string

func hintsOf(m Member) hints {
	public := keyIfSet("public=", m.PublicHost)
	zone := keyIfSet("zone=", m.Zone)
	subnet := keyIfSet("subnet=", likelySubnet(m.Addr))
	return hints{"all:" + public + subnet + zone, keyIfSet("both:", public+subnet), public, zone, subnet}
}

func keyIfSet(prefix, value string) string {
	if value == "" {
		return ""
	}
	return prefix + value + ";"
}

// likelySubnet returns the /24 or /64 prefix of an address, or "" for a hostname.
func likelySubnet(addr string) string {
	parsed, err := netip.ParseAddrPort(addr)
	if err != nil {
		return ""
	}
	bits := 64
	if parsed.Addr().Is4() {
		bits = 24
	}
	return netip.PrefixFrom(parsed.Addr(), bits).Masked().String()
}

// groupIndex holds the groups that have members. Each list starts with its oldest entry.
type groupIndex struct {
	byID   map[string]*group
	byHint map[string][]*group // by the hints of each group's first member
	all    []*group
}

func newGroupIndex() groupIndex {
	return groupIndex{byID: map[string]*group{}, byHint: map[string][]*group{}}
}

// join adds a node without a group to the group id, which it creates if necessary.
func (x *groupIndex) join(n *node, id string) {
	g := x.byID[id]
	if g == nil {
		g = &group{id: id, addrs: map[string]bool{}}
		x.byID[id] = g
		x.all = append(x.all, g)
		x.addHints(g, n.hints)
	}
	g.members = append(g.members, n)
	g.addrs[n.Addr] = true
	n.group = g
}

func (x *groupIndex) leave(n *node) {
	g := n.group
	if g == nil {
		return
	}
	n.group = nil
	wasFirst := g.members[0] == n
	g.members = without(g.members, n)
	delete(g.addrs, n.Addr)
	if !wasFirst {
		return
	}
	x.removeHints(g, n.hints)
	if len(g.members) > 0 {
		x.addHints(g, g.members[0].hints)
		return
	}
	delete(x.byID, g.id)
	x.all = without(x.all, g)
}

func (x *groupIndex) addHints(g *group, keys hints) {
	for _, key := range keys {
		if key != "" {
			x.byHint[key] = append(x.byHint[key], g)
		}
	}
}

func (x *groupIndex) removeHints(g *group, keys hints) {
	for _, key := range keys {
		x.byHint[key] = without(x.byHint[key], g)
		if len(x.byHint[key]) == 0 {
			delete(x.byHint, key)
		}
	}
}

func without[T comparable](list []T, unwanted T) []T {
	return slices.DeleteFunc(list, func(v T) bool { return v == unwanted })
}

// nextCandidate returns the next group for n's round to try, or nil. The last candidate of each round
// ignores the hints, so that successive rounds try every group.
func (x *groupIndex) nextCandidate(n *node) *group {
	tried := len(n.round.tried)
	if tried >= maxCandidates {
		return nil
	}
	if tried < maxCandidates-1 || n.group == nil {
		for _, key := range n.hints {
			if g := x.largestCandidate(n, key); g != nil {
				return g
			}
		}
	}
	for range min(len(x.all), maxScannedGroups) {
		n.cursor %= len(x.all)
		g := x.all[n.cursor]
		n.cursor++
		if n.isCandidate(g) {
			return g
		}
	}
	return nil
}

// largestCandidate returns the largest group with a hint that n's round can try, or nil.
func (x *groupIndex) largestCandidate(n *node, key string) (best *group) {
	groups := x.byHint[key]
	for _, g := range groups[:min(len(groups), maxScannedGroups)] {
		if n.isCandidate(g) && (best == nil || len(g.members) > len(best.members)) {
			best = g
		}
	}
	return best
}

// isCandidate reports whether n's round can try g. It skips an address that leads to an agent on n's own
// network, because that agent would log each failed handshake.
func (n *node) isCandidate(g *group) bool {
	addr := g.members[0].Addr
	isLocal := addr == n.Addr || n.group != nil && n.group.addrs[addr]
	return !isLocal && n.canMoveTo(g) && !slices.Contains(n.round.tried, g)
}

func (n *node) canMoveTo(g *group) bool {
	return n.group == nil || g != n.group && len(g.members) >= len(n.group.members)
}
