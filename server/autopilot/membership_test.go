package autopilot

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// parseObservation parses an Observation from text that has one word per server, such as
// "b:v+9@b1". After the server ID, "v" means voter, "n" non-voter and "-" not a member. Next, "+"
// means healthy and "!" unhealthy, followed by the number of seconds in that state. "@addr" is the
// server's gossip address; a bare "@" means that it has none.
func parseObservation(text string) Observation {
	s := Observation{Self: "a", GossipAddrs: map[string]string{}, Health: map[string]ServerHealth{}, LastIndex: 1000, StableAfter: 10 * time.Second, DeadAfter: 600 * time.Second}
	for _, word := range strings.Fields(text) {
		var id, kind, where string
		var seconds int
		var ok byte
		parts := strings.SplitN(word, "@", 2)
		where = parts[1]
		head := strings.SplitN(parts[0], ":", 2)
		id, kind = head[0], head[1][:1]
		ok = head[1][1]
		fmt.Sscanf(head[1][2:], "%d", &seconds)
		if kind != "-" {
			s.Members = append(s.Members, Member{ID: id, Addr: strings.ToLower(id[:1]) + "1", Voter: kind == "v"})
		}
		if where != "" {
			s.GossipAddrs[id] = where
		}
		if id != s.Self {
			s.Health[id] = ServerHealth{OK: ok == '+', Duration: time.Duration(seconds) * time.Second, AppliedIndex: 990}
		}
	}
	return s
}

func TestAutopilotChoosesNextRaftMembershipChange(t *testing.T) {
	for _, row := range []struct{ name, servers, want string }{
		{"nothing to do", "a:v+0@a1 b:v+9@b1 c:v+9@c1", "nothing"},
		{"a new server comes in without a vote", "a:v+0@a1 b:-+0@b1", "set b b1 nonvoter"},
		{"gossip alone admits nobody", "a:v+0@a1 b:-!5@b1", "nothing"},
		{"not yet stable", "a:v+0@a1 b:n+9@b1", "nothing"},
		{"stable", "a:v+0@a1 b:n+10@b1", "set b b1 voter"},
		{"a server moved", "a:v+0@a1 b:v+3@b2 c:v+3@c1", "set b b2 voter"},
		{"a claim to have moved is not believed", "a:v+0@a1 b:v!3@b2 c:v+3@c1", "nothing"},
		{"a dead voter of three keeps its place", "a:v+0@a1 b:v!9999@ c:v+3@c1", "nothing"},
		{"its replacement is admitted", "a:v+0@a1 b:v!9999@ c:v+3@c1 d:-+0@d1", "set d d1 nonvoter"},
		{"and votes", "a:v+0@a1 b:v!9999@ c:v+3@c1 d:n+10@d1", "set d d1 voter"},
		{"then the dead one goes", "a:v+0@a1 b:v!9999@ c:v+3@c1 d:v+20@d1", "remove b"},
		{"but not before its time", "a:v+0@a1 b:v!599@ c:v+3@c1 d:v+20@d1", "nothing"},
		{"two dead of four: no quorum would be healthy enough to lose one", "a:v+0@a1 b:v!9999@ c:v!9999@ d:v+20@d1", "remove b"},
		{"three dead of four", "a:v+0@a1 b:v!9999@ c:v!9999@ d:v!9999@", "nothing"},
		{"a dead voter of five keeps its place", "a:v+0@a1 b:v!9999@ c:v+3@c1 d:v+3@d1 e:v+3@e1", "nothing"},
		{"a dead one of two keeps its place", "a:v+0@a1 b:v!9999@", "nothing"},
		{"a dead non-voter goes", "a:v+0@a1 b:n!600@", "remove b"},
		{"a successor at the same address", "a:v+0@a1 b:v!3@ c:v+3@c1 B:-+0@b1", "remove b"},
		{"not while the old one answers", "a:v+0@a1 b:v+3@b1 c:v+3@c1 B:-+0@b1", "nothing"},
		{"not when it would break the quorum", "a:v+0@a1 b:v!3@ c:v!3@c1 B:-+0@b1", "nothing"},
		{"the only other of two", "a:v+0@a1 b:v!3@ B:-+0@b1", "remove b"},
	} {
		if got := formatChange(NextMembershipChange(parseObservation(row.servers))); got != row.want {
			t.Errorf("%s: NextMembershipChange(%s) = %q, want %q", row.name, row.servers, got, row.want)
		}
	}
}

func TestLaggingServerIsNotPromotedToVoter(t *testing.T) {
	s := parseObservation("a:v+0@a1 b:n+60@b1")
	s.LastIndex = 990 + maxPromotionLag + 1
	if c := NextMembershipChange(s); c != nil {
		t.Errorf("NextMembershipChange() with a server %d entries behind = %+v, want nil", s.LastIndex-990, c)
	}
	s.LastIndex--
	if c := NextMembershipChange(s); c == nil {
		t.Error("NextMembershipChange() with a caught-up server = nil, want a promotion")
	}
}

func formatChange(c *MembershipChange) string {
	switch {
	case c == nil:
		return "nothing"
	case c.AddOrUpdate != nil && c.AddOrUpdate.Voter:
		return fmt.Sprintf("set %s %s voter", c.AddOrUpdate.ID, c.AddOrUpdate.Addr)
	case c.AddOrUpdate != nil:
		return fmt.Sprintf("set %s %s nonvoter", c.AddOrUpdate.ID, c.AddOrUpdate.Addr)
	}
	return "remove " + c.Remove
}

func TestPeerVoterListExcludesSelfAndNonVoters(t *testing.T) {
	members := []Member{{ID: "leader", Voter: true}, {ID: "joins"}, {ID: "votes", Voter: true}}
	if got := OtherVoters(members, "leader"); !slices.Equal(got, []string{"votes"}) {
		t.Errorf("OtherVoters() = %v, want [votes]", got)
	}
}

func TestCheckReplacementRequiresAnotherNewVoter(t *testing.T) {
	for _, c := range []struct {
		name, id, successor string
		voters, before      []string
		done                bool
	}{
		{"promoted server does not replace itself", "c", "", []string{"a", "b", "c"}, []string{"a", "b"}, false},
		{"successor is a voter", "old", "b", []string{"a", "b"}, nil, true},
		{"successor is not a voter yet", "old", "d", []string{"a", "b", "c"}, nil, false},
		{"old server has left and four voters remain", "old", "", []string{"a", "b", "c", "d"}, nil, false},
		{"old server has left and three voters remain", "old", "", []string{"a", "b", "c"}, nil, true},
		{"fourth voter has joined", "c", "", []string{"a", "b", "c", "d"}, nil, true},
	} {
		ob := Observation{Self: "a", Health: map[string]ServerHealth{}}
		for _, id := range c.voters {
			ob.Members, ob.Health[id] = append(ob.Members, Member{ID: id, Voter: true}), ServerHealth{OK: true}
		}
		if missing, _ := ob.CheckReplacement(c.id, c.successor, c.before); (missing == "") != c.done {
			t.Errorf("%s: CheckReplacement() returned missing = %q, want done = %v", c.name, missing, c.done)
		}
	}
}

func TestVoterWithDiskSpaceSkipsUnsuitableServers(t *testing.T) {
	ob := Observation{Self: "leader", LastIndex: 1000, Health: map[string]ServerHealth{
		"leader":      {OK: true, AppliedIndex: 1000, DiskFreeBytes: 900},
		"learner":     {OK: true, AppliedIndex: 1000, DiskFreeBytes: 900},
		"unreachable": {AppliedIndex: 1000, DiskFreeBytes: 900},
		"lagging":     {OK: true, DiskFreeBytes: 900},
		"unknown":     {OK: true, AppliedIndex: 1000},
		"large":       {OK: true, AppliedIndex: 1000, DiskFreeBytes: 300},
		"small":       {OK: true, AppliedIndex: 1000, DiskFreeBytes: 200},
	}}
	for id := range ob.Health {
		ob.Members = append(ob.Members, Member{ID: id, Voter: id != "learner"})
	}
	for minBytes, want := range map[int64]string{100: "large", 300: "large", 301: ""} {
		if got := ob.VoterWithDiskSpace(minBytes); got != want {
			t.Errorf("VoterWithDiskSpace(%d) = %q, want %q", minBytes, got, want)
		}
	}
}
