// Package balance chooses the replica that answers a request of a service. It is pure: the time
// comes with each call, chance from a seed, and it opens no connection. A gateway keeps one Group
// for each service and tells it what it gave to whom and how that went. How many replicas there are
// is the business of server/serving. DESIGN.md beside this file says why it chooses as it does.
package balance

import (
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
)

// Replica is one that takes requests.
type Replica struct {
	ID          string
	Addr        string // host:port
	Concurrency int    // requests that it is given at a time by this gateway; 0: no bound
	Unwell      bool   // it does not pass its check: it is asked as long as it answers, and tried rarely when it does not
}

// Request is what the choice goes by. The one that was given to Pick is given to Began and Done.
type Request struct {
	Now    time.Time // of this try
	Blocks []uint64  // chained hashes of the prompt's blocks, from Blocks; none: replicas are alike to it
	Tokens int       // of the prompt, estimated; 0: unknown
	Wary   bool      // it waits rather than be given to a replica whose circuit is open
	Again  bool      // another replica had it before: this one should be no trial
	Stuck  bool      // it has waited at a mute replica: one that works takes it beyond its concurrency
	Marked bool      // for the caller: a replica may once have died of it, though others have answered it since
	Key    uint64    // of a client that is to find the same replica each time; 0: it need not
	Pin    uint64    // of the replica that has what the request is about, if it works; counts more than Key; 0: none
}

// Outcome is how a request went at a replica.
type Outcome struct {
	Took   time.Duration // from Request.Now to the end of the answer, or to the failure
	Began  bool          // something of the answer came
	Failed bool          // by the replica's fault; a client that left is no failure
	Gone   bool          // its process has ended
	Mute   bool          // it was given up, and the replica had said nothing
	First  time.Duration // from Request.Now to the first word of an answer
	Tokens int           // of the answer; 0: unknown
}

// Engine is what a replica's engine says of itself.
type Engine struct {
	Now     time.Time // when it said so
	Running int       // requests that it computes, of all gateways
	Waiting int       // requests that it has accepted and not begun
	Cache   float64   // share of the memory for keys and values in use, from 0 to 1
}

// Policy is how a group chooses.
type Policy struct {
	Affinity bool   // prompts that begin alike go to one replica, where that pays
	Seed     uint64 // another one in each gateway, so that they do not choose alike
}

// Group is the replicas of one service, as one gateway knows them. It is not safe for concurrent use.
type Group struct {
	policy   Policy
	members  []*member // in the order of Set
	byID     map[string]*member
	slots    []*member // by number; 0 is nobody
	next     int       // slot that is given away next
	prefixes prefixes
	turn     uint64        // where the search begins, so that equals take turns
	round    uint64        // number of the search
	size     float64       // tokens of a prompt that had to be read, on average
	queue    float64       // tokens that a replica has to read, on average
	pace     pace          // of all replicas
	holders  []*member     // room for a search
	own, all float64       // requests of this gateway and of all, on average
	slowest  time.Duration // time to the first word, of the answers of late
}

// New returns a group without replicas.
func New(p Policy) *Group {
	g := &Group{policy: p, byID: map[string]*member{}, slots: make([]*member, 1), next: 1, turn: scatter(p.Seed)}
	g.prefixes = prefixes{young: map[uint64]holders{}}
	g.prefixes.bound(0)
	g.pace = pace{seconds: 1, tokens: paceGuess}
	return g
}

// Set names the replicas that take requests. One that is no longer among them gets none, but its
// outstanding requests are counted until they are done.
func (g *Group) Set(replicas []Replica) {
	old := g.members
	for _, m := range old {
		m.present = false
	}
	g.members = make([]*member, 0, len(replicas))
	for _, r := range replicas {
		m := g.byID[r.ID]
		if m == nil {
			m = &member{home: xxhash.Sum64String(r.ID)}
			g.byID[r.ID] = m
			g.seat(m)
		}
		if !m.present {
			m.Replica, m.present = r, true
			g.members = append(g.members, m)
		}
	}
	for _, m := range old {
		g.forget(m)
	}
	g.prefixes.bound(len(g.members))
}

// seat gives a member a slot. It takes the one that was free for longest, so that prefixes have
// forgotten who had it before.
func (g *Group) seat(m *member) {
	for range everybody {
		if g.next == everybody {
			g.next = 1
		}
		if g.next == len(g.slots) {
			g.slots = append(g.slots, nil)
		}
		if g.slots[g.next] == nil {
			m.slot, g.slots[g.next] = uint16(g.next), m
			g.next++
			return
		}
		g.next++
	}
}

// forget drops a replica that takes no requests and has none.
func (g *Group) forget(m *member) {
	if !m.present && m.outstanding == 0 {
		delete(g.byID, m.ID)
		if m.slot > 0 {
			g.slots[m.slot] = nil
		}
	}
}

// Pick chooses a replica that is not among those tried and counts the request as outstanding there
// until Done. It returns false when nobody has room. A replica whose circuit is open counts as full,
// unless all are: then it is better to try than to refuse.
func (g *Group) Pick(r Request, tried ...string) (Replica, bool) {
	c := g.look(r)
	c.again, c.stuck = r.Again, r.Stuck
	if r.Sticks() {
		c.only = g.only(r, tried)
	}
	g.search(&c, tried, false)
	if c.best == nil && !r.Wary {
		c.patient = slices.ContainsFunc(g.members, func(m *member) bool {
			return m.circuit.open == 0 && (c.only == nil || m == c.only) && !contains(tried, m.ID)
		})
		g.search(&c, tried, true)
	}
	if c.best == nil {
		return Replica{}, false
	}
	m := c.best
	m.take(&c)
	m.circuit.enter()
	if g.policy.Affinity {
		g.prefixes.add(r.Blocks, m.slot)
	}
	g.size += (c.fresh - g.size) / sizeOver
	g.turn++
	return m.Replica, true
}

// Began says that the first part of an answer has come that comes in parts: the prompt is read. Of an
// answer that comes whole nobody knows when that was, and it is not called.
func (g *Group) Began(id string, r Request, now time.Time) {
	if m := g.byID[id]; m != nil {
		if seconds, tokens := m.begin(r.Now, now); tokens > 0 {
			g.pace.learn(seconds, tokens)
		}
	}
}

// Done says how a request went that Pick gave to the replica. It is called once for each.
func (g *Group) Done(id string, r Request, o Outcome) {
	m := g.byID[id]
	if m == nil || m.outstanding == 0 {
		return
	}
	m.end(r.Now)
	o.Mute = o.Mute && o.Took >= min(g.slowest, slowMost) // nobody expects an answer at once
	if o.Mute || o.Began && !o.Failed {
		m.silence.note(r, !o.Mute)
	}
	if o.Began && !o.Failed {
		g.slowest = max(time.Duration(float64(g.slowest)*slowFade), o.First)
	}
	m.circuit.leave(r.Now.Add(o.Took), o, o.Mute && g.unlike(m))
	g.forget(m)
}

// Observe takes in what the engine of a replica says of itself. It is a second old when it is used, and
// all gateways see the same; to go by it, they would all run to the same replica. It only
// tells how much of the work is others'.
func (g *Group) Observe(id string, e Engine) {
	if m := g.byID[id]; m != nil {
		g.own += (float64(m.outstanding) - g.own) / observedOver
		g.all += (float64(max(e.Running+e.Waiting, m.outstanding)) - g.all) / observedOver
	}
}

// gateways estimates how many there are, from 1, by what engines say that they have.
func (g *Group) gateways() float64 {
	if g.own <= 0 {
		return 1
	}
	return min(g.all/g.own, gatewaysMost)
}

// Working returns how many replicas have a closed circuit.
func (g *Group) Working() (n int) {
	for _, m := range g.members {
		if m.circuit.open == 0 {
			n++
		}
	}
	return n
}

// Sound returns how many replicas answer, as far as is known: a new one does until its first answer is late.
func (g *Group) Sound(now time.Time) (n int) {
	for _, m := range g.members {
		late := !m.circuit.proven && len(m.prompts) > 0 && now.UnixNano()-m.prompts[0].at >= int64(g.slowest)
		if m.circuit.open == 0 && m.circuit.failures == 0 && m.silence.row == 0 && !late {
			n++
		}
	}
	return n
}

// Fails says whether the replica has failed the last request that it had.
func (g *Group) Fails(id string) bool {
	m := g.byID[id]
	return m != nil && (m.circuit.failures > 0 || m.circuit.open > 0)
}

// youngestFew is up to how many requests are the youngest, if the replica was sent them lately.
const youngestFew = 8

// Youngest returns since when the replica was sent the youngest quarter of the requests that it has not begun to answer, or the
// youngest few that came after a time; the zero time when there are none.
func (g *Group) Youngest(id string, after time.Time) time.Time {
	m := g.byID[id]
	if m == nil || len(m.prompts) == 0 {
		return time.Time{}
	}
	all := len(m.prompts)
	n := (all + 3) / 4
	for n < min(all, youngestFew) && m.prompts[all-n-1].at >= after.UnixNano() {
		n++
	}
	return time.Unix(0, m.prompts[all-n].at)
}

// Outstanding returns how many requests the replica has from this gateway.
func (g *Group) Outstanding(id string) int {
	if m := g.byID[id]; m != nil {
		return m.outstanding
	}
	return 0
}

func contains(ids []string, id string) bool { return len(ids) > 0 && slices.Contains(ids, id) }
