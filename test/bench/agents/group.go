package main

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
	"llmos/server/keyring"
	"llmos/test/harness/rig"
	"llmos/transport"
)

const (
	gpusPerNode     = 8 // GPUs per node
	pollInterval    = 100 * time.Millisecond
	waitTimeout     = 5 * time.Minute
	agentsPerSecond = 125 // new agents started per second
	maxConnecting   = 128 // concurrent session attempts; simulated agents share CPUs and would otherwise all time out together
)

// certIssuer signs agent certificates directly with the cluster's CA. This benchmark does not
// measure the join rate.
type certIssuer struct{ ca *keyring.CA }

// startFleet starts the worker processes, which initially have no agents.
func startFleet(ctx context.Context, c *rig.Cluster) (f fleet, err error) {
	s := workerConfig{Servers: strings.Split(c.ServerAddrs(), ",")}
	if s.Key, err = readPEM(filepath.Join(c.Servers[0].DataDir, keyring.CAKeyFile)); err != nil {
		return nil, err
	}
	if s.Cert, err = readPEM(filepath.Join(c.ClientDir(), "tls", transport.CAFile)); err != nil {
		return nil, err
	}
	for s.Number = range numWorkers {
		p, err := startWorker(ctx, s)
		if err != nil {
			f.close()
			return nil, err
		}
		f = append(f, p)
	}
	return f, nil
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

func (i certIssuer) credentials(node string) (*transport.Credentials, error) {
	key, err := transport.GenerateKey()
	if err != nil {
		return nil, err
	}
	csr, err := transport.NewCSR(key)
	if err != nil {
		return nil, err
	}
	id := transport.Identity{ClusterID: i.ca.ClusterID(), Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberID: node}
	cert, err := i.ca.IssueCertificate(csr, id, nil, transport.NodeCertificateLifetime, time.Now())
	if err != nil {
		return nil, err
	}
	return transport.NewCredentials(cert, key, i.ca.CertificateDER())
}

// agentGroup holds the simulated agents of one worker process.
type agentGroup struct {
	workerConfig
	issuer     certIssuer
	agents     []*simAgent
	connecting chan struct{} // semaphore for concurrent session attempts
	attempts   atomic.Int64  // total number of session attempts
}

func newAgentGroup(s workerConfig) (*agentGroup, error) {
	made, err := keyring.ParseCA(s.Key, s.Cert)
	return &agentGroup{workerConfig: s, issuer: certIssuer{made}, connecting: make(chan struct{}, maxConnecting/numWorkers)}, err
}

// grow starts agents until this worker has its share of the given total.
func (g *agentGroup) grow(ctx context.Context, agents int) error {
	pace := time.NewTicker(numWorkers * time.Second / agentsPerSecond)
	defer pace.Stop()
	for i := len(g.agents)*numWorkers + g.Number; i < agents; i += numWorkers {
		h, err := newSimAgent(g, i)
		if err != nil {
			return err
		}
		g.agents = append(g.agents, h)
		go h.run(ctx)
		<-pace.C
	}
	return nil
}

// status returns the state of the agents. An agent whose desired set came from the server at
// address not does not count as settled.
func (g *agentGroup) status(not string) workerStatus {
	t := workerStatus{Asked: int(g.attempts.Load())}
	for _, h := range g.agents {
		if at := h.syncedLeader.Load(); at != nil && *at != not {
			t.Settled++
		}
		if not == "" && (h.nodes.Load() < serverconn.MinNodesForWarmConns || len(h.conns.ConnectedAddrs()) == len(g.Servers)-1) {
			t.Warm++
		}
		t.Tasks += int(h.numTasks.Load())
	}
	return t
}
