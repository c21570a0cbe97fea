package clock

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

const noon = 56 * 365 * 24 * time.Hour // the test's start time, relative to the Unix epoch

// room simulates a leader and other cluster members. Their clocks are correct unless wrong has an
// offset for them.
type room struct {
	t      *testing.T
	a      timeEstimator
	passed time.Duration
	wrong  map[string]time.Duration // clock offset by member; the key "own" is the leader
}

func (r *room) now() clockReading {
	return clockReading{wall: noon + r.passed + r.wrong["own"], mono: r.passed}
}

func (r *room) hear() {
	for who, by := range r.wrong {
		if who != "own" {
			r.a.recordReading(who, clockReading{wall: noon + r.passed + by, mono: r.passed})
		}
	}
}

// play runs a script that has one command per line. "b is +24h" sets a member's clock offset,
// "leads after -1m" starts a term after an entry with that time, and "1h passes" advances time.
// "now 1h", "ahead 24h" and "skipped 24h" check the estimator's results to the second. The times in
// "now" and "leads after" are relative to noon.
func (r *room) play(script string) {
	for _, line := range strings.Split(strings.TrimSpace(script), "\n") {
		words := strings.Fields(line)
		d, err := time.ParseDuration(words[len(words)-1])
		if words[len(words)-1] == "passes" {
			d, err = time.ParseDuration(words[0])
		}
		if err != nil {
			r.t.Fatalf("%s: %v", line, err)
		}
		want := func(got time.Duration) {
			if got.Round(time.Second) != d {
				r.t.Errorf("%s: it is %s", strings.TrimSpace(line), got)
			}
		}
		switch {
		case words[len(words)-1] == "passes":
			for end := r.passed + d; r.passed < end; { // The leader writes entries continuously.
				r.passed = min(r.passed+10*time.Second, end)
				r.hear()
				r.a.clusterTime(r.now())
			}
		case words[1] == "is":
			r.wrong[words[0]] = d
			r.hear()
		case words[0] == "leads":
			r.a.startTerm(noon+d, r.now())
		case words[0] == "now":
			want(r.a.clusterTime(r.now()) - noon)
		case words[0] == "ahead":
			want(r.a.localSkew(r.now()))
		case words[0] == "skipped":
			want(r.a.jumpedSince(0))
		default:
			r.t.Fatalf("%q is no line", line)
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
		t.Run(name, func(t *testing.T) { (&room{t: t, wrong: map[string]time.Duration{}}).play(script) })
	}
}

// TestClusterTimeIsMonotonicUnderClockJumps sets clocks at random. Cluster time must never go
// backward, and must not run ahead while a majority of the clocks is correct.
func TestClusterTimeIsMonotonicUnderClockJumps(t *testing.T) {
	for seed := range uint64(200) {
		rnd := rand.New(rand.NewPCG(seed, 1))
		r := &room{t: t, wrong: map[string]time.Duration{"own": 0, "b": 0, "c": 0, "d": 0, "e": 0}}
		r.hear()
		r.a.startTerm(noon-time.Minute, r.now())
		last := time.Duration(0)
		for range 200 {
			r.passed += time.Duration(rnd.Int64N(int64(20 * time.Second)))
			for _, who := range []string{"own", "b"} {
				if rnd.IntN(5) == 0 {
					r.wrong[who] = time.Duration(rnd.Int64N(int64(96*time.Hour))) - 48*time.Hour
				}
			}
			r.hear()
			got := r.a.clusterTime(r.now())
			if got < last || got > noon+r.passed+MaxSkew {
				t.Fatalf("seed %d: after %s it is %s since noon, and was %s", seed, r.passed, got-noon, last-noon)
			}
			last = got
		}
	}
}
