package swarm

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/protobuf/proto"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
)

// Serve sends local content to other members until ctx is done or the listener fails. l is the
// ProtoBulk listener of a transport.Port. Serve closes l.
func (s *Swarm) Serve(ctx context.Context, l net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	var serving sync.WaitGroup
	defer serving.Wait()
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = l.Close() })
	defer stop()
	slots := make(chan struct{}, maxAcceptedConns)
	for {
		slots <- struct{}{}
		c, err := l.Accept()
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return fmt.Errorf("cannot accept bulk transfer connections: %w", err)
		}
		serving.Go(func() {
			defer func() { <-slots }()
			if err := s.serveConn(ctx, c); err != nil && ctx.Err() == nil {
				s.Log.Debug("bulk transfer connection closed", "from", c.RemoteAddr(), "reason", err)
			}
		})
	}
}

// serveConn authorizes one incoming connection and serves its requests.
func (s *Swarm) serveConn(ctx context.Context, c net.Conn) error {
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	r, err := transport.ReadBulkRequest(c)
	stop()
	if err != nil {
		return err
	}
	hello := &pb.BulkHello{}
	if err := proto.Unmarshal(r.Message, hello); err != nil {
		r.Reject(fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot decode the bulk transfer request"))
		return err
	}
	if !hello.ControlTags || len(hello.BaseSha256) > 0 && !hello.SparseDeltas {
		err := compat.OutdatedPeerError(r.Peer.String())
		r.Reject(err)
		return err
	}
	admit := s.admitPeer
	if hello.Stripe {
		admit = s.admitStripe
	}
	limit, leave, err := admit(r.Peer)
	if err != nil {
		r.Reject(err)
		return err
	}
	defer leave()
	p, err := verifyTicket(s.Creds, hello.Ticket, r.Peer, time.Now())
	if err != nil {
		r.Reject(err)
		return err
	}
	o, err := s.prepareUpload(ctx, p, hello)
	if err != nil {
		r.Reject(err)
		return err
	}
	defer o.close()
	o.limiter = limit
	o.conn, err = r.Accept(o.encodeWelcome())
	if err != nil {
		return err
	}
	return o.run(ctx)
}

// peerState tracks the upload connections of one cluster member.
type peerState struct {
	connections int
	limit       *rate.Limiter // shared by the member's connections; nil means no limit
}

// admitPeer admits one more connection from peer, subject to maxUploadsPerPeer and maxUploads. It
// returns the rate limiter that the peer's connections share. Call leave when the connection ends.
func (s *Swarm) admitPeer(peer transport.Identity) (limit *rate.Limiter, leave func(), err error) {
	peerID := peer.String()
	s.mu.Lock()
	defer s.mu.Unlock()
	v := s.peers[peerID]
	if v != nil && v.connections >= maxUploadsPerPeer {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "%s has reached the limit of %d bulk transfer connections to this node", peer, maxUploadsPerPeer)
	}
	if s.numUploads >= maxUploads {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "this node has reached its limit of %d concurrent uploads", maxUploads)
	}
	if v == nil {
		v = &peerState{}
		if s.PeerBytesPerSecond > 0 {
			v.limit = rate.NewLimiter(rate.Limit(s.PeerBytesPerSecond), maxFrameBytes)
		}
		s.peers[peerID] = v
	}
	v.connections++
	s.numUploads++
	return v.limit, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.numUploads--
		if v.connections--; v.connections == 0 {
			delete(s.peers, peerID)
		}
	}, nil
}

// prepareUpload opens the granted content and, if permitted and complete, the requested delta base.
func (s *Swarm) prepareUpload(ctx context.Context, p *accessGrant, hello *pb.BulkHello) (*uploadConn, error) {
	c, err := s.openOrAwaitContent(ctx, p.content)
	if err != nil {
		return nil, err
	}
	if !hello.Background { // this upload would otherwise throttle the fetch whose chunks it relays
		s.promoteFetch(p.content)
	}
	o := newUploadConn(s, p, c, hello)
	if d, err := chunk.DigestFromBytes(hello.BaseSha256); err == nil && p.allowsBase(hello.BaseSha256) {
		if before, err := s.Store.Open(d); err == nil {
			if before.IsComplete() {
				o.base = newDeltaBase(c.Manifest(), before)
			} else {
				_ = before.Close()
			}
		}
	}
	return o, nil
}

// openOrAwaitContent opens content for reading. If a fetch of the content has just started, it
// waits up to manifestWaitTimeout for the manifest.
func (s *Swarm) openOrAwaitContent(ctx context.Context, d chunk.Digest) (*chunk.Content, error) {
	c, err := s.Store.Open(d)
	if !errors.Is(err, chunk.ErrNotFound) {
		return c, err
	}
	s.mu.Lock()
	f := s.fetches[d]
	s.mu.Unlock()
	if f != nil {
		wait, cancel := context.WithTimeout(ctx, manifestWaitTimeout)
		defer cancel()
		select {
		case <-f.contentReady:
			return s.Store.Open(d)
		case <-f.done:
		case <-wait.Done():
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "this node has only just started to fetch content %s", d)
		}
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "this node does not have content %s: %w", d, err)
}
