package collective

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"llmos/proto/util/ctxtime"
)

const (
	dialRetryDelay   = 100 * time.Millisecond // between attempts to reach a rank that is not listening yet
	handshakeTimeout = 10 * time.Second       // for each accepted connection
	maxHandshakes    = 64                     // concurrent handshakes; further connections wait in the listen backlog
	listenRetryDelay = 200 * time.Millisecond // while the previous attempt still holds the port
)

// Join connects to the other ranks and returns when the full mesh is established. Rank 0 listens on
// the rendezvous address. Every other rank listens on a free port of the interface that reaches
// rank 0, registers that address with rank 0, receives the other ranks' addresses and dials the
// lower ranks. The error lists the missing ranks or explains why this rank was rejected.
func Join(ctx context.Context, c Config) (*Group, error) {
	if err := c.validate(); err != nil {
		return nil, fmt.Errorf("cannot join %s: %w", c.describeAttempt(), err)
	}
	g := newGroup(c)
	if c.World == 1 {
		return g, nil
	}
	conf, err := newAttemptTLSConfig(c)
	if err != nil {
		return nil, err
	}
	j := &rendezvous{cfg: c, tls: conf, group: g, started: time.Now()}
	ctx, cancel := context.WithTimeout(ctx, c.joinTimeout())
	defer cancel()
	if c.Rank == 0 {
		err = j.joinAsRankZero(ctx)
	} else {
		err = j.joinAsPeer(ctx)
	}
	if err == nil {
		err = g.Barrier(ctx)
	}
	if err != nil {
		g.Close()
		return nil, fmt.Errorf("rank %d cannot join %s: %w", c.Rank, c.describeAttempt(), err)
	}
	return g, nil
}

// rendezvous is the state of one call to Join.
type rendezvous struct {
	cfg     Config
	tls     *tls.Config
	group   *Group
	started time.Time
}

// waited returns the time spent in Join, for error messages. The caller's context can end Join
// before the join timeout.
func (r *rendezvous) waited() time.Duration {
	return min(time.Since(r.started).Round(time.Millisecond), r.cfg.joinTimeout())
}

// handshakeResult is the outcome of the handshake on one accepted connection.
type handshakeResult struct {
	conn  *peerConn
	hello helloMessage
	err   error
}

// joinAsRankZero waits for all ranks to register and then sends each rank the addresses of the
// others.
func (r *rendezvous) joinAsRankZero(ctx context.Context) error {
	listener := r.cfg.Listener
	if listener == nil {
		var err error
		if listener, err = listenOnMasterAddr(ctx, r.cfg); err != nil {
			return err
		}
	}
	addrs, proxyRanks := make([]string, r.cfg.World), make([]int, r.cfg.World)
	for rank := range proxyRanks {
		proxyRanks[rank] = -1
	}
	register := func(speaker int, also []int) {
		for _, rank := range append([]int{speaker}, also...) {
			proxyRanks[rank] = speaker
		}
	}
	register(0, r.cfg.Also)
	err := r.acceptRanks(ctx, listener, func() []int { return missingRanks(proxyRanks) }, func(g handshakeResult) error {
		addrs[g.hello.Rank] = g.hello.Addr
		register(g.hello.Rank, g.hello.Also)
		return nil
	})
	if err != nil {
		return err
	}
	for _, l := range r.group.peers[1:] {
		if l == nil {
			continue
		}
		if err := l.sendWelcome(welcomeMessage{Rank: 0, Addrs: addrs, ProxyRanks: proxyRanks}); err != nil {
			return fmt.Errorf("cannot send the peer addresses to rank %d: %w", l.rank, err)
		}
	}
	r.group.proxyRanks = proxyRanks
	return nil
}

// listenOnMasterAddr listens on the rendezvous address, retrying while the port is in use. If the
// address is not local, for example behind NAT, the listener binds all interfaces.
func listenOnMasterAddr(ctx context.Context, c Config) (net.Listener, error) {
	port := strconv.Itoa(c.MasterPort)
	for {
		var conf net.ListenConfig
		l, err := conf.Listen(ctx, "tcp", net.JoinHostPort(c.MasterAddr, port))
		if err != nil && !isAddrInUse(err) {
			l, err = conf.Listen(ctx, "tcp", ":"+port)
		}
		if err == nil {
			return l, nil
		}
		if !isAddrInUse(err) || ctxtime.Sleep(ctx, listenRetryDelay) != nil {
			return nil, fmt.Errorf("listen for the other ranks: %w", err)
		}
	}
}

// joinAsPeer registers with rank 0, then dials the lower ranks and accepts connections from the
// higher ranks.
func (r *rendezvous) joinAsPeer(ctx context.Context) error {
	me := helloMessage{Job: r.cfg.Job, Epoch: r.cfg.Epoch, Rank: r.cfg.Rank, World: r.cfg.World, Also: r.cfg.Also}
	var listener net.Listener
	defer func() {
		if listener != nil {
			listener.Close()
		}
	}()
	l, w, err := r.dialWithRetry(ctx, 0, net.JoinHostPort(r.cfg.MasterAddr, strconv.Itoa(r.cfg.MasterPort)), func(raw net.Conn) (helloMessage, error) {
		if listener == nil {
			host, _, err := net.SplitHostPort(raw.LocalAddr().String())
			if err != nil {
				return helloMessage{}, err
			}
			if listener, err = net.Listen("tcp", net.JoinHostPort(host, "0")); err != nil {
				return helloMessage{}, fmt.Errorf("listen for the higher ranks: %w", err)
			}
		}
		h := me
		h.Addr = listener.Addr().String()
		return h, nil
	})
	if err != nil {
		return err
	}
	r.group.peers[0] = l
	r.group.proxyRanks = w.ProxyRanks
	if len(w.Addrs) != r.cfg.World || len(w.ProxyRanks) != r.cfg.World {
		return fmt.Errorf("rank 0 sent the addresses of %d ranks, expected %d", len(w.Addrs), r.cfg.World)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	higher := make(chan error, 1)
	go func() {
		missing := func() (ranks []int) {
			for rank := r.cfg.Rank + 1; rank < r.cfg.World; rank++ {
				if w.Addrs[rank] != "" && r.group.peers[rank] == nil {
					ranks = append(ranks, rank)
				}
			}
			return ranks
		}
		higher <- r.acceptRanks(ctx, listener, missing, func(g handshakeResult) error {
			return g.conn.sendWelcome(welcomeMessage{Rank: r.cfg.Rank})
		})
	}()
	for rank := 1; rank < r.cfg.Rank; rank++ {
		if w.Addrs[rank] == "" {
			continue // a proxied rank
		}
		l, _, dialErr := r.dialWithRetry(ctx, rank, w.Addrs[rank], func(net.Conn) (helloMessage, error) { return me, nil })
		if dialErr != nil {
			cancel()
			<-higher
			return dialErr
		}
		r.group.peers[rank] = l
	}
	return <-higher
}

// dialWithRetry connects to a rank, retrying until ctx is done or the error is permanent. The rank
// may not have started yet, or a process of an earlier attempt may still hold the port.
func (r *rendezvous) dialWithRetry(ctx context.Context, rank int, addr string, onHello func(net.Conn) (helloMessage, error)) (*peerConn, welcomeMessage, error) {
	dialer := net.Dialer{KeepAliveConfig: keepAlive}
	var last error
	for {
		raw, err := dialer.DialContext(ctx, "tcp", addr)
		if err == nil {
			var l *peerConn
			var w welcomeMessage
			var h helloMessage
			if h, err = onHello(raw); err == nil {
				if l, w, err = clientHandshake(ctx, r.cfg, r.tls, raw, rank, h); err == nil {
					return l, w, nil
				}
			}
			raw.Close()
		}
		if deadline, ok := ctx.Deadline(); ok && !time.Now().Before(deadline) {
			<-ctx.Done() // a dial can time out just before ctx reports its deadline
		}
		if errors.Is(err, os.ErrDeadlineExceeded) && ctx.Err() != nil {
			err = context.Cause(ctx) // the end of ctx expired the connection's deadline
		}
		if last == nil || ctx.Err() == nil {
			last = err // keep an earlier, more specific error over the context's error
		}
		if r.isPermanentError(err) {
			return nil, welcomeMessage{}, err
		}
		if ctxtime.Sleep(ctx, dialRetryDelay) != nil {
			return nil, welcomeMessage{}, fmt.Errorf("cannot connect to rank %d at %s within %v: %w", rank, addr, r.waited(), last)
		}
	}
}

// isPermanentError reports whether retrying is pointless, because a newer attempt has replaced this
// rank or the peers' configurations disagree. A rejection by an older attempt is temporary, because
// that process will exit.
func (r *rendezvous) isPermanentError(err error) bool {
	if refused, ok := errors.AsType[*RefusedError](err); ok {
		return refused.Epoch >= r.cfg.Epoch
	}
	if key, ok := errors.AsType[*WrongKeyError](err); ok {
		epoch, ok := key.peerEpoch()
		return ok && epoch >= r.cfg.Epoch
	}
	return false
}

// missingRanks returns the ranks that have not registered, either directly or through a proxy.
func missingRanks(proxyRanks []int) (ranks []int) {
	for rank, speaker := range proxyRanks {
		if speaker < 0 {
			ranks = append(ranks, rank)
		}
	}
	return ranks
}

// acceptRanks accepts connections until no rank is missing, then closes the listener. A rejected
// connection is not fatal; the last rejection is included in the timeout error.
func (r *rendezvous) acceptRanks(ctx context.Context, listener net.Listener, missing func() []int, onHello func(handshakeResult) error) error {
	ctx, cancel := context.WithCancel(ctx)
	results := make(chan handshakeResult)
	var all sync.WaitGroup
	all.Go(func() {
		r.acceptLoop(ctx, listener, results)
	})
	defer func() {
		cancel()
		listener.Close()
		all.Wait()
	}()
	var lastRejection error
	for len(missing()) > 0 {
		select {
		case <-ctx.Done():
			return r.missingRanksError(ctx.Err(), missing(), lastRejection)
		case g := <-results:
			if g.err != nil {
				lastRejection = g.err
				continue
			}
			if err := onHello(g); err != nil {
				lastRejection = err
				g.conn.raw.Close()
				continue
			}
			if old := r.group.peers[g.hello.Rank]; old != nil {
				old.raw.Close() // the rank reconnected after its first connection broke
			}
			r.group.peers[g.hello.Rank] = g.conn
		}
	}
	return nil
}

// acceptLoop runs the handshake on each accepted connection and sends the outcome to results, until
// ctx is done or the listener is closed.
func (r *rendezvous) acceptLoop(ctx context.Context, listener net.Listener, results chan<- handshakeResult) {
	slots := make(chan struct{}, maxHandshakes)
	var all sync.WaitGroup
	defer all.Wait()
	for {
		raw, err := listener.Accept()
		if err != nil {
			if ctx.Err() != nil || errors.Is(err, net.ErrClosed) || ctxtime.Sleep(ctx, dialRetryDelay) != nil {
				return
			}
			continue
		}
		if tcp, ok := raw.(*net.TCPConn); ok {
			tcp.SetKeepAliveConfig(keepAlive)
		}
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			raw.Close()
			return
		}
		all.Go(func() {
			defer func() { <-slots }()
			raw.SetDeadline(time.Now().Add(handshakeTimeout))
			handshakeCtx, cancel := context.WithTimeout(ctx, handshakeTimeout)
			defer cancel()
			l, h, err := serverHandshake(handshakeCtx, r.cfg, r.tls, raw)
			if err == nil {
				raw.SetDeadline(time.Time{})
			}
			select {
			case results <- handshakeResult{l, h, err}:
				if err == nil {
					return
				}
			case <-ctx.Done():
			}
			raw.Close()
		})
	}
}

// missingRanksError returns the error for ranks that did not join in time.
func (r *rendezvous) missingRanksError(cause error, ranks []int, lastRejection error) error {
	err := fmt.Errorf("ranks %v did not connect within %v", ranks, r.waited())
	if errors.Is(cause, context.Canceled) {
		err = fmt.Errorf("stopped while ranks %v were still missing: %w", ranks, cause)
	}
	if lastRejection != nil {
		err = fmt.Errorf("%w; last rejected connection: %w", err, lastRejection)
	}
	return err
}

// isAddrInUse reports whether a listen error means that the port is in use.
func isAddrInUse(err error) bool { return errors.Is(err, syscall.EADDRINUSE) }
