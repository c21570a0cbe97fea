package liveness

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	pb "llmos/proto/llmos/v1"
)

const (
	leaseModeAct = pb.LeaseMode_LEASE_MODE_ACT
	second       = time.Second
)

func drawSimulation(t *rapid.T) *simulation {
	return newSimulation(t, rapid.Uint64().Draw(t, "seed"), leaseModeAct, rapid.IntRange(2, 6).Draw(t, "hosts"), rapid.IntRange(1, 2).Draw(t, "each"))
}

func drawDuration(t *rapid.T, label string, least, most time.Duration) time.Duration {
	return time.Duration(rapid.Int64Range(int64(least/tickInterval), int64(most/tickInterval)).Draw(t, label)) * tickInterval
}

func drawFault(t *rapid.T, w *simulation, longest time.Duration, kinds ...string) injectedFault {
	return injectedFault{Kind: rapid.SampledFrom(kinds).Draw(t, "kind"), Hosts: rapid.UintRange(1, 1<<len(w.hosts)-1).Draw(t, "on"),
		From: drawDuration(t, "from", 6*second, 25*second), For: drawDuration(t, "for", tickInterval, longest)}
}

// TestRankIsMarkedLostOnlyAfterLeaseExpires injects random faults. A rank that is marked lost must
// have had no lease for a second, and must never get one again. One host is unreachable for about
// the lease duration, because races are most likely there.
func TestRankIsMarkedLostOnlyAfterLeaseExpires(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := drawSimulation(t)
		w.faults = []injectedFault{{rapid.SampledFrom([]string{"alone", "stopped"}).Draw(t, "silence"), 1, 8 * second, 8*second + drawDuration(t, "more", 0, 8*second)}}
		for range rapid.IntRange(0, 6).Draw(t, "faults") {
			w.faults = append(w.faults, drawFault(t, w, 25*second,
				"slow log", "lingers", "cut from servers", "slow", "no servers", "alone", "stopped", "rack", "no udp", "fails", "finishes"))
		}
		w.runUntil(50 * second)
	})
}

// TestConnectedGangSurvivesServerOutage checks that ranks that can reach each other are neither
// marked lost nor suspended, even if the outage lasts longer than lost_after.
func TestConnectedGangSurvivesServerOutage(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := drawSimulation(t)
		for range rapid.IntRange(1, 5).Draw(t, "faults") {
			w.faults = append(w.faults, drawFault(t, w, 70*second, "cut from servers", "no servers", "slow log", "finishes"))
		}
		for w.now < 100*second {
			w.runUntil(w.now + second)
			for _, s := range w.shims {
				if w.lostAt > 0 || s.Member != nil && s.Deadline() <= w.now+s.skew {
					t.Fatalf("at %s, task %s has no lease or a rank is marked lost (at %s), want every rank to keep its lease", w.now, s.task, w.lostAt)
				}
			}
		}
	})
}

// TestUnreachableHostsAreMarkedLostInTenSeconds includes a rack failure, in which all ranks of the
// rack must be marked lost together.
func TestUnreachableHostsAreMarkedLostInTenSeconds(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := drawSimulation(t)
		f := injectedFault{rapid.SampledFrom([]string{"alone", "stopped", "rack"}).Draw(t, "kind"), 1 << rapid.IntRange(0, len(w.hosts)-1).Draw(t, "host"),
			drawDuration(t, "from", 6*second, 20*second), time.Hour}
		if len(w.hosts) >= 4 && rapid.Bool().Draw(t, "two") {
			f.Hosts = 3
		}
		w.faults = []injectedFault{f}
		w.runUntil(f.From + 10*second + tickInterval)
		for _, s := range w.shims {
			if lost := w.log.State().Task(s.task).State == pb.TaskState_TASK_STATE_LOST; lost != w.hasFault(f.Kind, s.host) {
				t.Fatalf("task %s is marked lost = %v, want %v", s.task, lost, !lost)
			}
		}
	})
}

func TestTimeToDetectLostRankDependsOnFaultAndLeaseMode(t *testing.T) {
	for _, c := range []struct {
		name     string
		mode     pb.LeaseMode
		faults   []injectedFault
		from, to time.Duration // range for the time of the loss; 0 means that no rank is lost
	}{
		{"a pause is forgiven", leaseModeAct, []injectedFault{{"stopped", 1, 10 * second, 7 * second}}, 0, 0},
		{"a switch starts again", leaseModeAct, []injectedFault{{"alone", 15, 10 * second, 40 * second}}, 0, 0},
		{"an agent stays away", leaseModeAct, []injectedFault{{"cut from servers", 1, 10 * second, time.Hour}}, 0, 0},
		{"the leader stands in for witnesses", leaseModeAct, []injectedFault{{"no udp", 15, 10 * second, time.Hour}}, 0, 0},
		{"the witnesses have failed first", leaseModeAct, []injectedFault{{"stopped", 1, 10 * second, time.Hour}, {"fails", 14, 12 * second, time.Hour}}, 21 * second, 26 * second},
		{"the leader is new", leaseModeAct, []injectedFault{{"stopped", 1, 10 * second, time.Hour}, {"no servers", 0, 12 * second, 3 * second}}, 23 * second, 26 * second},
		{"all hosts are gone", leaseModeAct, []injectedFault{{"stopped", 15, 10 * second, time.Hour}}, 310 * second, 341 * second},
		{"it never had a lease", leaseModeAct, []injectedFault{{"no udp", 15, 0, time.Hour}, {"stopped", 1, 10 * second, time.Hour}}, 69 * second, 71 * second},
		{"it only reports", 0, []injectedFault{{"stopped", 1, 10 * second, time.Hour}}, 69 * second, 71 * second},
	} {
		w := newSimulation(t, 1, c.mode, 4, 1)
		w.faults = c.faults
		if w.runUntil(400 * second); w.lostAt < c.from || w.lostAt > c.to {
			t.Errorf("%s: the first rank was marked lost at %s, want between %s and %s", c.name, w.lostAt, c.from, c.to)
		}
		for _, s := range w.shims {
			if c.to == 0 && s.Deadline() < w.now+s.skew {
				t.Errorf("%s: task %s has no lease at the end, want a valid lease", c.name, s.task)
			}
		}
	}
}

func TestLeaseStatusAndEventsDescribeFaults(t *testing.T) {
	w := newSimulation(t, 1, pb.LeaseMode_LEASE_MODE_UNSPECIFIED, 3, 2)
	w.faults = []injectedFault{{"stopped", 2, 10 * second, 20 * second}, {"cut from servers", 4, 40 * second, 20 * second}}
	unbound := newSimulation(t, 1, leaseModeAct, 2, 1)
	unbound.faults = []injectedFault{{"no udp", 3, 0, time.Hour}}
	for _, c := range []struct {
		w    *simulation
		at   time.Duration
		want string
	}{
		{w, 9 * second, " / "},
		{w, 25 * second, "node n-1 has been unreachable from both the servers and the job's other nodes for 15s / the node's ranks will be replaced after 1m0s; with lease: act in the job file, they would be replaced after 9s"},
		{w, 39 * second, " / "},
		{w, 55 * second, "node n-2 has been unreachable from the servers for 15s, but the job's other nodes still receive heartbeats from rank 4 on that node / the node's ranks will still be replaced after 1m0s; with lease: act in the job file, they would keep running"},
		{unbound, 40 * second, "fast failure detection (lease) is inactive for 2 ranks, such as rank 0 on n-0: the job's other nodes do not respond to heartbeats / " +
			"allow UDP traffic between the nodes; until then, llmos waits for the lost_after timeout before replacing an unreachable node"},
	} {
		if c.w.runUntil(c.at); c.w.explainJob() != c.want {
			t.Errorf("Explain() at %s = %q, want %q", c.at, c.w.explainJob(), c.want)
		}
	}
	want := []string{"node n-1 has been unreachable from both the servers and the job's other nodes for 9s; with lease: act in the job file, the node's ranks would be replaced now",
		"node n-1 is reachable again; with lease: act in the job file, the attempt would have been stopped"}
	if !slices.Equal(w.leaseEvents(), want) || w.lostAt != 0 {
		t.Errorf("lease events = %q with a rank lost at %s, want %q and no lost rank", w.leaseEvents(), w.lostAt, want)
	}
}

// TestLeaseMessagesPerRankDoNotGrowWithGangSize checks that each rank of a large gang sends only a
// few messages per second. A gang on a single host, or with leases turned off, has no lease.
func TestLeaseMessagesPerRankDoNotGrowWithGangSize(t *testing.T) {
	w := newSimulation(t, 1, leaseModeAct, 256, 1)
	w.runUntil(6 * second)
	w.sent = 0
	if w.runUntil(16 * second); w.sent > 256*(10*6+1) {
		t.Errorf("256 ranks sent %d messages in 10 s, want at most %d", w.sent, 256*(10*6+1))
	}
	for _, w := range []*simulation{newSimulation(t, 1, leaseModeAct, 1, 4), newSimulation(t, 1, pb.LeaseMode_LEASE_MODE_OFF, 4, 1)} {
		if mode := TaskLeaseMode(w.log.State(), w.log.State().Task(w.shims[0].task)); mode != pb.LeaseMode_LEASE_MODE_UNSPECIFIED {
			t.Errorf("TaskLeaseMode() for a gang on %d hosts = %s, want no lease", len(w.hosts), mode)
		}
	}
}
