package exec

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"time"

	"llmos/proto/gatewaytls"
	"llmos/proto/replicaguard"
	"llmos/proto/util/ctxtime"
)

// This file forwards ports of a task to other addresses, which gives the services of a job stable
// addresses. The shim forwards, so that the connections survive a restart of the agent.

// forwardTargetsFile maps each forwarded port to its current targets. The agent replaces the file.
const forwardTargetsFile = "forwards.json"

// forwardCAsFile maps each port that leads to gateways to their PEM CA certificates.
const forwardCAsFile = "forward-cas.json"

// forwardGuardsFile holds the ForwardGuards. The shims of state version 10 do not read the file.
const forwardGuardsFile = "forward-guards.json"

// ForwardGuards describes the forwarded ports that lead to the guards of replicas.
type ForwardGuards struct {
	ByPort map[int]GuardedTarget `json:"ports"`
	// The hosts that may use these ports in addition to this host, by name or address.
	ClientHosts []string `json:"clients"`
}

// GuardedTarget is a replica's address, with the address and the key of the replica's guard.
type GuardedTarget struct {
	Addr      string `json:"addr"`
	GuardAddr string `json:"guard"`
	Key       []byte `json:"key"`
}

const (
	maxForwardedConns  = 10_000           // for each port
	forwardDialTimeout = 2 * time.Second  // for each target
	forwardWaitTimeout = 10 * time.Minute // how long a connection waits for a replica that restarts
	forwardRetryDelay  = 250 * time.Millisecond
)

// SetForwardTargets sets the addresses to which the task in dir forwards new connections, by port. A
// connection goes to the first target that accepts it. The ports in gatewayCAs lead to gateways, and
// their connections use TLS.
func SetForwardTargets(dir string, targets map[int][]string, gatewayCAs map[int]string, guards ForwardGuards) error {
	if err := writeJSON(dir, forwardGuardsFile, guards, syncNone); err != nil {
		return err
	}
	if err := writeJSON(dir, forwardCAsFile, gatewayCAs, syncNone); err != nil {
		return err
	}
	return writeJSON(dir, forwardTargetsFile, targets, syncNone)
}

// startForwarding listens on the task's forwarded ports until stop is called.
func (s *shim) startForwarding() (stop func(), err error) {
	ctx, stop := context.WithCancel(context.Background())
	for _, port := range s.spec.ForwardedPorts {
		l, err := net.Listen("tcp", net.JoinHostPort(s.spec.ForwardHost, strconv.Itoa(port)))
		if err != nil {
			stop()
			return nil, fmt.Errorf("cannot listen for connections to the job's services: %w", err)
		}
		context.AfterFunc(ctx, func() { _ = l.Close() })
		go proxyConns(ctx, l, func(client net.Conn) { forwardConn(ctx, client, s.dir, port) })
	}
	return stop, nil
}

// proxyConns calls proxy for each connection of l, and then closes the connection.
func proxyConns(ctx context.Context, l net.Listener, proxy func(client net.Conn)) {
	slots := make(chan struct{}, maxForwardedConns)
	for ctx.Err() == nil {
		slots <- struct{}{}
		client, err := l.Accept()
		if err != nil { // for example, too many open files
			<-slots
			_ = ctxtime.Sleep(ctx, forwardRetryDelay)
			continue
		}
		go func() {
			defer func() { <-slots }()
			defer client.Close()
			proxy(client)
		}()
	}
}

func forwardConn(ctx context.Context, client net.Conn, dir string, port int) {
	if target := dialForwardTarget(ctx, client, dir, port); target != nil {
		defer target.Close()
		defer context.AfterFunc(ctx, func() { _, _ = client.Close(), target.Close() })()
		splice(client, target, io.Copy)
	}
}

// dialForwardTarget waits until a target of the port accepts a connection. It returns nil if none does.
func dialForwardTarget(ctx context.Context, client net.Conn, dir string, port int) net.Conn {
	ctx, cancel := context.WithTimeout(ctx, forwardWaitTimeout)
	defer cancel()
	for {
		var targets map[int][]string
		_, _ = readJSON(dir, forwardTargetsFile, &targets) // without the file, there is no target yet
		var gatewayCAs map[int]string
		if _, err := readJSON(dir, forwardCAsFile, &gatewayCAs); err != nil {
			targets = nil // never fall back to an unencrypted connection
		}
		var guards ForwardGuards
		_, _ = readJSON(dir, forwardGuardsFile, &guards) // without the key, a replica is unreachable
		if to, isGuarded := guards.ByPort[port]; isGuarded {
			if !isLocalClient(client) && !isAmongHosts(ctx, remoteIP(client), guards.ClientHosts) {
				return nil
			}
			if target, err := replicaguard.Dial(ctx, &net.Dialer{Timeout: forwardDialTimeout}, to.GuardAddr, to.Key, to.Addr); err == nil {
				return target
			}
		}
		for _, addr := range targets[port] {
			target, err := dialTarget(ctx, addr, gatewayCAs[port])
			if err != nil {
				continue
			}
			if !remoteIP(target).IsLoopback() || isLocalClient(client) {
				return target
			}
			_ = target.Close() // a loopback address must stay unreachable from other hosts
		}
		if ctxtime.Sleep(ctx, forwardRetryDelay) != nil {
			return nil
		}
	}
}

// dialTarget connects to addr, with TLS if gatewayCA is set.
func dialTarget(ctx context.Context, addr, gatewayCA string) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: forwardDialTimeout}
	if gatewayCA == "" {
		return dialer.DialContext(ctx, "tcp", addr)
	}
	tlsDialer := tls.Dialer{NetDialer: dialer, Config: gatewaytls.ClientConfig(gatewayCA)}
	return tlsDialer.DialContext(ctx, "tcp", addr)
}

// tcpConn returns c, or the TCP connection under c if c uses TLS.
func tcpConn(c net.Conn) *net.TCPConn {
	if encrypted, ok := c.(*tls.Conn); ok {
		c = encrypted.NetConn()
	}
	return c.(*net.TCPConn)
}

func remoteIP(c net.Conn) net.IP { return c.RemoteAddr().(*net.TCPAddr).IP }

func isLocalClient(c net.Conn) bool {
	return remoteIP(c).IsLoopback() || remoteIP(c).Equal(c.LocalAddr().(*net.TCPAddr).IP)
}

// isAmongHosts reports whether ip is an address of one of the hosts.
func isAmongHosts(ctx context.Context, ip net.IP, hosts []string) bool {
	return slices.Contains(hosts, ip.String()) || slices.ContainsFunc(hosts, func(host string) bool {
		ips, _ := net.DefaultResolver.LookupIP(ctx, "ip", host) // an unknown host has no addresses
		return slices.ContainsFunc(ips, ip.Equal)
	})
}

// splice copies data in both directions until both have ended. A failure resets both connections, so
// that a truncated response does not appear complete.
func splice(a, b net.Conn, copyAll func(io.Writer, io.Reader) (int64, error)) {
	copyData := func(to, from net.Conn) {
		if _, err := copyAll(to, from); err == nil {
			_ = to.(interface{ CloseWrite() error }).CloseWrite()
			return
		}
		for _, c := range []*net.TCPConn{tcpConn(to), tcpConn(from)} {
			_, _ = c.SetLinger(0), c.Close()
		}
	}
	done := make(chan struct{})
	go func() { defer close(done); copyData(a, b) }()
	copyData(b, a)
	<-done
}
