// Package gossip tracks cluster membership and detects unreachable members using memberlist. It
// runs over the process's transport.Port: packets use the UDP socket, and state exchanges use
// mutual TLS. All traffic is encrypted with the cluster's gossip key and labeled with the cluster
// ID.
//
// Gossip results are only hints. The servers rely on agent sessions, not gossip, to decide that a
// node is lost or that a device may be reallocated. Gossip carries no jobs or data, and this
// package does not generate or distribute the key.
package gossip

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

const (
	// MaxMetaBytes is memberlist's size limit for a member's encoded Meta.
	MaxMetaBytes = memberlist.MetaMaxSize

	// KeyBytes is the length of a gossip key (AES-256).
	KeyBytes = 32

	// Time until a failed member's ID may be reused at another address.
	deadReclaimTime   = 30 * time.Second
	maxPacketBytes    = 1400 // size limit for an outgoing UDP packet
	handoffQueueDepth = 1024 // limit on received messages awaiting processing
	delegateProtocol  = 1    // version of the Meta encoding
)

// Meta is the metadata that a member publishes about itself.
type Meta struct {
	Role pb.MemberRole
	Name string
	Addr string // host:port on which the member serves and gossips
}

// wireMeta is the JSON encoding of Meta, with short keys. It includes the cluster ID so that a
// merge with another cluster can be rejected.
type wireMeta struct {
	Cluster string        `json:"c"`
	Role    pb.MemberRole `json:"r"`
	Name    string        `json:"n,omitempty"`
	Addr    string        `json:"a,omitempty"`
}

// Member is a cluster member that gossip considers alive.
type Member struct {
	ID   string
	Meta Meta
}

// TimingProfile selects the trade-off between failure detection time and network traffic.
type TimingProfile int

// Timing profiles.
const (
	LAN  TimingProfile = iota // one probe per second; detects a failure in about 10 seconds
	Fast                      // five probes per second; for single-host tests and demos
)

// Config configures Start. All fields except Profile are required.
type Config struct {
	ID   string // member ID, unique in the cluster
	Meta Meta
	// Keys holds gossip keys of KeyBytes bytes each. The first key encrypts outgoing messages, and
	// all keys are tried on incoming messages.
	Keys      [][]byte
	ClusterID string
	Port      *transport.Port
	Creds     *transport.Credentials
	Log       *slog.Logger
	Profile   TimingProfile
}

// Gossip is this process's membership in the gossip pool. It is safe for concurrent use.
type Gossip struct {
	id             string
	cluster        string
	meta           []byte // this member's encoded wireMeta
	list           *memberlist.Memberlist
	keys           *memberlist.Keyring
	transport      *portTransport
	serversChanged chan struct{}

	shutdownMu sync.Mutex // serializes Leave and Close, as memberlist requires
	closed     bool       // guarded by shutdownMu

	mu      sync.Mutex
	members map[string]Member // live members by ID, including this member
}

// Start starts gossiping. The member has no peers until Join is called or another member joins it.
func Start(cfg Config) (*Gossip, error) {
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("start gossip: %w", err)
	}
	meta, err := encodeMeta(wireMeta{Cluster: cfg.ClusterID, Role: cfg.Meta.Role, Name: cfg.Meta.Name, Addr: cfg.Meta.Addr})
	if err != nil {
		return nil, fmt.Errorf("start gossip: %w", err)
	}
	g := &Gossip{id: cfg.ID, cluster: cfg.ClusterID, meta: meta, keys: &memberlist.Keyring{}, serversChanged: make(chan struct{}, 1),
		members: map[string]Member{}}
	if err := g.SetKeys(cfg.Keys); err != nil {
		return nil, fmt.Errorf("start gossip: %w", err)
	}
	g.transport = newPortTransport(cfg.Port, cfg.Creds, cfg.Meta.Addr, cfg.Log)
	list, err := memberlist.Create(cfg.memberlistConfig(g))
	if err != nil {
		_ = g.transport.Shutdown()
		return nil, fmt.Errorf("start gossip: %w", err)
	}
	g.list = list
	g.transport.startReaders()
	return g, nil
}

func (c Config) validate() error {
	switch {
	case c.ID == "" || c.ClusterID == "":
		return errors.New("the member ID or the cluster ID is empty")
	case c.Port == nil || c.Creds == nil || c.Log == nil:
		return errors.New("a port, credentials and a logger are required")
	}
	return nil
}

// SetKeys replaces the gossip keys at run time. The first key encrypts all later messages.
func (g *Gossip) SetKeys(keys [][]byte) error {
	if len(keys) == 0 {
		return errors.New("no gossip key is configured")
	}
	for _, key := range keys {
		if len(key) != KeyBytes {
			return fmt.Errorf("the gossip key is %d bytes long, expected %d", len(key), KeyBytes)
		}
		if err := g.keys.AddKey(key); err != nil {
			return err
		}
	}
	if err := g.keys.UseKey(keys[0]); err != nil {
		return err
	}
	// Iterate backward, because RemoveKey shifts the later keys in a slice that other goroutines
	// may be reading.
	for _, old := range slices.Backward(g.keys.GetKeys()) {
		if !slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, old) }) {
			if err := g.keys.RemoveKey(old); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c Config) memberlistConfig(g *Gossip) *memberlist.Config {
	m := memberlist.DefaultLANConfig()
	if c.Profile == Fast {
		m.ProbeInterval = 200 * time.Millisecond
		m.ProbeTimeout = 150 * time.Millisecond
		m.GossipInterval = 50 * time.Millisecond
		m.PushPullInterval = 2 * time.Second
		m.SuspicionMult = 3
		m.TCPTimeout = 2 * time.Second
		m.GossipToTheDeadTime = 5 * time.Second
	}
	m.Name = c.ID
	m.Label = c.ClusterID
	m.Keyring = g.keys
	m.Transport = g.transport
	m.BindPort = c.Port.Addr().Port // default for addresses without a port
	m.AdvertiseAddr, m.AdvertisePort = "", 0
	// Messages are small, so compression is not worth the risk of decompression bombs.
	m.EnableCompression = false
	m.DeadNodeReclaimTime = deadReclaimTime
	m.UDPBufferSize = maxPacketBytes
	m.HandoffQueueDepth = handoffQueueDepth
	m.DelegateProtocolVersion, m.DelegateProtocolMin, m.DelegateProtocolMax = delegateProtocol, delegateProtocol, delegateProtocol
	m.Delegate, m.Events, m.Merge, m.Alive = (*memberlistDelegate)(g), (*memberlistDelegate)(g), (*memberlistDelegate)(g), (*memberlistDelegate)(g)
	m.Logger = newMemberlistLogger(c.Log)
	return m
}

// Join contacts the members at addrs (host:port) and returns how many responded. The error is nil
// if at least one responded.
func (g *Gossip) Join(addrs []string) (int, error) {
	if len(addrs) == 0 {
		return 0, errors.New("cannot join the gossip network: no address was provided")
	}
	// Resolve host names here, because memberlist would first query the DNS server over TCP.
	var ips []string
	var errs []error
	for _, addr := range addrs {
		found, err := resolveHostPort(addr)
		ips, errs = append(ips, found...), append(errs, err)
	}
	n, err := g.list.Join(ips)
	if n > 0 {
		return n, nil
	}
	return 0, fmt.Errorf("cannot join the gossip network: %w", errors.Join(append(errs, err)...))
}

// Members returns the live members, including this member, sorted by ID. The result comes from a
// separate table, because memberlist keeps modifying the nodes that it returns.
func (g *Gossip) Members() []Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.SortedFunc(maps.Values(g.members), func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
}

// ServersChanged returns a channel that receives a value after another server has joined, changed, left
// or failed. Several changes may cause one value. Call Members for the current state.
func (g *Gossip) ServersChanged() <-chan struct{} { return g.serversChanged }

// Leave announces this member's departure, so that peers do not report a failure. It waits up to
// timeout for the announcement to be sent. The caller must still call Close.
func (g *Gossip) Leave(timeout time.Duration) error {
	g.shutdownMu.Lock()
	defer g.shutdownMu.Unlock()
	if g.closed {
		return nil
	}
	if err := g.list.Leave(timeout); err != nil {
		return fmt.Errorf("cannot leave the gossip network: %w", err)
	}
	return nil
}

// Close stops gossiping without notifying peers. It waits for a Leave in progress and leaves the
// Port open. Close may be called more than once.
func (g *Gossip) Close() error {
	g.shutdownMu.Lock()
	defer g.shutdownMu.Unlock()
	g.closed = true
	return g.list.Shutdown()
}

func encodeMeta(m wireMeta) ([]byte, error) {
	b, err := json.Marshal(m)
	if err != nil {
		return nil, fmt.Errorf("encode gossip metadata: %w", err)
	}
	if len(b) > MaxMetaBytes {
		return nil, fmt.Errorf("the name (%d bytes) and the address (%d bytes) exceed the gossip metadata limit of %d bytes", len(m.Name), len(m.Addr), MaxMetaBytes)
	}
	return b, nil
}

func decodeMeta(b []byte) (wireMeta, error) {
	var m wireMeta
	if err := json.Unmarshal(b, &m); err != nil {
		return wireMeta{}, fmt.Errorf("decode gossip metadata: %w", err)
	}
	return m, nil
}

func memberFromNode(n *memberlist.Node) Member {
	m, _ := decodeMeta(n.Meta) // NotifyAlive has already validated the metadata.
	return Member{ID: n.Name, Meta: Meta{Role: m.Role, Name: m.Name, Addr: m.Addr}}
}
