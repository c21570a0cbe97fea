package swarm

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"runtime"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
)

// This file spreads a long transfer over additional connections, called stripes. One connection is
// limited by one core at each end, by one network path, and in clouds by a rate limit per flow.

// MaxStripeIPs is the maximum length of Config.StripeIPs.
const MaxStripeIPs = 15

// minStripeBacklog is the number of chunks that a relaying source must have ready for a receiver
// before it offers stripes.
const minStripeBacklog = 8

// errStripeRetired ends a stripe that is no longer wanted and has delivered its pending chunks.
var errStripeRetired = errors.New("the additional connection did not speed up the transfer")

// connsPerSource returns the number of connections to a source while a fetch uses stripes.
func connsPerSource() int { return min(max(runtime.GOMAXPROCS(0)/maxCoresPerConn, 8), 16) }

// admitStripe is like admitPeer for a stripe. Stripes have their own limit, so they never displace
// the first connection of another transfer.
func (s *Swarm) admitStripe(transport.Identity) (limit *rate.Limiter, leave func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.numStripes >= maxStripeUploads || s.PeerBytesPerSecond > 0 {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "this node accepts no more additional connections for transfers")
	}
	s.numStripes++
	return nil, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.numStripes--
	}, nil
}

// offerStripes offers stripes once the connection limits the transfer. A relaying source that waits
// for its own source makes no offer, because stripes would only add latency to the chain.
func (c *uploadConn) offerStripes() error {
	if !c.mayOfferStripes {
		return nil
	}
	c.mu.Lock()
	backlog := len(c.requested) >= minStripeBacklog && c.content.HasChunk(max(c.requested[len(c.requested)-1], 0))
	c.mu.Unlock()
	if !backlog && !c.content.IsComplete() {
		return nil
	}
	c.mayOfferStripes = false
	return c.sendControlFrame(kindOfferStripes)
}

// stripeAddrs returns addr and the source's other addresses. It ignores addresses that cannot
// belong to another host, unless the source itself is on loopback.
func stripeAddrs(addr string, ips []string) []string {
	addrs := []string{addr}
	host, port, _ := net.SplitHostPort(addr)
	first, _ := netip.ParseAddr(host)
	for _, text := range ips[:min(len(ips), MaxStripeIPs)] {
		if ip, err := netip.ParseAddr(text); err == nil && ip != first && (ip.IsGlobalUnicast() || ip.IsLoopback() && first.IsLoopback()) {
			addrs = append(addrs, net.JoinHostPort(text, port))
		}
	}
	return addrs
}

// probeStripesLocked updates the decision whether to use stripes. f.mu must be held.
func (f *activeFetch) probeStripesLocked(now time.Time) {
	if f.picker == nil {
		return
	}
	offered := false
	for _, in := range f.conns {
		offered = offered || in.offered.Load()
	}
	if was := f.stripes.active; f.stripes.update(now, f.receivedBytes.Load(), f.picker.remainingBytes, offered) != was {
		f.wakeConnsLocked()
	}
}

// maintainStripes opens the stripes of this connection's source, once for each period in which the
// fetch wants stripes. It returns when ctx is done.
func (d *downloadConn) maintainStripes(ctx context.Context) {
	var stripes sync.WaitGroup
	defer stripes.Wait()
	f := d.fetch
	for opened := false; ctx.Err() == nil; {
		wake := d.wake.waitChan()
		f.mu.Lock()
		wanted := f.stripes.active && d.offered.Load()
		f.mu.Unlock()
		for i := 1; wanted && !opened && i < max(connsPerSource(), len(d.stripeAddrs)); i++ {
			stripes.Go(func() { d.runStripe(ctx, d.stripeAddrs[i%len(d.stripeAddrs)]) })
		}
		opened = wanted
		select {
		case <-wake:
		case <-ctx.Done():
		}
	}
}

// runStripe downloads over one additional connection to addr, or to the source's first address if
// addr is unreachable. The other connections take over the chunks of a stripe that fails.
func (d *downloadConn) runStripe(ctx context.Context, addr string) {
	f := d.fetch
	in, _, err := f.dial(ctx, Source{NodeID: d.source.NodeID, Addr: addr}, true)
	if err != nil && addr != d.source.Addr && ctx.Err() == nil {
		f.swarm.Log.Debug("a transfer address of a node is unreachable", "node", d.source.NodeID, "address", addr, "error", err)
		in, _, err = f.dial(ctx, d.source, true)
	}
	if err == nil {
		err = in.download(ctx, 0, func(context.Context) {})
	}
	if errors.Is(err, chunk.ErrCorrupt) { // counts against the source
		d.cancel(err)
	}
}
