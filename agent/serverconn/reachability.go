package serverconn

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"llmos/agent/nodestatus"
	"llmos/agent/tasknet"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

const (
	// Limit for the CallBack RPC; the server's own dial timeout is shorter.
	callbackTimeout            = 5 * time.Second
	unreachableRecheckInterval = 30 * time.Second
	reachableRecheckInterval   = 5 * time.Minute
	reverseConnInterval        = 2 * time.Second
	maxReverseConns            = 16 // limit on the servers that get a reverse connection
)

// ReachabilityMonitor checks whether the servers can connect to this agent and opens reverse
// connections if they cannot. It also publishes this node's address on the task network. All
// exported fields must be set before use.
type ReachabilityMonitor struct {
	Creds       *transport.Credentials
	Node        *nodestatus.NodeRecord
	Servers     func() []string // returns the known server addresses
	TaskNetwork string          // value of --task-network; empty means the advertised address
	Port        *transport.Port // the port on which the agent listens
	Log         *slog.Logger

	mu        sync.Mutex
	lastCheck time.Time
	hasResult atomic.Bool // some check has succeeded
}

// CheckIfDue requests a callback from the server on conn if a check is due, and stores the result
// in the node record.
// A check is always due before the first result, because the node would register as reachable.
func (m *ReachabilityMonitor) CheckIfDue(ctx context.Context, conn *grpc.ClientConn) {
	if m.hasResult.Load() && !m.isCheckDue() {
		return
	}
	m.mu.Lock()
	m.lastCheck = time.Now()
	m.mu.Unlock()
	node := m.Node.Current()
	ctx, cancel := context.WithTimeout(ctx, callbackTimeout)
	defer cancel()
	resp, err := pb.NewSessionServiceClient(conn).CallBack(ctx, &pb.CallBackRequest{Addr: node.GetAddr()})
	if err != nil {
		return // keep the previous result until the next check
	}
	m.recordResult(node, resp.GetUnreached(), isBehindNAT(ctx, node, m.Port.Addr().Port))
	m.hasResult.Store(true)
}

func (m *ReachabilityMonitor) isCheckDue() bool {
	wait := reachableRecheckInterval
	if m.Node.Current().GetUnreached() != "" || !m.hasResult.Load() {
		wait = unreachableRecheckInterval
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lastCheck.IsZero() || time.Since(m.lastCheck) > wait
}

// isBehindNAT reports whether the node's advertised address differs from the address on which the
// agent listens. It keeps the node's previous value if the host name cannot be resolved.
func isBehindNAT(ctx context.Context, node *pb.Node, listenPort int) bool {
	host, port, _ := net.SplitHostPort(node.GetAddr())
	if port != strconv.Itoa(listenPort) {
		return true
	}
	local, err := LocalIPs(ctx, host)
	if err != nil {
		return node.GetBehindNat()
	}
	return len(local) == 0
}

func (m *ReachabilityMonitor) recordResult(node *pb.Node, reason string, behindNAT bool) {
	host := localAddrInNetwork(m.TaskNetwork)
	if node.GetUnreached() == reason && node.GetRanksHost() == host && node.GetBehindNat() == behindNAT {
		return
	}
	if reason != "" {
		m.Log.Warn("servers cannot connect to this agent, so the node is outbound only; "+
			"for direct connections, allow inbound TCP and UDP on the agent's port, or set a reachable address with --advertise",
			"addr", node.GetAddr(), "why", reason)
	} else if node.GetUnreached() != "" {
		m.Log.Info("servers can connect to this agent again", "addr", node.GetAddr())
	}
	m.Node.Update(func(n *pb.Node) { n.Unreached, n.RanksHost, n.BehindNat = reason, host, behindNAT })
}

// localAddrInNetwork returns this host's address in network, or "" if there is none.
func localAddrInNetwork(network string) string {
	if network == "" {
		return ""
	}
	all, _ := tasknet.ReadAddresses() // without addresses, tasks use the agent's address
	if own, found := tasknet.AddressIn(all, network); found {
		return own.IP().String()
	}
	return ""
}

// Run repeats the reachability check until ctx is canceled. While the agent is unreachable, it
// opens reverse connections to the servers, and serve handles their RPCs. It also accepts
// connections from other agents through the servers' relays. dial connects to a server.
func (m *ReachabilityMonitor) Run(ctx context.Context, dial func(addr string) (*grpc.ClientConn, error), serve func(net.Listener) error) {
	listener := &reverseListener{conns: make(chan net.Conn), done: ctx.Done(), open: map[string]bool{}}
	var serving sync.WaitGroup
	serving.Go(func() { _ = serve(listener) })
	defer serving.Wait()
	relays := map[string]context.CancelFunc{}
	tick := time.NewTicker(reverseConnInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		servers := m.Servers()
		if len(servers) == 0 {
			continue
		}
		if m.isCheckDue() {
			if conn, err := dial(servers[0]); err == nil {
				m.CheckIfDue(ctx, conn)
				_ = conn.Close()
			}
		}
		if m.Node.Current().GetUnreached() == "" {
			servers = nil
		}
		m.updateRelays(ctx, servers, relays, &serving)
		for _, addr := range servers[:min(len(servers), maxReverseConns)] {
			listener.dialIfAbsent(ctx, addr, m.Creds)
		}
	}
}

// updateRelays makes the agent accept relayed connections from the given servers only. relays maps
// the address of each server in use to the function that stops its goroutine.
func (m *ReachabilityMonitor) updateRelays(ctx context.Context, servers []string, relays map[string]context.CancelFunc, serving *sync.WaitGroup) {
	for addr, stop := range relays {
		if !slices.Contains(servers, addr) {
			stop()
			delete(relays, addr)
		}
	}
	for _, addr := range servers {
		if relays[addr] == nil && len(relays) < maxReverseConns {
			relayCtx, stop := context.WithCancel(ctx)
			relays[addr] = stop
			serving.Go(func() { m.Port.ServeRelayed(relayCtx, addr) })
		}
	}
}

// LocalIPs returns the addresses of host that belong to this machine. Every loopback address is
// local, although the loopback interface lists only 127.0.0.1 and ::1.
func LocalIPs(ctx context.Context, host string) (local []string, err error) {
	ips, err := net.DefaultResolver.LookupIPAddr(ctx, host)
	if err != nil {
		return nil, err
	}
	own, err := net.InterfaceAddrs()
	for _, ip := range ips {
		if ip.IP.IsLoopback() || slices.ContainsFunc(own, func(a net.Addr) bool { n, ok := a.(*net.IPNet); return ok && n.IP.Equal(ip.IP) }) {
			local = append(local, ip.String())
		}
	}
	return local, err
}
