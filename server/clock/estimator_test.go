package clock

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

const startTime = 56 * 365 * 24 * time.Hour // the test's start time, relative to the Unix epoch

// simulatedCluster simulates a leader and other cluster members. Their clocks are correct unless
// wrong has an offset for them.
type simulatedCluster struct {
	t      *testing.T
	a      timeEstimator
	passed time.Duration
	wrong  map[string]time.Duration // clock offset by member; the key "own" is the leader
}

func (r *simulatedCluster) leaderClock() clockReading {
	return clockReading{wall: startTime + r.passed + r.wrong["own"], mono: r.passed}
}

func (r *simulatedCluster) recordPeerClocks() {
	for who, by := range r.wrong {
		if who != "own" {
			r.a.recordReading(who, clockReading{wall: startTime + r.passed + by, mono: r.passed})
		}
	}
}

// runScript runs a script that has one command per line. "b is +24h" sets a member's clock offset,
// "leads after -1m" starts a term after an entry with that time, and "1h passes" advances time.
// "now 1h", "ahead 24h" and "skipped 24h" check the estimator's results to the second. The times in
// "now" and "leads after" are relative to startTime.
func (r *simulatedCluster) runScript(script string) {
	for _, line := range strings.Split(strings.TrimSpace(script), "\n") {
		words := strings.Fields(line)
		d, err := time.ParseDuration(words[len(words)-1])
		if words[len(words)-1] == "passes" {
			d, err = time.ParseDuration(words[0])
		}
		if err != nil {
			r.t.Fatalf("script line %q has an invalid duration: %v", line, err)
		}
		want := func(got time.Duration) {
			if got.Round(time.Second) != d {
				r.t.Errorf("script line %q: the estimator returned %s, want %s", strings.TrimSpace(line), got, d)
			}
		}
		switch {
		case words[len(words)-1] == "passes":
			for end := r.passed + d; r.passed < end; { // The leader writes entries continuously.
				r.passed = min(r.passed+10*time.Second, end)
				r.recordPeerClocks()
				r.a.clusterTime(r.leaderClock())
			}
		case words[1] == "is":
			r.wrong[words[0]] = d
			r.recordPeerClocks()
		case words[0] == "leads":
			r.a.startTerm(startTime+d, r.leaderClock())
		case words[0] == "now":
			want(r.a.clusterTime(r.leaderClock()) - startTime)
		case words[0] == "ahead":
			want(r.a.localSkew(r.leaderClock()))
		case words[0] == "skipped":
			want(r.a.jumpedSince(0))
		default:
			r.t.Fatalf("script line %q has an unknown command", line)
		}
	}
}

func TestClusterTimeFollowsMajorityOfClocks(t *testing.T) {
	for name, script := range map[string]string{
		"the leader's clock jumps a day ahead and back": `
			b is 0s
			c is 0s
			leads after -1m
			now 0s
			1m passes
			own is 24h
			10m passes
			now 11m
			ahead 24h
			own is 0s
			1m passes
			now 12m
			ahead 0s
			skipped 0s`,
		"it is a day behind": `
			b is 0s
			c is 0s
			own is -24h
			leads after -1m
			now 0s
			5m passes
			now 5m
			ahead -24h`,
		"who is elected is a day ahead, and one other is left": `
			b is 0s
			own is 24h
			leads after -2s
			1m passes
			now 1m
			ahead 24h`,
		"the cluster was off for 40 days": `
			b is 0s
			c is 0s
			leads after -960h
			now 0s
			skipped 0s`,
		"few agents are wrong": `
			b is 0s
			c is 0s
			n-1 is 1h
			n-2 is -24h
			leads after -1s
			1m passes
			now 1m
			ahead 0s`,
		"an earlier leader was an hour ahead: time goes on a tenth slower until it is right": `
			b is 0s
			leads after 1h
			10m passes
			now 1h9m
			9h50m passes
			now 10h
			1h passes
			now 11h`,
		"clocks that differ by seconds are one": `
			b is 20s
			c is 20s
			leads after -1s
			now 0s
			ahead 0s`,
		"a lone host's clock is set forward: what runs keeps the rest of its time limit": `
			own is -3h
			leads after -3h
			1m passes
			now -2h59m
			own is 0s
			1m passes
			now 2m
			skipped 3h
			ahead 0s`,
	} {
		t.Run(name, func(t *testing.T) { (&simulatedCluster{t: t, wrong: map[string]time.Duration{}}).runScript(script) })
	}
}

// TestClusterTimeIsMonotonicUnderClockJumps sets clocks at random. Cluster time must never go
// backward, and must not run ahead while a majority of the clocks is correct.
func TestClusterTimeIsMonotonicUnderClockJumps(t *testing.T) {
	for seed := range uint64(200) {
		rnd := rand.New(rand.NewPCG(seed, 1))
		r := &simulatedCluster{t: t, wrong: map[string]time.Duration{"own": 0, "b": 0, "c": 0, "d": 0, "e": 0}}
		r.recordPeerClocks()
		r.a.startTerm(startTime-time.Minute, r.leaderClock())
		last := time.Duration(0)
		for range 200 {
			r.passed += time.Duration(rnd.Int64N(int64(20 * time.Second)))
			for _, who := range []string{"own", "b"} {
				if rnd.IntN(5) == 0 {
					r.wrong[who] = time.Duration(rnd.Int64N(int64(96*time.Hour))) - 48*time.Hour
				}
			}
			r.recordPeerClocks()
			got := r.a.clusterTime(r.leaderClock())
			if got < last || got > startTime+r.passed+MaxSkew {
				t.Fatalf("seed %d: clusterTime() after %s = startTime + %s, want at least the previous %s and at most MaxSkew ahead", seed, r.passed, got-startTime, last-startTime)
			}
			last = got
		}
	}
}
