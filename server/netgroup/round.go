package netgroup

import "slices"

const (
	maxCandidates = 4 // other groups that one round tries
	maxRestarts   = 4 // checks that one round repeats because the representatives have changed
)

// A round first checks a node against its own group, and then searches for a group to move to. A round
// has exactly one probe in flight.
type round struct {
	skipsSearch bool
	tried       []*group
	restarts    int

	// The remaining fields describe the current check.
	target          *group
	representatives []*node
	current         int // index in representatives
	probe           Probe
}

func (t *Tracker) startRound(n *node) {
	n.round = &round{skipsSearch: n.roundsToSkip > 0}
	if n.group == nil {
		t.search(n)
		return
	}
	t.startCheck(n, n.group)
}

// startCheck starts the probes between n and the representatives of target.
func (t *Tracker) startCheck(n *node, target *group) {
	r := n.round
	r.target = target
	r.representatives = target.representativesFor(n)
	r.current = 0
	if len(r.representatives) == 0 {
		t.search(n)
		return
	}
	t.sendProbe(n, n, r.representatives[0])
}

func (t *Tracker) sendProbe(owner, from, to *node) {
	t.lastProbe++
	owner.round.probe = Probe{ID: t.lastProbe, From: from.ID, To: to.Member}
	t.inFlight[t.lastProbe] = owner
	t.deadlines = append(t.deadlines, timer{at: t.now + probeTimeout, probe: t.lastProbe})
	t.output.Probes = append(t.output.Probes, owner.round.probe)
}

// continueCheck handles the result of the probe of n's round. A node needs every representative to
// join a group, but only one to stay. A broken representative thus cannot dissolve its group.
func (t *Tracker) continueCheck(n *node, reached bool) {
	r := n.round
	isOwnGroup := r.target == n.group
	switch {
	case !slices.Equal(r.representatives, r.target.representativesFor(n)):
		t.restartCheck(n)
	case reached && r.probe.From == n.ID: // a host behind a second router reaches out, but is not reachable
		t.sendProbe(n, r.representatives[r.current], n)
	case reached && isOwnGroup, !reached && !isOwnGroup:
		t.search(n)
	case r.current+1 < len(r.representatives):
		r.current++
		t.sendProbe(n, n, r.representatives[r.current])
	case isOwnGroup:
		t.leave(n)
		r.skipsSearch = false
		r.tried = append(r.tried, r.target)
		t.output.Moved = append(t.output.Moved, n.ID)
		t.search(n)
	case n.canMoveTo(r.target):
		t.move(n, r.target.id)
		t.search(n) // the network can have a larger group with other hints
	default:
		t.search(n)
	}
}

func (t *Tracker) restartCheck(n *node) {
	r := n.round
	r.restarts++
	if r.restarts > maxRestarts {
		t.search(n)
		return
	}
	t.startCheck(n, r.target)
}

// search starts the check of the next candidate, or ends the round.
func (t *Tracker) search(n *node) {
	r := n.round
	if r.skipsSearch {
		n.roundsToSkip--
		t.endRound(n)
		return
	}
	candidate := t.nextCandidate(n)
	// After a failed check, a node founds its group before it tries unlikely candidates. Its neighbors,
	// which may have connected at the same time, then find that group within their own rounds.
	if n.group == nil && (candidate == nil || len(r.tried) > 0 && t.largestCandidate(n, n.hints[0]) == nil) {
		t.move(n, t.newGroupID(n.ID))
	}
	if candidate != nil {
		r.tried = append(r.tried, candidate)
		t.startCheck(n, candidate)
		return
	}
	n.roundsToSkip = min(n.failedSearches, maxSkippedRounds)
	n.failedSearches++
	t.endRound(n)
}

func (t *Tracker) move(n *node, groupID string) {
	t.leave(n)
	t.join(n, groupID)
	n.failedSearches = 0
	n.roundsToSkip = 0
	t.output.Moved = append(t.output.Moved, n.ID)
}

func (t *Tracker) endRound(n *node) {
	n.round = nil
	t.idle = append(t.idle, timer{at: t.now + CheckInterval, node: n})
}
