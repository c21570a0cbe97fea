package netgroup

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// world runs a Tracker against a model of the network, in simulated time.
type world struct {
	t       *testing.T
	tracker *Tracker
	now     time.Duration
	members []Member
	site    map[string]int     // by node ID
	blocked map[[2]string]bool // connections that fail inside a site
	mute    map[string]bool    // agents that report no results
	stored  map[string]string  // groups, as in the replicated state

	probes, moves, groups int
}

func newWorld(t *testing.T) *world {
	w := &world{t: t, site: map[string]int{}, blocked: map[[2]string]bool{}, mute: map[string]bool{}, stored: map[string]string{}}
	w.changeLeader()
	return w
}

func (w *world) changeLeader() {
	w.tracker = NewTracker(func(string) string {
		w.groups++
		return fmt.Sprint("g", w.groups)
	})
	for _, m := range slices.Backward(w.members) {
		w.tracker.Add(m, w.stored[m.ID])
	}
}

func (w *world) add(site int, m Member) {
	if m.Addr == "" {
		m.Addr = fmt.Sprintf("192.168.%d.%d:7301", len(w.members)/250, len(w.members)%250)
	}
	w.members = append(w.members, m)
	w.site[m.ID] = site
	w.tracker.Add(m, "")
}

func (w *world) addSite(site int, ids ...string) {
	for _, id := range ids {
		w.add(site, Member{ID: id})
	}
}

func (w *world) remove(id string) {
	w.members = slices.DeleteFunc(w.members, func(m Member) bool { return m.ID == id })
	delete(w.site, id)
	w.tracker.Remove(id)
}

// run answers every probe at once, and advances the time by d.
func (w *world) run(d time.Duration) {
	end := w.now + d
	for {
		output := w.tracker.Advance(w.now)
		if len(w.tracker.inFlight) > MaxProbes {
			w.t.Fatalf("%d probes are in flight, want at most %d", len(w.tracker.inFlight), MaxProbes)
		}
		w.probes += len(output.Probes)
		w.moves += len(output.Moved)
		for _, id := range output.Moved {
			w.stored[id] = w.tracker.Group(id)
		}
		for _, p := range output.Probes {
			if !w.mute[p.From] {
				reached := w.site[p.From] == w.site[p.To.ID] && !w.blocked[[2]string{p.From, p.To.ID}]
				w.tracker.HandleResult(p.From, p.ID, reached, w.now)
			}
		}
		if len(output.Probes) > 0 {
			continue
		}
		next := w.tracker.NextWakeup()
		if next == 0 || next > end {
			w.now = end
			return
		}
		w.now = next
	}
}

// checkGroups fails unless the groups are exactly the sites.
func (w *world) checkGroups() {
	w.t.Helper()
	siteOf, groupOf := map[string]int{}, map[int]string{}
	for _, m := range w.members {
		site, group := w.site[m.ID], w.stored[m.ID]
		if other, known := siteOf[group]; group == "" || known && other != site {
			w.t.Fatalf("node %s of site %d is in group %q, which belongs to site %d", m.ID, site, group, other)
		}
		if other, known := groupOf[site]; known && other != group {
			w.t.Fatalf("node %s is in group %q, but its site %d has group %q", m.ID, group, site, other)
		}
		siteOf[group], groupOf[site] = site, group
	}
}

func TestProbesGrowLinearly(t *testing.T) {
	const nodes = 2000
	const maxPerRound = 10 // average probes of one node
	router := func(site int) string { return fmt.Sprint("203.0.113.", site) }
	for _, c := range []struct {
		name   string
		member func(i int) (site int, m Member)
	}{
		{"one site", func(int) (int, Member) { return 0, Member{PublicHost: router(0)} }},
		{"one site with many public addresses", func(i int) (int, Member) { return 0, Member{PublicHost: router(i)} }},
		{"pairs with the same subnet and zone", func(i int) (int, Member) {
			return i / 2, Member{Addr: fmt.Sprintf("192.168.1.%d:7301", i%2), PublicHost: router(i / 2), Zone: "lab"}
		}},
		{"zones behind one public address", func(i int) (int, Member) {
			return i % 20, Member{Addr: fmt.Sprintf("192.168.1.%d:7301", i/20), PublicHost: router(0), Zone: fmt.Sprint(i % 20)}
		}},
		{"isolated nodes behind one public address", func(i int) (int, Member) { return i, Member{PublicHost: router(0)} }},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorld(t)
			for i := range nodes {
				site, m := c.member(i)
				m.ID = fmt.Sprint("n", i)
				w.add(site, m)
			}
			w.run(0)
			w.checkGroups()
			t.Logf("the first round sent %d probes", w.probes)
			if w.probes > nodes*maxPerRound {
				t.Errorf("the first round sent %d probes, want at most %d", w.probes, nodes*maxPerRound)
			}

			const rounds = 10
			w.probes, w.moves = 0, 0
			w.changeLeader()
			w.run((rounds - 1) * CheckInterval)
			t.Logf("%d later rounds sent %d probes", rounds, w.probes)
			if w.probes > rounds*nodes*maxPerRound/2 || w.moves > 0 {
				t.Errorf("a new leader sent %d probes and moved %d nodes, want at most %d and 0",
					w.probes, w.moves, rounds*nodes*maxPerRound/2)
			}
		})
	}
}

func TestMisleadingHintsOnlyDelayGroups(t *testing.T) {
	w := newWorld(t)
	for i := range 40 {
		w.add(i%10, Member{ID: fmt.Sprint("n", i), PublicHost: fmt.Sprint(i / 10), Zone: fmt.Sprint(i / 10)})
	}
	w.run(3 * time.Hour)
	w.checkGroups()
}

func TestGroupOutlivesItsRepresentatives(t *testing.T) {
	w := newWorld(t)
	w.addSite(1, "a", "b", "c")
	w.run(0)
	group := w.stored["c"]
	w.addSite(1, "d")
	probe := w.tracker.Advance(w.now).Probes[0]
	w.remove("a")
	w.remove("b")
	w.tracker.HandleResult(probe.From, probe.ID, false, w.now)
	w.run(0)
	if w.stored["c"] != group || w.stored["d"] != group {
		t.Errorf("the groups are %v, want c and d in %s", w.stored, group)
	}
}

func TestGroupsFollowTheNetwork(t *testing.T) {
	ids := []string{"a", "b", "c", "d", "e"}
	for split := range 1 << len(ids) {
		w := newWorld(t)
		w.addSite(0, ids...)
		w.run(0)
		for i, id := range ids {
			w.site[id] = split >> i & 1
		}
		w.run(3 * CheckInterval)
		w.checkGroups()
		clear(w.site)
		w.run(10 * CheckInterval)
		w.checkGroups()
	}
}

func TestNodeMustReachBothRepresentativesInBothDirections(t *testing.T) {
	for _, blocked := range [][2]string{{"c", "a"}, {"a", "c"}, {"c", "b"}, {"b", "c"}} {
		w := newWorld(t)
		w.blocked[blocked] = true
		w.addSite(1, "a", "b", "c")
		w.run(10 * CheckInterval)
		if w.stored["a"] != w.stored["b"] || w.stored["c"] == w.stored["a"] {
			t.Errorf("without a connection from %s to %s, the groups are %v, want only a and b together", blocked[0], blocked[1], w.stored)
		}
	}
}

func TestMissingResultsChangeNoGroup(t *testing.T) {
	w := newWorld(t)
	w.addSite(1, "a", "b", "c")
	w.run(0)
	w.moves = 0
	w.mute["a"] = true
	w.run(10 * CheckInterval)
	if w.moves > 0 {
		t.Errorf("%d nodes moved, want 0", w.moves)
	}
}

func TestOnlyTheProberCanReportAResult(t *testing.T) {
	w := newWorld(t)
	w.addSite(1, "a")
	w.addSite(2, "b")
	probe := w.tracker.Advance(0).Probes[0]
	w.tracker.HandleResult(probe.To.ID, probe.ID, true, 0)
	if output := w.tracker.Advance(0); len(output.Probes)+len(output.Moved) > 0 {
		t.Errorf("the result of another node caused %+v, want nothing", output)
	}
}
