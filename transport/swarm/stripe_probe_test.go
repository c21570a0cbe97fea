package swarm

import (
	"slices"
	"testing"
	"time"
)

func TestStripesStayOnlyIfTheyRaiseTheRate(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		name            string
		single, striped int64 // MiB per second
		size            int64 // MiB
		offered         bool
		want            []time.Duration // times at which the stripes open and close
	}{
		{"limit per flow", 100, 800, 1 << 20, true, []time.Duration{250 * time.Millisecond}},
		{"full link", 100, 105, 1 << 20, true, []time.Duration{250 * time.Millisecond, 1250 * time.Millisecond, 31250 * time.Millisecond, 32250 * time.Millisecond}},
		{"no offer", 100, 800, 1 << 20, false, nil},
		{"small content", 8, 64, 100, true, nil},
		{"short transfer", 1000, 8000, 2000, true, nil},
	} {
		var (
			p        stripeProbe
			received int64
			changes  []time.Duration
		)
		for at := time.Duration(0); at < 40*time.Second && received < c.size*mib; at += pollInterval {
			if was := p.active; p.update(time.Unix(1, 0).Add(at), received, c.size*mib-received, c.offered) != was {
				changes = append(changes, at)
			}
			rate := c.single
			if p.active {
				rate = c.striped
			}
			received += rate * mib / int64(time.Second/pollInterval)
		}
		if !slices.Equal(changes, c.want) {
			t.Errorf("%s: the probe toggled striping at %v, want %v", c.name, changes, c.want)
		}
	}
}

func TestStripeAddressesExcludeTheReceiversOwnHost(t *testing.T) {
	got := stripeAddrs("10.0.0.7:7301", []string{"10.0.0.7", "10.1.0.7", "fd00::7", "127.0.0.1", "169.254.1.1", "0.0.0.0", "node7"})
	if want := []string{"10.0.0.7:7301", "10.1.0.7:7301", "[fd00::7]:7301"}; !slices.Equal(got, want) {
		t.Errorf("stripeAddrs() = %v, want %v", got, want)
	}
}

func TestRecentMaxForgetsOldSamples(t *testing.T) {
	var m recentMax
	for _, c := range []struct {
		ms           int64
		sample, want float64
	}{{0, 9, 9}, {50, 2, 9}, {120, 3, 9}, {230, 1, 3}, {900, 2, 2}} {
		if got := m.add(time.UnixMilli(c.ms), c.sample); got != c.want {
			t.Errorf("add() at %d ms = %v, want %v", c.ms, got, c.want)
		}
	}
}
