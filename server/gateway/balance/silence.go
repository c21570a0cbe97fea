package balance

import (
	"math"
	"time"
)

// An engine can take requests, say that it is well, and never answer. Clients give up sooner or later, also with engines
// that work, so a replica is judged by the others: how likely is it that one like them leaves so many in a row unanswered?
const (
	// chance is how unlikely that must be until the replica is left out.
	chance = 0.001
	// triesOver is over how many tries the share of those that others leave unanswered is taken.
	triesOver = 50
	// slowFade is what a new answer leaves of the time that the slowest took.
	slowFade = 0.98
	// slowLeast is how much longer than the slowest answer a request waits at least until its replica may be mute, and else half as long again.
	slowLeast = 400 * time.Millisecond
	// slowMost is a wait that is long enough to say something, however long answers take.
	slowMost = time.Second
	// slowEnd is how many times as long, and as many seconds, a request waits until its replica counts as mute without any other sign.
	slowEnd = 10
	// muteFew is how many times as long its late requests must have waited together where the replica has answered before: one may be a long story.
	muteFew = 2
	// unheardTokens is what each request that was given up in vain adds to a replica's cost: a second of reading.
	unheardTokens = 5000
)

// silence is what a replica's answers, and their absence, say about it.
type silence struct {
	answered, unheard float64 // tries over the last triesOver or so
	row               int     // unheard since the last answer
	good              int64   // ns, when the latest request was sent that was answered
}

// note takes in a try that was answered, or was given up without a word.
func (s *silence) note(r Request, answered bool) {
	s.answered, s.unheard = s.answered*(1-1.0/triesOver), s.unheard*(1-1.0/triesOver)
	if answered {
		s.answered++
		s.row, s.good = 0, max(s.good, r.Now.UnixNano())
		return
	}
	s.unheard++
	s.row++
}

// unlike says whether the replica leaves more requests unanswered than others would by chance.
func (g *Group) unlike(m *member) bool {
	answered, unheard := 0.0, 0.0
	for _, o := range g.members {
		if o != m {
			answered, unheard = answered+o.silence.answered, unheard+o.silence.unheard
		}
	}
	return answered >= 1 && math.Pow((unheard+0.5)/(answered+unheard+1), float64(m.silence.row)) < chance
}

// Mute says whether a request that waits at a replica should be given to another one too: it has waited for longer than
// answers take, the replica has answered nothing that was sent since, and another one has; or the replica left the one before unanswered; or the wait is very much longer.
func (g *Group) Mute(id string, r Request, now time.Time) bool {
	m := g.byID[id]
	least := g.slowest + max(g.slowest/2, slowLeast)
	sent := r.Now.UnixNano()
	if m == nil || now.Sub(r.Now) < least || m.silence.good >= sent {
		return false
	}
	if m.silence.row > 0 || now.Sub(r.Now) >= slowEnd*(g.slowest+time.Second) {
		return true
	}
	var waited time.Duration
	for _, p := range m.prompts {
		if age := time.Duration(now.UnixNano() - p.at); age > g.slowest {
			waited += age
		}
	}
	if waited < muteFew*least && m.circuit.proven && m.circuit.open == 0 {
		return false
	}
	for _, o := range g.members {
		if o != m && o.silence.good > sent {
			return true
		}
	}
	return false
}

// Mutes reports whether the replica is left out because it does not answer.
func (g *Group) Mutes(id string) bool {
	m := g.byID[id]
	return m != nil && m.circuit.open > 0 && m.silence.row > 0
}
