package gossip_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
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
	port *transport.Port
	addr string
	stop func() // stops the member without notifying others, as if killed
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

// waitForMembers waits until the live members have the given space-separated IDs.
func (p *testMember) waitForMembers(t *testing.T, want string) {
	t.Helper()
	wait.NoError(t, func() error {
		if got := memberIDs(p); got != want {
			return fmt.Errorf("Members() = %s, want %s", got, want)
		}
		return nil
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
	for _, p := range []*testMember{a, b, c} {
		p.waitForMembers(t, "n-1 n-2 s-1")
	}
	if got, want := a.Members()[1].Meta, (gossip.Meta{Role: agentRole, Name: "host-n-2", Addr: c.addr}); got != want {
		t.Errorf("Members() has the metadata %+v for n-2, want %+v", got, want)
	}
	c.stop()
	a.waitForMembers(t, "n-1 s-1")
	b.waitForMembers(t, "n-1 s-1")
}

// TestServerChangesAreSignaled has a server join, leave and rejoin.
func TestServerChangesAreSignaled(t *testing.T) {
	authority := newCA(t, testClusterID)
	startWithLongTimeouts := func(role pb.MemberRole, id string) *testMember { // Long timeouts keep a busy machine from looking like a failed member.
		cfg, closePort := newMemberConfig(t, authority, role, id)
		cfg.Profile = gossip.LAN
		return startMember(t, cfg, closePort)
	}
	a, b := startWithLongTimeouts(agentRole, "n-1"), startWithLongTimeouts(serverRole, "s-1")
	waitForChange := func(want string) {
		t.Helper()
		wait.Receive(t, "a change to the members "+want, a.ServersChanged(), func(struct{}) bool { return memberIDs(a) == want })
	}
	mustJoin(t, b, a.addr)
	waitForChange("n-1 s-1")
	if err := b.Leave(operationTimeout); err != nil {
		t.Fatal(err)
	}
	waitForChange("n-1")
	b.stop()
	// The same member comes back at another address.
	again := startWithLongTimeouts(serverRole, "s-1")
	mustJoin(t, again, a.addr)
	waitForChange("n-1 s-1")
	if got := a.Members()[1].Meta.Addr; got != again.addr {
		t.Errorf("Members() after the restart has the address %s, want the new address %s", got, again.addr)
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
		"bad address": func(c *gossip.Config) { c.Meta.Addr = "127.0.0.1:port" },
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
		for range 2 {
			if err := g.Close(); err != nil {
				t.Fatal(err)
			}
		}
		if err := g.Leave(time.Second); err != nil {
			t.Errorf("Leave() after Close() returned %v, want nil", err)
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
