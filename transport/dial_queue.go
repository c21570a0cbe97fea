package transport

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"time"
)

const (
	dialStagger     = 250 * time.Millisecond // wait for one address before the next is dialed as well
	maxQueueDials   = 64                     // addresses and names that one dialQueue tries
	maxAddrsPerName = 16                     // addresses of one DNS name, chosen at random
)

// LookupFunc returns the IP addresses of a host name, like net.Resolver.LookupHost.
type LookupFunc func(ctx context.Context, host string) ([]string, error)

// dialQueue connects to each address of a list once, and to each address of a DNS name. Dials
// overlap, so a host that drops packets delays the next address only by dialStagger. A dialQueue is
// not safe for concurrent use.
type dialQueue struct {
	ctx    context.Context
	cancel context.CancelFunc
	dial   func(ctx context.Context, addr string) (*Conn, error)
	lookup LookupFunc

	queue   []string
	tried   map[string]bool
	pending int // dials and lookups whose result has not been received
	results chan dialResult
}

// dialResult is the outcome of one dial or lookup.
type dialResult struct {
	addr     string
	conn     *Conn
	err      error
	resolved []string // set if addr has a host name
}

// newDialQueue returns a queue for addrs. A nil lookup selects the system's resolver. The caller
// must close the queue.
func newDialQueue(ctx context.Context, addrs []string, lookup LookupFunc, dial func(context.Context, string) (*Conn, error)) *dialQueue {
	if lookup == nil {
		lookup = net.DefaultResolver.LookupHost
	}
	ctx, cancel := context.WithCancel(ctx)
	return &dialQueue{ctx: ctx, cancel: cancel, dial: dial, lookup: lookup, queue: addrs, tried: map[string]bool{}, results: make(chan dialResult)}
}

// pushFront adds addresses that are tried before all others.
func (q *dialQueue) pushFront(addrs ...string) { q.queue = slices.Concat(addrs, q.queue) }

// next returns the next connection or failure. ok is false when no address is left. The caller must
// close the connection.
func (q *dialQueue) next() (r dialResult, ok bool) {
	for {
		if q.startOne(); q.pending == 0 {
			return r, false
		}
		select {
		case r = <-q.results:
			if q.pending--; len(r.resolved) == 0 {
				return r, true
			}
			q.pushFront(r.resolved...)
		case <-time.After(dialStagger):
		}
	}
}

// startOne starts to dial or resolve the first address that has not been tried.
func (q *dialQueue) startOne() {
	for len(q.queue) > 0 && len(q.tried) < maxQueueDials && q.ctx.Err() == nil {
		addr := q.queue[0]
		if q.queue = q.queue[1:]; !q.tried[addr] {
			q.tried[addr] = true
			q.pending++
			go func() { q.results <- q.dialOrResolve(addr) }()
			return
		}
	}
}

func (q *dialQueue) dialOrResolve(addr string) dialResult {
	r := dialResult{addr: addr}
	host, port, err := net.SplitHostPort(addr)
	if _, notIP := netip.ParseAddr(host); err != nil || host == "" || notIP == nil {
		r.conn, r.err = q.dial(q.ctx, addr)
		return r
	}
	ctx, cancel := context.WithTimeout(q.ctx, handshakeTimeout)
	defer cancel()
	ips, err := q.lookup(ctx, host)
	if err == nil && len(ips) == 0 {
		err = fmt.Errorf("%s has no address", host)
	}
	if err != nil {
		r.err = fmt.Errorf("dial %s: %w", addr, err)
		return r
	}
	for _, i := range rand.Perm(len(ips))[:min(len(ips), maxAddrsPerName)] {
		r.resolved = append(r.resolved, net.JoinHostPort(ips[i], port))
	}
	return r
}

// close ends the dials in progress, and closes the connections that next has not returned.
func (q *dialQueue) close() {
	q.cancel()
	for ; q.pending > 0; q.pending-- {
		if r := <-q.results; r.conn != nil {
			_ = r.conn.Close()
		}
	}
}
