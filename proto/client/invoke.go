package client

import (
	"context"
	"errors"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// retryPolicy describes whether and how an RPC may be retried. `make proto` generates
// retryPolicies from the call option of each RPC.
type retryPolicy struct {
	write       bool // a broken connection leaves the outcome unknown
	idempotent  bool // safe to repeat
	longRunning bool // may take minutes, so no per-attempt timeout applies
}

// Invoke implements grpc.ClientConnInterface. It tries the servers in turn until a call succeeds,
// fails permanently, or ctx is done. A request that was never sent is always retried. A request
// that may have been applied is retried only if the method is idempotent.
func (c *Client) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	p, known := retryPolicies[method]
	if !known {
		p.write = true
	}
	return c.withRetry(ctx, p, func(ctx context.Context, conn *grpc.ClientConn) (bool, error) {
		if !p.longRunning {
			timed, cancel := context.WithTimeout(ctx, c.opts.attemptTimeout)
			defer cancel()
			ctx = timed
		}
		return false, c.withNotices(opts, func(opts ...grpc.CallOption) error {
			return conn.Invoke(ctx, method, args, reply, opts...)
		})
	})
}

// NewStream implements grpc.ClientConnInterface. It opens a stream on the first reachable server. A
// broken stream is not resumed; use WatchJob or ReadLogs for that.
func (c *Client) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	var stream grpc.ClientStream
	err := c.withRetry(ctx, retryPolicies[method], func(ctx context.Context, conn *grpc.ClientConn) (_ bool, err error) {
		stream, err = conn.NewStream(ctx, desc, method, opts...)
		return false, err
	})
	return stream, err
}

// withRetry calls try with one server after another, until try succeeds or fails permanently. If a
// failed try reports progress, the backoff is reset.
func (c *Client) withRetry(ctx context.Context, p retryPolicy, try func(context.Context, *grpc.ClientConn) (progress bool, err error)) error {
	ctx = metadata.AppendToOutgoingContext(ctx, compat.ProtocolMetadataKey, strconv.Itoa(compat.ProtocolVersion))
	t := c.newRetryState(ctx, p)
	for {
		s, err := t.nextServer()
		if err != nil {
			return err
		}
		sent, progress := false, false
		conn, err := c.connectReady(ctx, s)
		if err == nil {
			sent = true
			progress, err = try(ctx, conn)
			err = fault.Crossed(err, p.write)
		}
		if err == nil {
			c.reorderServer(s, true)
			return nil
		}
		if done := t.recordFailure(s, sent, err); done != nil {
			return done
		}
		if progress {
			last := t.lastErr
			t = c.newRetryState(ctx, p)
			t.lastErr = last
		}
	}
}

// retryState tracks the retries of one call. A round tries each server once.
type retryState struct {
	c              *Client
	ctx            context.Context
	policy         retryPolicy
	queue          []*serverConn // servers left in this round
	rounds         int           // completed rounds
	redirects      int           // leader redirects followed in this round
	denied         int           // certificate failures in this round
	outcomeUnknown bool          // a write may have been applied
	lastErr        error
}

func (c *Client) newRetryState(ctx context.Context, p retryPolicy) *retryState {
	return &retryState{c: c, ctx: ctx, policy: p, queue: c.serverList()}
}

// nextServer returns the next server to try. It backs off before starting a new round.
func (r *retryState) nextServer() (*serverConn, error) {
	if len(r.queue) == 0 {
		r.queue = r.c.serverList()
		if len(r.queue) == 0 {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "no server address is known").
				Hint("specify a server with --server, or log in to a cluster with llmos login")
		}
		if r.denied == len(r.queue) {
			return nil, r.lastErr
		}
		r.rounds, r.denied, r.redirects = r.rounds+1, 0, 0
		r.c.opts.sleep(r.ctx, r.c.opts.backoff(r.rounds))
	}
	if r.ctx.Err() != nil {
		return nil, r.contextError()
	}
	s := r.queue[0]
	r.queue = r.queue[1:]
	return s, nil
}

// recordFailure records a failed try. It returns the error if the failure is permanent, and nil if
// the call should be retried.
func (r *retryState) recordFailure(s *serverConn, sent bool, err error) error {
	f := fault.From(err)
	kind := f.Fault.Kind
	r.lastErr = err
	if !sent {
		if kind == pb.ErrorKind_ERROR_KIND_DENIED {
			r.denied++
		} else if kind != pb.ErrorKind_ERROR_KIND_UNAVAILABLE {
			return err
		}
		r.c.reorderServer(s, false)
		return nil
	}
	if !isTransient(kind) {
		return err
	}
	applied := kind == pb.ErrorKind_ERROR_KIND_UNKNOWN || kind == pb.ErrorKind_ERROR_KIND_TIMEOUT
	r.outcomeUnknown = r.outcomeUnknown || applied && r.policy.write
	if applied && !r.policy.idempotent {
		return err
	}
	if leader := r.c.findOrAddServer(f.Fault.LeaderAddr); leader != nil && leader != s && r.redirects < maxLeaderRedirects {
		r.redirects++
		r.queue = append([]*serverConn{leader}, r.queue...)
		return nil
	}
	r.c.reorderServer(s, false)
	return nil
}

// contextError returns the error for a call whose context ended before a final response.
func (r *retryState) contextError() error {
	why := r.ctx.Err()
	if r.lastErr == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_TIMEOUT, "the request was canceled or timed out before it was sent: %w", why)
	}
	last := fault.From(r.lastErr).Fault
	kind, format := last.Kind, "gave up after trying every server %d times; last error: %s (%w)"
	if r.outcomeUnknown {
		kind, format = pb.ErrorKind_ERROR_KIND_UNKNOWN, "gave up after trying every server %d times, and the request may or may not have taken effect; last error: %s (%w)"
	} else if errors.Is(why, context.Canceled) {
		kind = pb.ErrorKind_ERROR_KIND_TIMEOUT
	}
	f := fault.New(kind, format, r.rounds+1, last.Message, why)
	f.Fault.Hint, f.Fault.LeaderAddr = last.Hint, last.LeaderAddr
	return f
}

// isTransient reports whether a retry may succeed after an error of the given kind.
func isTransient(kind pb.ErrorKind) bool {
	switch kind {
	case pb.ErrorKind_ERROR_KIND_UNAVAILABLE, pb.ErrorKind_ERROR_KIND_NOT_LEADER,
		pb.ErrorKind_ERROR_KIND_UNKNOWN, pb.ErrorKind_ERROR_KIND_TIMEOUT:
		return true
	}
	return false
}
