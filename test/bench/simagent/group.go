package simagent

import (
	"context"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"llmos/agent/serverconn"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/server/keyring"
	"llmos/test/harness/rig"
	"llmos/transport"
)

const (
	hostsPerRack    = 8
	agentsPerSecond = 125 // new agents started per second
	maxConnecting   = 128 // concurrent session attempts; simulated agents share CPUs and would otherwise all time out together
	pollInterval    = 100 * time.Millisecond
)

// Config describes a Group. Several processes can divide the agents of a cluster among their groups.
type Config struct {
	Servers   []string
	Key, Cert []byte // CA key and certificate
	Groups    int    // number of groups
	Number    int    // index of this group
}

// ConfigFor returns the configuration of a single group for the cluster.
func ConfigFor(c *rig.Cluster) (Config, error) {
	key, err := readPEM(filepath.Join(c.Servers[0].DataDir, keyring.CAKeyFile))
	if err != nil {
		return Config{}, err
	}
	cert, err := readPEM(filepath.Join(c.ClientDir(), "tls", transport.CAFile))
	if err != nil {
		return Config{}, err
	}
	return Config{Servers: strings.Split(c.ServerAddrs(), ","), Key: key, Cert: cert, Groups: 1}, nil
}

func readPEM(path string) ([]byte, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(text)
	if block == nil {
		return nil, fmt.Errorf("%s is not PEM", path)
	}
	return block.Bytes, nil
}

// Group holds the simulated agents of one process. Each agent has its own address, certificate and
// connections. A Group is not safe for concurrent use.
type Group struct {
	config        Config
	ca            *keyring.CA
	agents        []*agent
	connecting    chan struct{} // semaphore for concurrent session attempts
	attempts      atomic.Int64
	receivedBytes atomic.Int64
}

// NewGroup returns a group without agents.
func NewGroup(config Config) (*Group, error) {
	ca, err := keyring.ParseCA(config.Key, config.Cert)
	if err != nil {
		return nil, err
	}
	return &Group{config: config, ca: ca, connecting: make(chan struct{}, maxConnecting/config.Groups)}, nil
}

// Connect starts the given number of agents, and waits until each agent has its desired set. The
// agents run until ctx is done.
func Connect(ctx context.Context, c *rig.Cluster, agents int) (*Group, error) {
	config, err := ConfigFor(c)
	if err != nil {
		return nil, err
	}
	g, err := NewGroup(config)
	if err != nil {
		return nil, err
	}
	if err := g.Grow(ctx, agents); err != nil {
		return nil, err
	}
	for g.Status("").Settled < agents {
		if err := ctxtime.Sleep(ctx, pollInterval); err != nil {
			return nil, fmt.Errorf("wait for %d agents to connect: %w", agents, err)
		}
	}
	return g, nil
}

// issueCredentials signs an agent certificate directly with the cluster's CA, because servers limit
// the rate of joins.
func (g *Group) issueCredentials(node string) (*transport.Credentials, error) {
	key, err := transport.GenerateKey()
	if err != nil {
		return nil, err
	}
	csr, err := transport.NewCSR(key)
	if err != nil {
		return nil, err
	}
	id := transport.Identity{ClusterID: g.ca.ClusterID(), Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberID: node}
	cert, err := g.ca.IssueCertificate(csr, id, nil, transport.NodeCertificateLifetime, time.Now())
	if err != nil {
		return nil, err
	}
	return transport.NewCredentials(cert, key, g.ca.CertificateDER())
}

// Grow starts agents until this group has its share of the given total. The agents run until ctx is
// done.
func (g *Group) Grow(ctx context.Context, agents int) error {
	groups := g.config.Groups
	pace := time.NewTicker(time.Duration(groups) * time.Second / agentsPerSecond)
	defer pace.Stop()
	for i := len(g.agents)*groups + g.config.Number; i < agents; i += groups {
		a, err := newAgent(g, i)
		if err != nil {
			return err
		}
		g.agents = append(g.agents, a)
		go a.run(ctx)
		<-pace.C
	}
	return nil
}

// Each calls change for one host after another, at the given interval, and sends the resulting reports.
func (g *Group) Each(ctx context.Context, interval time.Duration, change func(*Host)) error {
	for _, a := range g.agents {
		a.update(change)
		if err := ctxtime.Sleep(ctx, interval); err != nil {
			return err
		}
	}
	return nil
}

// Status is the state of the agents of one group or of several groups.
type Status struct {
	Counts
	Settled       int   // agents that have a session and the full desired set
	Warm          int   // agents that have opened all their standby connections
	Attempts      int   // total number of session attempts
	ReceivedBytes int64 // total size of the servers' messages, without the responses to probes
}

// Add adds other to s.
func (s *Status) Add(other Status) {
	s.Counts.Add(other.Counts)
	s.Settled += other.Settled
	s.Warm += other.Warm
	s.Attempts += other.Attempts
	s.ReceivedBytes += other.ReceivedBytes
}

// Status returns the state of the agents. An agent whose desired set came from the server at the
// address oldLeader does not count as settled.
func (g *Group) Status(oldLeader string) Status {
	s := Status{Attempts: int(g.attempts.Load()), ReceivedBytes: g.receivedBytes.Load()}
	for _, a := range g.agents {
		if leader := a.syncedLeader.Load(); leader != nil && *leader != oldLeader {
			s.Settled++
		}
		needsStandby := a.nodes.Load() >= serverconn.MinNodesForWarmConns
		if oldLeader == "" && (!needsStandby || len(a.conns.ConnectedAddrs()) == len(g.config.Servers)-1) {
			s.Warm++
		}
		s.Counts.Add(*a.counts.Load())
	}
	return s
}
