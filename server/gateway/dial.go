package gateway

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"

	"llmos/proto/replicaguard"
)

// This file selects the network path to a replica.

// A dialFunc connects to one of a replica's addresses.
type dialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// The values of replica.path, which records how this gateway last reached the replica.
const (
	pathUnknown int32 = iota
	pathDirect
	pathRelayed
)

var directDialer = net.Dialer{Timeout: dialTimeout, KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 10 * time.Second, Interval: 5 * time.Second, Count: 3},
	Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { setTCPUserTimeout(int(fd), tcpUserTimeoutMS) })
	}}

// dial connects to a port of the replica, directly or through the replica's agent.
//
// The address of a node behind NAT may lead to another machine, so the gateway never dials it. A
// firewall that blocks only the task ports is not in the routes, and can differ between gateways.
// The gateway therefore also tries the agent if a ready replica has never accepted a direct
// connection.
func (r *replica) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	e, path := r.endpoint.Load(), r.path.Load()
	if r.openRelay != nil && (e.Relayed || path == pathRelayed) {
		nc, err := dialRelayed(ctx, r.openRelay, r.id, addr)
		if err != nil {
			r.path.CompareAndSwap(pathRelayed, pathUnknown) // the firewall may have been opened
		}
		return nc, err
	}
	nc, err := r.dialDirect(ctx, network, addr)
	mayBeBlocked := path != pathDirect || errors.Is(err, replicaguard.ErrUnavailable) // a task can outlive its shim
	if err == nil || r.openRelay == nil || !mayBeBlocked || !e.Ready {
		return nc, err
	}
	relayed, relayErr := dialRelayed(ctx, r.openRelay, r.id, addr)
	if relayErr != nil {
		return nil, err
	}
	if isConnRefused(err) { // the replica may have started to listen between the two attempts
		if nc, err := r.dialDirect(ctx, network, addr); err == nil {
			_ = relayed.Close()
			return nc, nil
		}
	}
	if addr == e.Addr {
		r.path.CompareAndSwap(pathUnknown, pathRelayed)
	}
	return relayed, nil
}

// dialDirect connects without the agent, through the replica's guard if the routes name one.
func (r *replica) dialDirect(ctx context.Context, network, addr string) (nc net.Conn, err error) {
	e := r.endpoint.Load()
	if e.Guard != nil {
		nc, err = replicaguard.Dial(ctx, &directDialer, e.Guard.Addr, e.Guard.Key, addr)
	} else {
		nc, err = directDialer.DialContext(ctx, network, addr)
	}
	if err == nil && addr == e.Addr { // a firewall may treat the metrics port differently
		r.path.Store(pathDirect)
	}
	return nc, err
}
