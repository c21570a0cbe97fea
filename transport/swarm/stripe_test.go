package swarm_test

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"testing"

	"llmos/test/harness/wait"
	"llmos/transport/swarm"
)

// TestStripedFetchUsesEveryAddressAndSurvivesLosingStripes gives the source one working and one
// unreachable extra address. The proxies hold back all chunks but the first until the stripes are
// open.
func TestStripedFetchUsesEveryAddressAndSurvivesLosingStripes(t *testing.T) {
	for _, end := range []string{"keep", "retire", "cut"} {
		t.Run(end, func(t *testing.T) {
			r := newTestCluster(t)
			a := r.startNode("n-a", func(c *swarm.Config) {
				c.StripeIPs = []netip.Addr{netip.MustParseAddr("127.0.0.2"), netip.MustParseAddr("127.0.0.3")}
			})
			b := r.startNode("n-b")
			m := a.addContent("w", map[string][]byte{"noise": randomBytes(40<<20, 3)})
			held, release := make(chan struct{}), make(chan struct{})
			hold := sync.OnceFunc(func() { close(held) })
			first := &tamperingProxy{tamper: func(n int, frame []byte) ([][]byte, error) {
				if n >= 2 { // after the manifest and one chunk
					hold()
					<-release
				}
				return [][]byte{frame}, nil
			}}
			second := &tamperingProxy{to: a.addr, tamper: func(_ int, frame []byte) ([][]byte, error) {
				if <-release; end == "cut" {
					return [][]byte{frame[:len(frame)/2]}, errProxyClosed
				}
				return [][]byte{frame}, nil
			}}
			source := a.sourceViaProxy(first)
			_, port, _ := net.SplitHostPort(source.Addr)
			var err error
			if second.Listener, err = net.Listen("tcp", net.JoinHostPort("127.0.0.2", port)); err != nil {
				t.Skip(err)
			}
			defer second.Close()
			go second.serve()

			ctx, cancel := context.WithTimeout(context.Background(), fetchTimeout)
			defer cancel()
			done := make(chan error, 1)
			go func() {
				done <- b.Fetch(ctx, swarm.FetchRequest{Ticket: r.signTicket(m.Digest(), b.id), Sources: []swarm.Source{source}})
			}()
			<-held
			b.SetStripes(m.Digest(), true)
			wait.For(t, "all stripe connections to open", func() bool { return b.NumConns(m.Digest()) == swarm.ConnsPerSource() })
			if second.conns.Load() == 0 {
				t.Error("the source's second address received 0 connections, want at least one stripe")
			}
			if got := b.FetchProgress()[0].Sources; len(got) != 1 {
				t.Errorf("FetchProgress() lists the sources %v, want one", got)
			}
			b.SetStripes(m.Digest(), end != "retire")
			close(release)
			if err := <-done; err != nil {
				t.Fatal(err)
			}
			b.checkHasContent(m)
			wait.For(t, "the source to close its stripes", func() bool { return a.NumStripes() == 0 })
		})
	}
}
