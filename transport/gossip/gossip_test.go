package gossip_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/keyring"
	"llmos/test/harness/wait"
	"llmos/transport"
	"llmos/transport/gossip"
)

const (
	testClusterID = "c-0123456789ab"
	serverRole    = pb.MemberRole_MEMBER_ROLE_SERVER
	agentRole     = pb.MemberRole_MEMBER_ROLE_AGENT

	// operationTimeout limits each blocking gossip call. Such a call can take seconds on a busy
	// machine.
	operationTimeout = 60 * time.Second
)

var testGossipKey = bytes.Repeat([]byte{7}, gossip.KeyBytes)

func newCA(t *testing.T, clusterID string) *keyring.CA {
	t.Helper()
	c, err := keyring.NewCA(clusterID, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// testMember is one gossip member and its port.
type testMember struct {
	*gossip.Gossip
	port            *transport.Port
	addr            string
	unclaimedEvents []gossip.Event
	stop            func() // stops the member without notifying others, as if killed
}

func newDiscardLogger() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

func newMemberConfig(t *testing.T, authority *keyring.CA, role pb.MemberRole, id string) (_ gossip.Config, closePort func()) {
	t.Helper()
	private, err := transport.GenerateKey()
	if err != nil {
		t.Fatal(err)
	}
	csr, err := transport.NewCSR(private)
	if err != nil {
		t.Fatal(err)
	}
	der, err := authority.IssueCertificate(csr, transport.Identity{ClusterID: authority.ClusterID(), Role: role, MemberID: id}, nil, time.Hour, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	creds, err := transport.NewCredentials(der, private, authority.CertificateDER())
	if err != nil {
		t.Fatal(err)
	}
	port, err := transport.Listen("127.0.0.1:0", creds, newDiscardLogger())
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan struct{})
	go func() {
		defer close(served)
		if err := port.Serve(); err != nil {
			t.Errorf("Port.Serve() failed: %v", err)
		}
	}()
	cfg := gossip.Config{ID: id, Meta: gossip.Meta{Role: role, Name: "host-" + id, Addr: port.Addr().String()}, Keys: [][]byte{testGossipKey},
		ClusterID: authority.ClusterID(), Port: port, Creds: creds, Log: newDiscardLogger(), Profile: gossip.Fast}
	return cfg, func() { port.Close(); <-served }
}

func startMember(t *testing.T, cfg gossip.Config, closePort func()) *testMember {
	t.Helper()
	g, err := gossip.Start(cfg)
	if err != nil {
		t.Fatal(err)
	}
	var once sync.Once
	p := &testMember{Gossip: g, port: cfg.Port, addr: cfg.Port.Addr().String()}
	p.stop = func() {
		once.Do(func() {
			if err := g.Close(); err != nil {
				t.Errorf("Close() of member %s failed: %v", cfg.ID, err)
			}
			closePort()
		})
	}
	t.Cleanup(p.stop)
	return p
}

func startNewMember(t *testing.T, authority *keyring.CA, role pb.MemberRole, id string) *testMember {
	t.Helper()
	cfg, closePort := newMemberConfig(t, authority, role, id)
	return startMember(t, cfg, closePort)
}

// waitForEvent returns the given event about the member id, waiting for it if necessary. Events
// about different members are unordered, so waitForEvent saves the other events for later calls.
func (p *testMember) waitForEvent(t *testing.T, kind gossip.EventKind, id string) gossip.Event {
	t.Helper()
	for i, ev := range p.unclaimedEvents {
		if ev.Kind == kind && ev.Member.ID == id {
			p.unclaimedEvents = append(p.unclaimedEvents[:i], p.unclaimedEvents[i+1:]...)
			return ev
		}
	}
	what := fmt.Sprintf("the %s event of member %s", kind, id)
	return wait.Receive(t, what, p.Events(), func(ev gossip.Event) bool {
		if ev.Kind == kind && ev.Member.ID == id {
			return true
		}
		p.unclaimedEvents = append(p.unclaimedEvents, ev)
		return false
	})
}

func mustJoin(t *testing.T, p *testMember, addrs ...string) {
	t.Helper()
	if n, err := p.Join(addrs); err != nil || n == 0 {
		t.Fatalf("Join() = %d, %v, want at least one member contacted", n, err)
	}
}

func memberIDs(p *testMember) string {
	var out []string
	for _, m := range p.Members() {
		out = append(out, m.ID)
	}
	return strings.Join(out, " ")
}

func TestMembersDetectJoinsAndFailures(t *testing.T) {
	authority := newCA(t, testClusterID)
	a, b, c := startNewMember(t, authority, serverRole, "s-1"), startNewMember(t, authority, agentRole, "n-1"), startNewMember(t, authority, agentRole, "n-2")
	mustJoin(t, b, a.addr)
	mustJoin(t, c, a.addr)
	a.waitForEvent(t, gossip.Joined, "n-1")
	got := a.waitForEvent(t, gossip.Joined, "n-2").Member
	if want := (gossip.Meta{Role: agentRole, Name: "host-n-2", Addr: c.addr}); got.Meta != want || got.Gossip != c.addr {
		t.Errorf("the Joined event has member %+v, want metadata %+v and address %s", got, want, c.addr)
	}
	b.waitForEvent(t, gossip.Joined, "n-2")
	c.waitForEvent(t, gossip.Joined, "n-1")
	for _, p := range []*testMember{a, b, c} {
		if got := memberIDs(p); got != "n-1 n-2 s-1" {
			t.Errorf("Members() = %s, want n-1 n-2 s-1", got)
		}
	}
	c.stop()
	a.waitForEvent(t, gossip.Failed, "n-2")
	b.waitForEvent(t, gossip.Failed, "n-2")
	if got := memberIDs(a); got != "n-1 s-1" {
		t.Errorf("Members() after n-2 failed = %s, want n-1 s-1", got)
	}
}

// TestMembershipEventsArriveInOrder has a member join, update its metadata, leave and rejoin.
func TestMembershipEventsArriveInOrder(t *testing.T) {
	authority := newCA(t, testClusterID)
	startWithLongTimeouts := func(role pb.MemberRole, id string) *testMember { // Long timeouts keep a busy machine from looking like a failed member.
		cfg, closePort := newMemberConfig(t, authority, role, id)
		cfg.Profile = gossip.LAN
		return startMember(t, cfg, closePort)
	}
	a, b := startWithLongTimeouts(serverRole, "s-1"), startWithLongTimeouts(agentRole, "n-1")
	mustJoin(t, b, a.addr)
	nextEvent := func(kind gossip.EventKind) gossip.Event {
		t.Helper()
		ev := wait.Receive(t, fmt.Sprintf("a %s event", kind), a.Events(), nil)
		if ev.Kind != kind {
			t.Fatalf("next event = %s %s, want %s", ev.Member.ID, ev.Kind, kind)
		}
		return ev
	}
	nextEvent(gossip.Joined)
	if err := b.UpdateMeta(gossip.Meta{Role: agentRole, Name: "renamed", Addr: b.addr}, operationTimeout); err != nil {
		t.Fatal(err)
	}
	if ev := nextEvent(gossip.Updated); ev.Member.Meta.Name != "renamed" {
		t.Errorf("the Updated event has member %+v, want the name \"renamed\"", ev.Member)
	}
	if err := b.Leave(operationTimeout); err != nil {
		t.Fatal(err)
	}
	nextEvent(gossip.Left)
	b.stop()
	if got := memberIDs(a); got != "s-1" {
		t.Errorf("Members() after n-1 left = %s, want s-1", got)
	}
	// The same member comes back at another address.
	again := startWithLongTimeouts(agentRole, "n-1")
	mustJoin(t, again, a.addr)
	if ev := nextEvent(gossip.Joined); ev.Member.Meta.Addr != again.addr {
		t.Errorf("the Joined event after the restart has member %+v, want the new address %s", ev.Member, again.addr)
	}
}

func TestMemberWithWrongGossipKeyCannotJoin(t *testing.T) {
	authority := newCA(t, testClusterID)
	a := startNewMember(t, authority, serverRole, "s-1")
	cfg, closePort := newMemberConfig(t, authority, agentRole, "n-1")
	cfg.Keys = [][]byte{bytes.Repeat([]byte{8}, gossip.KeyBytes)}
	b := startMember(t, cfg, closePort)
	if n, err := b.Join([]string{a.addr}); err == nil {
		t.Errorf("Join() with a wrong gossip key contacted %d members, want an error", n)
	}
	if memberIDs(a) != "s-1" || memberIDs(b) != "n-1" {
		t.Errorf("Members() after the rejected join = %s and %s, want s-1 and n-1", memberIDs(a), memberIDs(b))
	}
}

// TestMemberOfOtherClusterCannotJoin tries a member with a different CA, and a member with the same
// CA but a different gossip label. TestGossipAdmitsOnlyMembersOfOwnCluster covers the last check,
// of the cluster ID in the metadata.
func TestMemberOfOtherClusterCannotJoin(t *testing.T) {
	a := startNewMember(t, newCA(t, testClusterID), serverRole, "s-1")
	other := startNewMember(t, newCA(t, "c-other"), serverRole, "s-2")
	if n, err := other.Join([]string{a.addr}); err == nil {
		t.Errorf("Join() with another CA contacted %d members, want an error", n)
	}
	authority := newCA(t, testClusterID)
	b := startNewMember(t, authority, serverRole, "s-3")
	cfg, closePort := newMemberConfig(t, authority, agentRole, "n-1")
	cfg.ClusterID = "c-other"
	mislabelled := startMember(t, cfg, closePort)
	if n, err := mislabelled.Join([]string{b.addr}); err == nil {
		t.Errorf("Join() with another gossip label contacted %d members, want an error", n)
	}
	if memberIDs(b) != "s-3" {
		t.Errorf("Members() after the rejected join = %s, want s-3", memberIDs(b))
	}
}

func TestStartRejectsInvalidConfig(t *testing.T) {
	cfg, closePort := newMemberConfig(t, newCA(t, testClusterID), agentRole, "n-1")
	defer closePort()
	for name, change := range map[string]func(*gossip.Config){
		"no ID":       func(c *gossip.Config) { c.ID = "" },
		"no cluster":  func(c *gossip.Config) { c.ClusterID = "" },
		"no port":     func(c *gossip.Config) { c.Port = nil },
		"short key":   func(c *gossip.Config) { c.Keys = [][]byte{c.Keys[0][:16]} },
		"no key":      func(c *gossip.Config) { c.Keys = nil },
		"long name":   func(c *gossip.Config) { c.Meta.Name = strings.Repeat("x", gossip.MaxMetaBytes) },
		"bad address": func(c *gossip.Config) { c.Advertise = "127.0.0.1:port" },
	} {
		bad := cfg
		change(&bad)
		if g, err := gossip.Start(bad); err == nil {
			g.Close()
			t.Errorf("%s: Start() succeeded, want an error", name)
		}
	}
	// The failed starts must not have left the port in use.
	g, err := gossip.Start(cfg)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := g.Join(nil); err == nil {
		t.Error("Join() without addresses succeeded, want an error")
	}
	if _, err := g.Join([]string{"no port"}); err == nil {
		t.Error("Join() with an address without a port succeeded, want an error")
	}
	g.Close()
}

func TestCloseStopsGoroutinesAndFreesPort(t *testing.T) {
	authority := newCA(t, testClusterID)
	a := startNewMember(t, authority, serverRole, "s-1")
	cfg, closePort := newMemberConfig(t, authority, agentRole, "n-1")
	defer closePort()
	for range 3 {
		g, err := gossip.Start(cfg)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := g.Join([]string{a.addr}); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(g.Leave(operationTimeout), g.Leave(operationTimeout)); err != nil {
			t.Fatal(err)
		}
		if err := g.UpdateMeta(cfg.Meta, time.Second); !errors.Is(err, net.ErrClosed) {
			t.Errorf("UpdateMeta() after Leave() returned %v, want net.ErrClosed", err)
		}
		for range 2 {
			if err := g.Close(); err != nil {
				t.Fatal(err)
			}
		}
		for range g.Events() {
		}
		if err := g.Leave(time.Second); err != nil {
			t.Errorf("Leave() after Close() returned %v, want nil", err)
		}
		if err := g.UpdateMeta(cfg.Meta, time.Second); err == nil {
			t.Error("UpdateMeta() after Close() succeeded, want an error")
		}
	}
	a.stop()
	wait.NoError(t, func() error {
		stacks := make([]byte, 1<<20)
		text := string(stacks[:runtime.Stack(stacks, true)])
		if strings.Contains(text, "hashicorp/memberlist.") || strings.Contains(text, "gossip.(*") {
			return fmt.Errorf("gossip goroutines are running after Close(), want none:\n%s", text)
		}
		return nil
	})
}
