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
	historyCount = flag.Int("rejoin.runs", 500, "how many random histories TestRecoveryNeverLosesAcknowledgedJob goes through")
	firstSeed    = flag.Uint64("rejoin.seed", 5384, "the seed of the first history; 0 picks a random seed")
)

const stepsPerHistory = 400

type logEntry struct {
	term    uint64
	job     int                // 0 if the entry contains no job
	members []autopilot.Member // set if the entry changes the configuration
}

// diskState is the content of a server's data directory.
type diskState struct {
	id, former string
	term       uint64
	votedIn    uint64
	votedFor   string
	log        []logEntry
	home       raftrecovery.DirLocation // the location that is recorded in the directory
}

func (d diskState) clone() diskState { d.log = slices.Clone(d.log); return d }

func (d diskState) lastLogPosition() raftrecovery.LogPosition {
	if len(d.log) == 0 {
		return raftrecovery.LogPosition{}
	}
	return raftrecovery.LogPosition{Term: d.log[len(d.log)-1].term, Index: uint64(len(d.log))}
}

// latestMembers returns the newest Raft configuration and its log index.
func (d diskState) latestMembers() ([]autopilot.Member, int) {
	for i := len(d.log); i > 0; i-- {
		if m := d.log[i-1].members; m != nil {
			return m, i
		}
	}
	return nil, 0
}

func voterIDs(members []autopilot.Member) (ids []string) {
	for _, m := range members {
		if m.Voter {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// simulatedServer is a data directory at a location, and the server process that may be running on
// it.
type simulatedServer struct {
	diskState
	at     raftrecovery.DirLocation
	past   []diskState             // earlier states of the directory
	forgot raftrecovery.PeerStatus // the server's term and log position before the directory was rolled back
	up     bool
	rejoin *raftrecovery.Rejoin
	since  time.Duration
	leads  bool
	match  map[string]int // on a leader, the last index that each member has acknowledged
	commit int
}

// hasLostData reports whether the server lost its term or log entries in a rollback and has not
// recovered them yet.
func (s *simulatedServer) hasLostData() bool {
	return s.term < s.forgot.Term || s.lastLogPosition().Before(s.forgot.Log)
}

type simulation struct {
	*rand.Rand
	servers      []*simulatedServer
	acked        []int
	jobs         int
	numbers      int
	disabledRule string // the safety rule to disable: "places" or "return"
	lost         string
	events       []string
}

func (w *simulation) logEvent(format string, args ...any) {
	w.events = append(w.events, fmt.Sprintf(format, args...))
}

func newSimulation(seed uint64, disabledRule string) *simulation {
	w := &simulation{Rand: rand.New(rand.NewPCG(seed, 1)), disabledRule: disabledRule}
	var members []autopilot.Member
	for i := range 3 + 2*w.IntN(2) {
		id := fmt.Sprintf("s%d", i)
		members = append(members, autopilot.Member{ID: id, Addr: id, Voter: true})
	}
	for _, m := range members {
		at := w.newDirLocation(m.ID)
		w.servers = append(w.servers, &simulatedServer{at: at, diskState: diskState{id: m.ID, log: []logEntry{{members: members}}, home: at}})
	}
	for _, s := range w.servers {
		w.startServer(s)
	}
	return w
}

func (w *simulation) newDirLocation(host string) raftrecovery.DirLocation {
	w.numbers++
	return raftrecovery.DirLocation{Location: datadir.Location{Host: host, Path: "/d", FileID: fmt.Sprintf("f:%d", w.numbers)}}
}

// faultsAreMinority reports whether the servers that are down or have lost data are a minority.
func (w *simulation) faultsAreMinority() bool {
	leader := w.mostUpToDateServer()
	members, _ := leader.latestMembers()
	bad := 0
	for _, id := range voterIDs(members) {
		if !slices.ContainsFunc(w.servers, func(s *simulatedServer) bool { return s.id == id && s.up && !s.hasLostData() }) {
			bad++
		}
	}
	return bad <= (len(voterIDs(members))-1)/2
}

func (w *simulation) mostUpToDateServer() *simulatedServer {
	return slices.MaxFunc(w.servers, func(a, b *simulatedServer) int {
		if a.lastLogPosition().Before(b.lastLogPosition()) {
			return -1
		}
		return 1
	})
}

// startServer starts a server process. If its directory may be a copy, the server rejoins under a
// new ID, provided that a leader admits it.
func (w *simulation) startServer(s *simulatedServer) {
	if s.up {
		return
	}
	s.leads, s.commit, s.match = false, 0, nil
	if why := raftrecovery.CopyReason(s.home, s.at); why != "" && w.disabledRule != "places" {
		twin := slices.ContainsFunc(w.servers, func(o *simulatedServer) bool { return o.up && o.id == s.id })
		if !slices.ContainsFunc(w.servers, func(o *simulatedServer) bool { return w.leadsWithQuorum(o) }) || twin {
			return // The rejoin is rejected, and nothing changes.
		}
		w.numbers++
		s.diskState = diskState{id: fmt.Sprintf("n%d", w.numbers), former: s.id}
		w.logEvent("%s comes back as %s: it %s", s.former, s.id, why)
	}
	s.up, s.home, s.since = true, s.at, 0
	members, _ := s.latestMembers()
	s.rejoin = raftrecovery.NewRejoin(s.id, slices.DeleteFunc(voterIDs(members), func(id string) bool { return id == s.id }), time.Second, time.Minute)
	if w.disabledRule == "return" {
		s.since = time.Hour
	}
}

// leadsWithQuorum reports whether l is a leader that can still reach a majority.
func (w *simulation) leadsWithQuorum(l *simulatedServer) bool {
	if !l.up || !l.leads {
		return false
	}
	members, _ := l.latestMembers()
	n := 0
	for _, o := range w.servers {
		if o.up && slices.Contains(voterIDs(members), o.id) && o.term <= l.term {
			n++
		}
	}
	return n > len(voterIDs(members))/2
}

// deliverPeerStatus delivers the status of running servers to the servers that have just started.
func (w *simulation) deliverPeerStatus() {
	for _, s := range w.servers {
		if !s.up || len(s.rejoin.PendingVoters()) == 0 {
			continue
		}
		for _, o := range w.servers {
			if o.up && o != s {
				members, _ := o.latestMembers()
				s.rejoin.RecordPeerStatus(o.id, raftrecovery.PeerStatus{Term: o.term, Log: o.lastLogPosition(), Voters: voterIDs(members)})
			}
		}
	}
}

// expirePeerTimeout expires a restarted server's timeout for hearing from its peers. Its lost data
// and its unreachable peers both count as failures. The timeout does not expire while the other
// servers can elect a leader without this server.
func (w *simulation) expirePeerTimeout(s *simulatedServer) {
	if !s.up || !w.faultsAreMinority() {
		return
	}
	s.since = max(s.since, time.Second)
	if members, _ := s.latestMembers(); w.countRunningVoters(members, s) <= len(voterIDs(members))/2 {
		s.since = time.Hour
	}
}

func (w *simulation) countRunningVoters(members []autopilot.Member, except *simulatedServer) (n int) {
	for _, o := range w.servers {
		if o != except && o.up && slices.Contains(voterIDs(members), o.id) {
			n++
		}
	}
	return n
}

// runElection makes server c campaign for leadership.
func (w *simulation) runElection(c *simulatedServer) {
	members, _ := c.latestMembers()
	who := voterIDs(members)
	if !c.up || c.leads || !slices.Contains(who, c.id) || !c.rejoin.CanCampaign(c.since, c.lastLogPosition()) {
		return
	}
	c.term++
	c.votedIn, c.votedFor = c.term, c.id
	votes := map[string]bool{c.id: true}
	for _, v := range w.servers {
		if v == c || !v.up || !slices.Contains(who, v.id) || w.IntN(5) == 0 || v.term > c.term || !v.rejoin.CanVote(v.since, c.term, c.lastLogPosition()) {
			continue
		}
		if v.term < c.term {
			v.term, v.leads = c.term, false
		}
		if v.votedIn == c.term && v.votedFor != c.id || c.lastLogPosition().Before(v.lastLogPosition()) {
			continue
		}
		v.votedIn, v.votedFor = c.term, c.id
		votes[v.id] = true
	}
	if len(votes) <= len(who)/2 {
		return
	}
	c.leads, c.match, c.commit = true, map[string]int{}, 0
	w.logEvent("%s leads in term %d with %d votes of %d", c.id, c.term, len(votes), len(who))
	for _, job := range w.acked {
		if !slices.ContainsFunc(c.log, func(e logEntry) bool { return e.job == job }) {
			w.lost = fmt.Sprintf("%s leads in term %d without job %d, which was acknowledged", c.id, c.term, job)
		}
	}
	w.appendAndReplicate(c, logEntry{term: c.term})
}

// appendAndReplicate adds an entry to a leader's log, replicates the log to reachable followers,
// and commits the entries that a majority has.
func (w *simulation) appendAndReplicate(l *simulatedServer, e logEntry) {
	l.log = append(l.log, e)
	for _, f := range w.servers {
		if f == l || !f.up || w.IntN(4) == 0 {
			continue
		}
		members, _ := l.latestMembers()
		if !slices.ContainsFunc(members, func(m autopilot.Member) bool { return m.ID == f.id }) {
			continue
		}
		if f.term > l.term {
			l.leads = false
			return
		}
		if !f.rejoin.CanAcknowledge(f.since, l.term) {
			continue
		}
		f.term, f.leads, f.log = l.term, false, slices.Clone(l.log)
		l.match[f.id] = len(l.log)
	}
	members, _ := l.latestMembers()
	for at := len(l.log); at > l.commit && l.log[at-1].term == l.term; at-- {
		n := 0
		for _, id := range voterIDs(members) {
			if id == l.id || l.match[id] >= at {
				n++
			}
		}
		if n <= len(voterIDs(members))/2 {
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

// applyMembershipChange applies the autopilot's next membership change on leader l, one change at a
// time.
func (w *simulation) applyMembershipChange(l *simulatedServer) {
	members, at := l.latestMembers()
	if !w.leadsWithQuorum(l) || at > l.commit || l.commit == 0 {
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
	w.logEvent("%s changes the servers: %+v %s%s", l.id, c.AddOrUpdate, c.Remove, c.Reason)
	w.appendAndReplicate(l, logEntry{term: l.term, members: next})
}

// injectRandomFault applies a random fault or operator action to a server and its data directory.
func (w *simulation) injectRandomFault(s *simulatedServer) {
	switch w.IntN(10) {
	case 0, 1:
		s.up = false
	case 2: // All servers lose power.
		for _, o := range w.servers {
			o.up = false
		}
	case 3, 4: // The directory is rolled back in place.
		if s.up || len(s.past) == 0 || s.hasLostData() {
			return
		}
		prev := s.diskState
		s.diskState = s.past[w.IntN(len(s.past))].clone()
		s.forgot = raftrecovery.PeerStatus{Term: prev.term, Log: prev.lastLogPosition()}
		if prev.id != s.id { // The server has since taken a new ID, and the rollback destroys that identity.
			s.forgot = raftrecovery.PeerStatus{}
		}
		if !w.majorityHasData() {
			s.diskState, s.forgot = prev, raftrecovery.PeerStatus{}
			return
		}
		w.logEvent("%s is put back from %+v to %+v", s.id, prev.lastLogPosition(), s.lastLogPosition())
	case 5: // The current or an earlier state of the directory is copied to another location.
		if len(w.servers) < 9 {
			from := s.clone()
			if len(s.past) > 0 && w.IntN(2) == 0 {
				from = s.past[w.IntN(len(s.past))].clone()
			}
			w.servers = append(w.servers, &simulatedServer{diskState: from, at: w.newDirLocation("copy")})
			w.logEvent("%s is copied", s.id)
		}
	default:
		s.past = append(s.past, s.clone())
	}
}

// majorityHasData reports whether a majority of the servers has not lost data.
func (w *simulation) majorityHasData() bool {
	members, _ := w.mostUpToDateServer().latestMembers()
	n := 0
	for _, s := range w.servers {
		if s.hasLostData() {
			n++
		}
	}
	return n <= (len(voterIDs(members))-1)/2
}

func (w *simulation) simulateRandomHistory() (violation string) {
	for range stepsPerHistory {
		s := w.servers[w.IntN(len(w.servers))]
		w.deliverPeerStatus()
		switch w.IntN(16) {
		case 0:
			w.injectRandomFault(s)
		case 1, 2, 3, 4:
			w.startServer(s)
		case 5:
			w.expirePeerTimeout(s)
		case 6, 7:
			w.runElection(s)
		case 8, 9:
			w.applyMembershipChange(s)
		default:
			if s.up && s.leads {
				w.jobs++
				w.appendAndReplicate(s, logEntry{term: s.term, job: w.jobs})
			}
		}
		if w.lost != "" {
			return w.lost
		}
	}
	return ""
}

// TestRecoveryNeverLosesAcknowledgedJob runs random histories. Every leader must have all jobs that
// were acknowledged before its election.
func TestRecoveryNeverLosesAcknowledgedJob(t *testing.T) {
	first := *firstSeed
	if first == 0 {
		first = uint64(time.Now().UnixNano())
	}
	acked, renewed := 0, 0
	for i := range uint64(*historyCount) {
		w := newSimulation(first+i, "")
		if lost := w.simulateRandomHistory(); lost != "" {
			for _, line := range w.events {
				t.Log(line)
			}
			t.Fatalf("the simulation lost an acknowledged job: %s; repeat with -rejoin.runs=1 -rejoin.seed=%d", lost, first+i)
		}
		acked += len(w.acked)
		for _, s := range w.servers {
			if s.former != "" {
				renewed++
			}
		}
	}
	t.Logf("%d histories from seed %d on: %d jobs acknowledged, %d copies came back as new servers", *historyCount, first, acked, renewed)
	if acked < *historyCount || *historyCount > 100 && renewed == 0 {
		t.Errorf("%d histories acknowledged %d jobs and rejoined %d copies, want at least one job per history and one rejoined copy", *historyCount, acked, renewed)
	}
}

// In this history, a server votes for a new leader, is restored to an earlier time, and then
// receives a job from the deposed leader.
func TestDeposedLeaderCannotCommitThroughRestoredServer(t *testing.T) {
	if lost := newSimulation(1798405346684715040, "").simulateRandomHistory(); lost != "" {
		t.Errorf("the simulation reported %q, want no acknowledged job lost", lost)
	}
}

// TestSimulationLosesJobsIfAnySafetyRuleIsDisabled disables each safety rule in turn, to prove that
// the random histories exercise that rule.
func TestSimulationLosesJobsIfAnySafetyRuleIsDisabled(t *testing.T) {
	for _, rule := range []string{"places", "return"} {
		lost := 0
		for i := range uint64(500) {
			if newSimulation(i, rule).simulateRandomHistory() != "" {
				lost++
			}
		}
		if lost == 0 {
			t.Errorf("the simulation without the safety rule %s lost no job in 500 histories, want at least one loss", rule)
		}
		t.Logf("without %s %d of 500 histories lose a job", rule, lost)
	}
}
