package clienttransfer

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"net"
	"sync"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
)

const (
	maxDirectOffers = 16
	maxDirectConns  = 256 // includes connections that have not yet presented a token
)

// DirectServer is a node's end of direct transfers. A DirectServer authorizes nothing itself. Each
// offer belongs to a call that a server has authorized, and the offer's connections close when that
// call ends. The zero value is ready for use.
type DirectServer struct {
	mu     sync.Mutex
	offers map[[sha256.Size]byte]*directOffer // by the hash of the token
}

// answerFunc returns the response to a client's frame.
type answerFunc func(conn *directConn, request *pb.ContentChunk) (*pb.ContentChunk, error)

// directOffer is the state of one pb.DirectOffer.
type directOffer struct {
	ctx       context.Context
	answer    answerFunc
	connsLeft int // guarded by DirectServer.mu
	conns     sync.WaitGroup
}

// offer accepts connections for one transfer until ctx is done or withdraw is called. withdraw
// waits for the running calls of answer. The offer is nil if the node has too many offers.
func (s *DirectServer) offer(ctx context.Context, answer answerFunc) (offer *pb.DirectOffer, withdraw func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.offers) >= maxDirectOffers {
		return nil, func() {}
	}
	if s.offers == nil {
		s.offers = map[[sha256.Size]byte]*directOffer{}
	}
	ctx, cancel := context.WithCancel(ctx)
	workers, release := reserveConns()
	token := []byte(rand.Text())
	key := sha256.Sum256(token)
	o := &directOffer{ctx: ctx, answer: answer, connsLeft: workers}
	s.offers[key] = o
	return &pb.DirectOffer{Token: token, Connections: int32(workers)}, func() {
		s.mu.Lock()
		delete(s.offers, key)
		s.mu.Unlock()
		cancel()
		o.conns.Wait()
		release()
	}
}

// Serve handles the connections of a Port's ProtoDirect listener. It returns after the Port is closed.
func (s *DirectServer) Serve(l net.Listener) {
	var handlers sync.WaitGroup
	defer handlers.Wait()
	slots := make(chan struct{}, maxDirectConns)
	for {
		slots <- struct{}{}
		conn, err := l.Accept()
		if err != nil {
			return // Accept fails only when the listener is closed
		}
		handlers.Go(func() {
			s.serveConn(conn)
			<-slots
		})
	}
}

// serveConn answers frames until the first error. The client repeats the unanswered chunks through
// a server, and receives a persistent error on that path.
func (s *DirectServer) serveConn(accepted net.Conn) {
	req, err := transport.ReadBulkRequest(accepted)
	if err != nil {
		return
	}
	o := s.admit(req.Message)
	if o == nil {
		req.Reject(fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the transfer has ended or accepts no more connections"))
		return
	}
	defer o.conns.Done()
	bulk, err := req.Accept(nil)
	if err != nil {
		return
	}
	defer bulk.Close()
	defer context.AfterFunc(o.ctx, func() { _ = bulk.Close() })()
	conn := newDirectConn(bulk.Conn, bulk.Keys())
	for {
		request, err := conn.receive()
		if err != nil {
			return
		}
		response, err := o.answer(conn, request)
		if err != nil {
			return
		}
		if err := conn.send(response); err != nil {
			return
		}
	}
}

// admit adds a connection to the offer with the given token. It returns nil if that is not allowed.
func (s *DirectServer) admit(token []byte) *directOffer {
	s.mu.Lock()
	defer s.mu.Unlock()
	o := s.offers[sha256.Sum256(token)]
	if o == nil || o.connsLeft == 0 || o.ctx.Err() != nil {
		return nil
	}
	o.connsLeft--
	o.conns.Add(1)
	return o
}

// OfferContent serves a ReadContentRequest with direct. It sends an offer for the content, and keeps
// the offer valid until ctx is done.
func (s *DirectServer) OfferContent(ctx context.Context, store *chunk.Store, req *pb.ReadContentRequest, send func(*pb.ContentPart) error) error {
	c, err := openRequested(store, req)
	if err != nil {
		return err
	}
	defer c.Close()
	return s.holdOffer(ctx, send, func(conn *directConn, k *pb.ContentChunk) (*pb.ContentChunk, error) {
		if err := checkChunkNumber(c.Manifest(), k); err != nil {
			return nil, err
		}
		return conn.load(c.Manifest(), int(k.Number), c.ReadChunk)
	})
}

// holdOffer sends an offer, and keeps it valid until ctx is done.
func (s *DirectServer) holdOffer(ctx context.Context, send func(*pb.ContentPart) error, answer answerFunc) error {
	offer, withdraw := s.offer(ctx, answer)
	defer withdraw()
	if offer == nil {
		return nil
	}
	if err := send(&pb.ContentPart{Part: &pb.ContentPart_Offer{Offer: offer}}); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

// offerUpload returns an offer whose connections write to upload. fail receives their write errors.
func (s *DirectServer) offerUpload(ctx context.Context, upload chunkWriter, fail func(error)) (offer *pb.DirectOffer, withdraw func()) {
	return s.offer(ctx, func(conn *directConn, k *pb.ContentChunk) (*pb.ContentChunk, error) {
		if err := checkChunkNumber(upload.Manifest(), k); err != nil {
			return nil, err
		}
		if err := conn.decoder.write(upload, k); err != nil {
			fail(err)
			return nil, err
		}
		return &pb.ContentChunk{Number: k.Number}, nil
	})
}
