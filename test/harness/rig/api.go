package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// Client returns a client that uses the administrator's credentials. The caller must close it.
func (c *Cluster) Client() (*client.Client, error) {
	return c.newClient(c.serverAddrs()...)
}

// ClientOf returns a client that sends its first request to the given server.
func (c *Cluster) ClientOf(server *Process) (*client.Client, error) { return c.newClient(server.Addr) }

func (c *Cluster) serverAddrs() []string {
	out := make([]string, len(c.Servers))
	for i, s := range c.Servers {
		out[i] = s.Addr
	}
	return out
}

func (c *Cluster) newClient(addrs ...string) (*client.Client, error) {
	creds, err := c.admin.load(c)
	if err != nil {
		return nil, fmt.Errorf("load the administrator's credentials: %w", err)
	}
	dial := func(addr string) (*grpc.ClientConn, error) {
		return transport.NewGRPCClient(addr, creds, pb.MemberRole_MEMBER_ROLE_SERVER)
	}
	return client.New(addrs, dial), nil
}

// adminCredentials caches the administrator's credentials, which all clients of the cluster share.
type adminCredentials struct {
	mu      sync.Mutex
	creds   *transport.Credentials
	renewed time.Time // time of the last renewal attempt
}

const renewInterval = 3 * time.Second // minimum time between renewals while a server presents a newer CA

// load reloads the credentials from disk. If the cluster is rotating its CA, load first runs a CLI
// command, which renews the credentials as a side effect.
func (a *adminCredentials) load(c *Cluster) (*transport.Credentials, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.creds != nil && a.creds.HasOutdatedCAs() && time.Since(a.renewed) > renewInterval {
		a.renewed = time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		_, _ = c.Run(ctx, "keys") // the reload below picks up any renewal
	}
	fresh, err := transport.LoadCredentials(filepath.Join(c.ClientDir(), "tls"))
	if err != nil {
		return nil, err
	}
	if a.creds == nil || a.creds.ReplaceCertificates(fresh.CertificatesDER()) != nil {
		a.creds = fresh
	}
	return a.creds, nil
}

// Status returns the cluster status from any reachable server.
func (c *Cluster) Status(ctx context.Context) (*pb.ClusterStatus, error) {
	cl, err := c.Client()
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	return cl.GetStatus(ctx, &pb.GetStatusRequest{})
}

// LocalStatuses returns the local status of each server. It fails if any server is unreachable.
func (c *Cluster) LocalStatuses(ctx context.Context) ([]*pb.ClusterStatus, error) {
	var out []*pb.ClusterStatus
	for _, s := range c.Servers {
		cl, err := c.newClient(s.Addr)
		if err != nil {
			return nil, err
		}
		status, err := cl.GetStatus(ctx, &pb.GetStatusRequest{Local: true})
		cl.Close()
		if err != nil {
			return nil, fmt.Errorf("status of %s: %w", s.Name, err)
		}
		out = append(out, status)
	}
	return out, nil
}

// Leader returns the process of the current leader.
func (c *Cluster) Leader(ctx context.Context) (*Process, error) {
	status, err := c.Status(ctx)
	if err != nil {
		return nil, err
	}
	for _, s := range c.Servers {
		if s.Addr == status.LeaderAddr {
			return s, nil
		}
	}
	return nil, fmt.Errorf("the reported leader %q is not one of the cluster's servers", status.LeaderAddr)
}

// Term returns the current Raft term.
func (c *Cluster) Term(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	status, err := c.Status(ctx)
	if err != nil {
		return 0, err
	}
	return status.Term, nil
}

// WaitLeader waits until the cluster has a leader.
func (c *Cluster) WaitLeader(ctx context.Context) error {
	return wait.Poll(ctx, func() error {
		if _, err := os.Stat(filepath.Join(c.ClientDir(), "client.json")); err != nil {
			return err
		}
		callCtx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		status, err := c.Status(callCtx)
		if err == nil && status.LeaderId == "" {
			return errors.New("the cluster has no leader yet")
		}
		return err
	})
}

// WaitReady waits until every server is a voter and every agent is ready. It returns an error as
// soon as one of the processes exits.
func (c *Cluster) WaitReady(ctx context.Context) error {
	return wait.Poll(ctx, func() error {
		for _, p := range slices.Concat(c.Servers, c.Agents) {
			if p.Pid() == 0 {
				return wait.Permanent(fmt.Errorf("%s is not running; its log ends with:\n%s", p.Name, p.LogTail()))
			}
		}
		callCtx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		status, err := c.Status(callCtx)
		if err != nil {
			return err
		}
		voters := 0
		for _, s := range status.Servers {
			if s.Voter && s.Reachable {
				voters++
			}
		}
		if voters < len(c.Servers) || int(status.NodesReady) < len(c.Agents) {
			return fmt.Errorf("%d of %d servers are voters and %d of %d nodes are ready, want all", voters, len(c.Servers), status.NodesReady, len(c.Agents))
		}
		return nil
	})
}

// TaskProcesses lists the live task processes as "agent:pid".
func (c *Cluster) TaskProcesses() []string {
	var out []string
	for _, a := range c.Agents {
		for _, pid := range a.Children() {
			b, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "environ"))
			if err == nil && hasTaskID(b) {
				out = append(out, fmt.Sprintf("%s:%d", a.Name, pid))
			}
		}
	}
	return out
}
