package api

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/transport"
)

const (
	leaderWaitTimeout         = 3 * time.Second        // how long a call waits for a leader to be elected
	leaderPollInterval        = 20 * time.Millisecond  // between checks for a new leader
	maxLeaderPollInterval     = 320 * time.Millisecond // maximum backoff while the leader returns UNAVAILABLE
	leaderChangeCheckInterval = 200 * time.Millisecond // between leader checks during a forwarded call
	forwardTimeout            = 10 * time.Second       // for one forwarded unary call
)

// authInterceptor runs before every call. It authenticates and authorizes the caller, forwards the
// call to the leader if necessary, and converts errors.
type authInterceptor struct {
	b            Backend
	log          *slog.Logger
	peerIdentity func(context.Context) (transport.Identity, bool)
	joinLimiter  *auth.JoinRateLimiter
	authorizer   *auth.Authorizer
	// onUnregisteredUser creates the record of a user who has none. It may be nil.
	onUnregisteredUser func(callInfo)
	backfilled         sync.Map // member IDs already passed to onUnregisteredUser
	types              map[string]methodMessageTypes
	leaderTimeout      time.Duration // leaderWaitTimeout, except in tests
}

func newAuthInterceptor(b Backend, log *slog.Logger) *authInterceptor {
	g := &authInterceptor{
		b: b, log: log, peerIdentity: transport.PeerIdentity,
		joinLimiter: auth.NewJoinRateLimiter(b.Now), authorizer: auth.NewAuthorizer(b), types: buildMethodTypes(), leaderTimeout: leaderWaitTimeout,
	}
	g.authorizer.Archive = b.Archive
	g.onUnregisteredUser = g.backfillUser
	return g
}

// authorizeCall authenticates and authorizes the caller, and returns a context that carries the
// caller's identity. req is nil for a stream.
func (i *authInterceptor) authorizeCall(ctx context.Context, method string, req any) (context.Context, callInfo, error) {
	c, err := identifyCaller(ctx, i.peerIdentity)
	c.task, c.queue = callingTaskID(ctx, c.caller), requestedQueue(req)
	if err == nil {
		err = checkClientRelease(ctx, c)
	}
	if err == nil {
		err = authorizeMethod(method, c)
	}
	if err == nil && methodPolicies[method].public && !c.forwarded {
		err = i.joinLimiter.CheckAttempt(ctx)
	}
	if err == nil && !methodPolicies[method].public {
		ctx, err = i.attachPrincipal(ctx, method, c)
	}
	if err != nil {
		level := slog.LevelWarn
		if !c.authenticated {
			level = slog.LevelDebug // otherwise anyone who can reach the port could flood the log
		}
		i.log.Log(ctx, level, "API call rejected", "method", method, "caller", formatCaller(c), "peer", c.peer.MemberID, "err", err)
		return ctx, c, err
	}
	return context.WithValue(ctx, callContextKey{}, c), c, nil
}

func (i *authInterceptor) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (resp any, err error) {
	defer i.recoverAndConvertError(info.FullMethod, &err)
	ctx, c, err := i.authorizeCall(ctx, info.FullMethod, req)
	if err != nil {
		return nil, err
	}
	if err := auth.RunDeferredDecode(ctx); err != nil {
		return nil, err
	}
	r := methodPolicies[info.FullMethod]
	if r.needsLeader == nil || !r.needsLeader(req) {
		return i.callHandler(ctx, handler, req)
	}
	msg, ok := req.(proto.Message)
	if !ok {
		return nil, fmt.Errorf("request of %s is a %T, not a message", info.FullMethod, req)
	}
	err = i.runOnLeader(ctx, c, r.write, leaderCall{
		local: func() (bool, error) {
			var err error
			resp, err = i.callHandler(ctx, handler, req)
			return false, err
		},
		remote: func(ctx context.Context, conn *grpc.ClientConn) (bool, error) {
			reply, err := i.forwardUnary(ctx, conn, c, info.FullMethod, msg)
			resp = reply
			return false, err
		},
	})
	if err != nil {
		return nil, err
	}
	return resp, nil
}

// callHandler runs a unary handler on this server, and removes hidden jobs from the result.
func (i *authInterceptor) callHandler(ctx context.Context, handler grpc.UnaryHandler, req any) (any, error) {
	ctx, notices := auth.WithNotices(ctx)
	resp, err := handler(ctx, req)
	sendNotices(ctx, notices.Texts())
	hider := newJobHider(ctx, i.b)
	if err != nil {
		return nil, hider.HideInError(err)
	}
	return hider.HideInMessage(resp), nil
}

// sendNotices adds notices for the user to the trailer of a unary call.
func sendNotices(ctx context.Context, texts []string) {
	if len(texts) > 0 {
		_ = grpc.SetTrailer(ctx, metadata.MD{compat.NoticeMetadataKey: texts}) // the call may have ended
	}
}

func (i *authInterceptor) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) (err error) {
	defer i.recoverAndConvertError(info.FullMethod, &err)
	ctx, c, err := i.authorizeCall(ss.Context(), info.FullMethod, nil)
	if err != nil {
		return err
	}
	r := methodPolicies[info.FullMethod]
	if principal := auth.FromContext(ctx); principal != nil && c.caller.Role != pb.MemberRole_MEMBER_ROLE_SERVER {
		streamCtx, ended, release := principal.CancelOnRevocation(ctx)
		defer release()
		defer func() { err = cmp.Or(ended(), err) }()
		ctx = streamCtx
	}
	if r.needsLeader == nil || info.IsClientStream {
		return handler(srv, &wrappedServerStream{ServerStream: ss, b: i.b, ctx: ctx})
	}
	req := i.types[info.FullMethod].in.New().Interface()
	if err := ss.RecvMsg(req); err != nil {
		return err
	}
	if !r.needsLeader(req) {
		return handler(srv, &wrappedServerStream{ServerStream: ss, b: i.b, ctx: ctx, first: req})
	}
	return i.runOnLeader(ctx, c, r.write, leaderCall{
		local: func() (bool, error) {
			s := &wrappedServerStream{ServerStream: ss, b: i.b, ctx: ctx, first: req}
			err := handler(srv, s)
			return s.sent, err
		},
		remote: func(ctx context.Context, conn *grpc.ClientConn) (bool, error) {
			return i.forwardStream(ctx, conn, c, info.FullMethod, req, ss)
		},
	})
}

// recoverAndConvertError converts *err to a *fault.Error. A panic is logged and becomes an INTERNAL
// error. The function must be deferred.
func (i *authInterceptor) recoverAndConvertError(method string, err *error) {
	if p := recover(); p != nil {
		i.log.Error("panic in API handler", "method", method, "panic", p, "stack", string(debug.Stack()))
		*err = fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "internal error in %s", auth.ShortMethodName(method)).
			Hint("see the log of server %s for details", i.b.ServerID())
		return
	}
	if *err == nil {
		return
	}
	f := fault.From(*err)
	if f.Fault.Kind == pb.ErrorKind_ERROR_KIND_INTERNAL {
		i.log.Error("API call failed", "method", method, "err", *err)
	}
	*err = f
}

// wrappedServerStream is a server stream whose context carries the caller's identity. If first is
// set, the interceptor has already received that message, and the next RecvMsg returns it. SendMsg
// removes hidden jobs.
type wrappedServerStream struct {
	grpc.ServerStream
	b     Backend
	ctx   context.Context
	first proto.Message
	sent  bool
}

func (s *wrappedServerStream) Context() context.Context { return s.ctx }

func (s *wrappedServerStream) RecvMsg(m any) error {
	if s.first == nil {
		return s.ServerStream.RecvMsg(m)
	}
	proto.Merge(m.(proto.Message), s.first)
	s.first = nil
	return nil
}

func (s *wrappedServerStream) SendMsg(m any) error {
	s.sent = true
	return s.ServerStream.SendMsg(newJobHider(s.ctx, s.b).HideInMessage(m))
}
