package autopilot

import (
	"slices"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

func TestUpgradePlanWaitsUntilAllServersSupportNewVersion(t *testing.T) {
	server := func(id string, change func(*ServerVersion)) ServerVersion {
		s := ServerVersion{ID: id, Addr: id + ":7300", BinaryVersion: "1.1", Reachable: true, MaxStateVersion: 6, SupportedFor: 30 * time.Hour}
		if change != nil {
			change(&s)
		}
		return s
	}
	a, b := server("a", nil), server("b", nil)
	for _, c := range []struct {
		name            string
		inForce, newest uint32
		third           ServerVersion
		next            uint32
		in              time.Duration // time until the automatic upgrade; -1 if there is none
		held            bool
		waits           string
	}{
		{"all upgraded long ago", 5, 6, server("c", nil), 6, 0, false, ""},
		{"nothing to raise", 6, 6, server("c", func(s *ServerVersion) { s.Reachable = false }), 6, -1, false, ""},
		{"a day from the last one on", 5, 6, server("c", func(s *ServerVersion) { s.SupportedFor = time.Hour }), 6, 23 * time.Hour, false, ""},
		{"one clock a year ahead", 5, 6, server("c", func(s *ServerVersion) { s.SupportedFor = 365 * 24 * time.Hour }), 6, 0, false, ""},
		{"held", 5, 6, server("c", func(s *ServerVersion) { s.Held = true }), 6, -1, true, ""},
		{"one of the release before", 5, 6, server("c", func(s *ServerVersion) { s.BinaryVersion, s.MaxStateVersion = "1.0", 5 }),
			5, -1, false,
			"server c at c:7300 runs llmos 1.0, which supports only state versions up to 5"},
		{"one is away", 5, 6, server("c", func(s *ServerVersion) { s.Reachable = false }), 5, -1, false,
			"server c at c:7300 is unreachable and may run an older llmos version"},
		{"as far as the oldest can follow", 5, 8, server("c", func(s *ServerVersion) { s.MaxStateVersion = 7 }), 6, 0, false, ""},
	} {
		u := PlanUpgrade(c.inForce, c.newest, []ServerVersion{a, b, c.third}, Agents{Nodes: slices.Values([]*pb.Node{})})
		in := c.in.Milliseconds()
		if c.in < 0 {
			in = -1
		}
		if u.StateVersion != c.inForce || u.StateVersionNext != c.next || u.RaiseInMs != in || u.Held != c.held || u.WaitsFor != c.waits {
			t.Errorf("%s: PlanUpgrade() = %v, want version %v, next version %v, raise in %d ms, held = %v and waiting for %q", c.name, u, c.inForce, c.next, in, c.held, c.waits)
		}
		if can := u.StateVersionNext > u.StateVersion; can == (c.waits != "" || c.newest == c.inForce) || (UpgradeHint(u) == "") != (c.newest == c.inForce) {
			t.Errorf("%s: UpgradeHint() = %q and upgrade possible = %v, want a hint only below the newest version, and an upgrade only if no server blocks it", c.name, UpgradeHint(u), can)
		}
	}
	if h := UpgradeHint(&pb.Upgrade{WaitsFor: "x"}); !strings.Contains(h, "llmos server rm") {
		t.Errorf("UpgradeHint() = %q, want it to mention llmos server rm", h)
	}
}
