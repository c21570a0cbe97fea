package raftrecovery_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"llmos/server/autopilot"
	"llmos/server/raftrecovery"
	"llmos/transport/datadir"
)

// This file simulates a Raft cluster whose data directories are copied, rolled back, moved and
// started in any order. The simulation uses the production code to decide which servers may vote
// (package raftrecovery) and which are members (package autopilot).

var (
	runs = flag.Int("rejoin.runs", 500, "how many random histories TestRecoveryNeverLosesAcknowledgedJob goes through")
	seed = flag.Uint64("rejoin.seed", 5384, "the seed of the first history; 0 picks a random seed")
)

const steps = 400

type entry struct {
	term    uint64
	job     int                // 0 if the entry contains no job
	members []autopilot.Member // set if the entry changes the configuration
}

// disk is the content of a server's data directory.
type disk struct {
	id, former string
	term       uint64
	votedIn    uint64
	votedFor   string
	log        []entry
	home       raftrecovery.DirLocation // the location that is recorded in the directory
}

func (d disk) copied() disk { d.log = slices.Clone(d.log); return d }

func (d disk) end() raftrecovery.LogPosition {
	if len(d.log) == 0 {
		return raftrecovery.LogPosition{}
	}
	return raftrecovery.LogPosition{Term: d.log[len(d.log)-1].term, Index: uint64(len(d.log))}
}

// members returns the newest Raft configuration and its log index.
func (d disk) members() ([]autopilot.Member, int) {
	for i := len(d.log); i > 0; i-- {
		if m := d.log[i-1].members; m != nil {
			return m, i
		}
	}
	return nil, 0
}

func voters(members []autopilot.Member) (ids []string) {
	for _, m := range members {
		if m.Voter {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// server is a data directory at a location, and the server process that may be running on it.
type server struct {
	disk
	at     raftrecovery.DirLocation
	past   []disk                  // earlier states of the directory
	forgot raftrecovery.PeerStatus // the server's term and log position before the directory was rolled back
	up     bool
	way    *raftrecovery.Rejoin
	since  time.Duration
	leads  bool
	match  map[string]int // on a leader, the last index that each member has acknowledged
	commit int
}

// faulty reports whether the server lost its term or log entries in a rollback and has not
// recovered them yet.
func (s *server) faulty() bool { return s.term < s.forgot.Term || s.end().Before(s.forgot.Log) }

type world struct {
	*rand.Rand
	servers  []*server
	acked    []int
	jobs     int
	numbers  int
	trusting string // the safety rule to disable: "places" or "return"
	lost     string
	told     []string
}

func (w *world) say(format string, args ...any) {
	w.told = append(w.told, fmt.Sprintf(format, args...))
}

func newWorld(seed uint64, trusting string) *world {
	w := &world{Rand: rand.New(rand.NewPCG(seed, 1)), trusting: trusting}
	var members []autopilot.Member
	for i := range 3 + 2*w.IntN(2) {
		id := fmt.Sprintf("s%d", i)
		members = append(members, autopilot.Member{ID: id, Addr: id, Voter: true})
	}
	for _, m := range members {
		at := w.place(m.ID)
		w.servers = append(w.servers, &server{at: at, disk: disk{id: m.ID, log: []entry{{members: members}}, home: at}})
	}
	for _, s := range w.servers {
		w.start(s)
	}
	return w
}

func (w *world) place(host string) raftrecovery.DirLocation {
	w.numbers++
	return raftrecovery.DirLocation{Location: datadir.Location{Host: host, Path: "/d", FileID: fmt.Sprintf("f:%d", w.numbers)}}
}

// allowed reports whether the servers that are down or have lost data are a minority.
func (w *world) allowed() bool {
	leader := w.newest()
	members, _ := leader.members()
	bad := 0
	for _, id := range voters(members) {
		if !slices.ContainsFunc(w.servers, func(s *server) bool { return s.id == id && s.up && !s.faulty() }) {
			bad++
		}
	}
	return bad <= (len(voters(members))-1)/2
}

func (w *world) newest() *server {
	return slices.MaxFunc(w.servers, func(a, b *server) int {
		if a.end().Before(b.end()) {
			return -1
		}
		return 1
	})
}

// start starts a server process. If its directory may be a copy, the server rejoins under a new ID,
// provided that a leader admits it.
func (w *world) start(s *server) {
	if s.up {
		return
	}
	s.leads, s.commit, s.match = false, 0, nil
	if why := raftrecovery.CopyReason(s.home, s.at); why != "" && w.trusting != "places" {
		twin := slices.ContainsFunc(w.servers, func(o *server) bool { return o.up && o.id == s.id })
		if !slices.ContainsFunc(w.servers, func(o *server) bool { return w.rules(o) }) || twin {
			return // The rejoin is rejected, and nothing changes.
		}
		w.numbers++
		s.disk = disk{id: fmt.Sprintf("n%d", w.numbers), former: s.id}
		w.say("%s comes back as %s: it %s", s.former, s.id, why)
	}
	s.up, s.home, s.since = true, s.at, 0
	members, _ := s.members()
	s.way = raftrecovery.NewRejoin(s.id, slices.DeleteFunc(voters(members), func(id string) bool { return id == s.id }), time.Second, time.Minute)
	if w.trusting == "return" {
		s.since = time.Hour
	}
}

// rules reports whether l is a leader that can still reach a majority.
func (w *world) rules(l *server) bool {
	if !l.up || !l.leads {
		return false
	}
	members, _ := l.members()
	n := 0
	for _, o := range w.servers {
		if o.up && slices.Contains(voters(members), o.id) && o.term <= l.term {
			n++
		}
	}
	return n > len(voters(members))/2
}

// listen delivers the status of running servers to the servers that have just started.
func (w *world) listen() {
	for _, s := range w.servers {
		if !s.up || len(s.way.PendingVoters()) == 0 {
			continue
		}
		for _, o := range w.servers {
			if o.up && o != s {
				members, _ := o.members()
				s.way.RecordPeerStatus(o.id, raftrecovery.PeerStatus{Term: o.term, Log: o.end(), Voters: voters(members)})
			}
		}
	}
}

// wait expires a restarted server's timeout for hearing from its peers. Its lost data and its
// unreachable peers both count as failures. The timeout does not expire while the other servers can
// elect a leader without this server.
func (w *world) wait(s *server) {
	if !s.up || !w.allowed() {
		return
	}
	s.since = max(s.since, time.Second)
	if members, _ := s.members(); w.running(members, s) <= len(voters(members))/2 {
		s.since = time.Hour
	}
}

func (w *world) running(members []autopilot.Member, but *server) (n int) {
	for _, o := range w.servers {
		if o != but && o.up && slices.Contains(voters(members), o.id) {
			n++
		}
	}
	return n
}

// elect makes server c campaign for leadership.
func (w *world) elect(c *server) {
	members, _ := c.members()
	who := voters(members)
	if !c.up || c.leads || !slices.Contains(who, c.id) || !c.way.CanCampaign(c.since, c.end()) {
		return
	}
	c.term++
	c.votedIn, c.votedFor = c.term, c.id
	votes := map[string]bool{c.id: true}
	for _, v := range w.servers {
		if v == c || !v.up || !slices.Contains(who, v.id) || w.IntN(5) == 0 || v.term > c.term || !v.way.CanVote(v.since, c.term, c.end()) {
			continue
		}
		if v.term < c.term {
			v.term, v.leads = c.term, false
		}
		if v.votedIn == c.term && v.votedFor != c.id || c.end().Before(v.end()) {
			continue
		}
		v.votedIn, v.votedFor = c.term, c.id
		votes[v.id] = true
	}
	if len(votes) <= len(who)/2 {
		return
	}
	c.leads, c.match, c.commit = true, map[string]int{}, 0
	w.say("%s leads in term %d with %d votes of %d", c.id, c.term, len(votes), len(who))
	for _, job := range w.acked {
		if !slices.ContainsFunc(c.log, func(e entry) bool { return e.job == job }) {
			w.lost = fmt.Sprintf("%s leads in term %d without job %d, which was acknowledged", c.id, c.term, job)
		}
	}
	w.append(c, entry{term: c.term})
}

// append adds an entry to a leader's log, replicates the log to reachable followers, and commits
// the entries that a majority has.
func (w *world) append(l *server, e entry) {
	l.log = append(l.log, e)
	for _, f := range w.servers {
		if f == l || !f.up || w.IntN(4) == 0 {
			continue
		}
		members, _ := l.members()
		if !slices.ContainsFunc(members, func(m autopilot.Member) bool { return m.ID == f.id }) {
			continue
		}
		if f.term > l.term {
			l.leads = false
			return
		}
		if !f.way.CanAcknowledge(f.since, l.term) {
			continue
		}
		f.term, f.leads, f.log = l.term, false, slices.Clone(l.log)
		l.match[f.id] = len(l.log)
	}
	members, _ := l.members()
	for at := len(l.log); at > l.commit && l.log[at-1].term == l.term; at-- {
		n := 0
		for _, id := range voters(members) {
			if id == l.id || l.match[id] >= at {
				n++
			}
		}
		if n <= len(voters(members))/2 {
			continue
		}
		for _, e := range l.log[l.commit:at] {
			if e.job != 0 && !slices.Contains(w.acked, e.job) {
				w.acked = append(w.acked, e.job)
			}
		}
		l.commit = at
		return
	}
}

// steer applies the autopilot's next membership change on leader l, one change at a time.
func (w *world) steer(l *server) {
	members, at := l.members()
	if !w.rules(l) || at > l.commit || l.commit == 0 {
		return
	}
	s := autopilot.Observation{Self: l.id, Members: members, GossipAddrs: map[string]string{}, Health: map[string]autopilot.ServerHealth{}, LastIndex: uint64(len(l.log)), StableAfter: 1, DeadAfter: time.Hour}
	for _, m := range members {
		s.Health[m.ID] = autopilot.ServerHealth{Duration: time.Minute}
	}
	for _, o := range w.servers {
		if o.up {
			s.GossipAddrs[o.id] = o.at.FileID
			s.Health[o.id] = autopilot.ServerHealth{OK: true, Duration: time.Minute, AppliedIndex: uint64(l.match[o.id]), Replaces: o.former}
		}
	}
	for i := range s.Members { // The simulation does not model addresses.
		if addr := s.GossipAddrs[s.Members[i].ID]; addr != "" {
			s.Members = slices.Clone(s.Members)
			s.Members[i].Addr = addr
		}
	}
	c := autopilot.NextMembershipChange(s)
	if c == nil {
		return
	}
	next := slices.DeleteFunc(slices.Clone(s.Members), func(m autopilot.Member) bool {
		return m.ID == c.Remove || c.AddOrUpdate != nil && m.ID == c.AddOrUpdate.ID
	})
	if c.AddOrUpdate != nil {
		next = append(next, *c.AddOrUpdate)
	}
	w.say("%s changes the servers: %+v %s%s", l.id, c.AddOrUpdate, c.Remove, c.Reason)
	w.append(l, entry{term: l.term, members: next})
}

// meddle applies a random fault or operator action to a server and its data directory.
func (w *world) meddle(s *server) {
	switch w.IntN(10) {
	case 0, 1:
		s.up = false
	case 2: // All servers lose power.
		for _, o := range w.servers {
			o.up = false
		}
	case 3, 4: // The directory is rolled back in place.
		if s.up || len(s.past) == 0 || s.faulty() {
			return
		}
		prev := s.disk
		s.disk = s.past[w.IntN(len(s.past))].copied()
		s.forgot = raftrecovery.PeerStatus{Term: prev.term, Log: prev.end()}
		if prev.id != s.id { // The server has since taken a new ID, and the rollback destroys that identity.
			s.forgot = raftrecovery.PeerStatus{}
		}
		if !w.bears() {
			s.disk, s.forgot = prev, raftrecovery.PeerStatus{}
			return
		}
		w.say("%s is put back from %+v to %+v", s.id, prev.end(), s.end())
	case 5: // The current or an earlier state of the directory is copied to another location.
		if len(w.servers) < 9 {
			from := s.copied()
			if len(s.past) > 0 && w.IntN(2) == 0 {
				from = s.past[w.IntN(len(s.past))].copied()
			}
			w.servers = append(w.servers, &server{disk: from, at: w.place("copy")})
			w.say("%s is copied", s.id)
		}
	default:
		s.past = append(s.past, s.copied())
	}
}

// bears reports whether a majority of the servers has not lost data.
func (w *world) bears() bool {
	members, _ := w.newest().members()
	n := 0
	for _, s := range w.servers {
		if s.faulty() {
			n++
		}
	}
	return n <= (len(voters(members))-1)/2
}

func (w *world) run() string {
	for range steps {
		s := w.servers[w.IntN(len(w.servers))]
		w.listen()
		switch w.IntN(16) {
		case 0:
			w.meddle(s)
		case 1, 2, 3, 4:
			w.start(s)
		case 5:
			w.wait(s)
		case 6, 7:
			w.elect(s)
		case 8, 9:
			w.steer(s)
		default:
			if s.up && s.leads {
				w.jobs++
				w.append(s, entry{term: s.term, job: w.jobs})
			}
		}
		if w.lost != "" {
			return w.lost
		}
	}
	return ""
}

// TestRecoveryNeverLosesAcknowledgedJob runs random histories. Every leader must have all jobs that were
// acknowledged before its election.
func TestRecoveryNeverLosesAcknowledgedJob(t *testing.T) {
	first := *seed
	if first == 0 {
		first = uint64(time.Now().UnixNano())
	}
	acked, renewed := 0, 0
	for i := range uint64(*runs) {
		w := newWorld(first+i, "")
		if lost := w.run(); lost != "" {
			for _, line := range w.told {
				t.Log(line)
			}
			t.Fatalf("%s; repeat with -rejoin.runs=1 -rejoin.seed=%d", lost, first+i)
		}
		acked += len(w.acked)
		for _, s := range w.servers {
			if s.former != "" {
				renewed++
			}
		}
	}
	t.Logf("%d histories from seed %d on: %d jobs acknowledged, %d copies came back as new servers", *runs, first, acked, renewed)
	if acked < *runs || *runs > 100 && renewed == 0 {
		t.Errorf("too little happened")
	}
}

// In this history, a server votes for a new leader, is restored to an earlier time, and then receives
// a job from the deposed leader.
func TestDeposedLeaderCannotCommitThroughRestoredServer(t *testing.T) {
	if lost := newWorld(1798405346684715040, "").run(); lost != "" {
		t.Error(lost)
	}
}

// TestSimulationLosesJobsIfAnySafetyRuleIsDisabled disables each safety rule in turn, to prove that the
// random histories exercise that rule.
func TestSimulationLosesJobsIfAnySafetyRuleIsDisabled(t *testing.T) {
	for _, rule := range []string{"places", "return"} {
		lost := 0
		for i := range uint64(500) {
			if newWorld(i, rule).run() != "" {
				lost++
			}
		}
		if lost == 0 {
			t.Errorf("without %s nothing was lost", rule)
		}
		t.Logf("without %s %d of 500 histories lose a job", rule, lost)
	}
}
