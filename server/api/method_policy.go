package api

import (
	"context"
	"slices"

	"google.golang.org/grpc/metadata"

	"llmos/fsm/access"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// methodPolicy defines who may call an RPC method and which server handles the call.
// `make proto` generates methodPolicies from the options of each RPC.
type methodPolicy struct {
	roles       []pb.MemberRole    // certificate roles that may call the method; nil means none
	public      bool               // callable without a certificate
	write       bool               // a broken connection to the leader leaves the outcome unknown
	needsLeader func(req any) bool // reports whether req must run on the leader; nil means never
	longRunning bool               // may take minutes, so forwardTimeout does not apply

	action            *access.Action // permission that users need; nil allows any user who is not revoked
	needsRecentLeader bool           // rejected by a server that may have missed a revocation
}

var (
	// A server certificate may call every user method, because a server also has the CA's key. An
	// agent certificate may call only the methods that agents need, such as opening a session and
	// renewing the certificate.
	userRoles      = []pb.MemberRole{pb.MemberRole_MEMBER_ROLE_USER, pb.MemberRole_MEMBER_ROLE_SERVER}
	agentRoles     = []pb.MemberRole{pb.MemberRole_MEMBER_ROLE_AGENT}
	daemonRoles    = []pb.MemberRole{pb.MemberRole_MEMBER_ROLE_SERVER, pb.MemberRole_MEMBER_ROLE_AGENT}
	allMemberRoles = []pb.MemberRole{pb.MemberRole_MEMBER_ROLE_SERVER, pb.MemberRole_MEMBER_ROLE_AGENT, pb.MemberRole_MEMBER_ROLE_USER}
)

func alwaysNeedsLeader(any) bool { return true }

func needsLeaderUnlessStale(req any) bool {
	r, ok := req.(interface{ GetStale() bool })
	return !ok || !r.GetStale()
}

func needsLeaderUnlessLocal(req any) bool {
	r, ok := req.(interface{ GetLocal() bool })
	return !ok || !r.GetLocal()
}

// callerMetadataKey is the gRPC metadata key in which a forwarding server passes the original
// caller to the leader. The value is "<role>/<member ID>" or anonymousCaller.
const (
	callerMetadataKey = "llmos-caller"
	anonymousCaller   = "-"
)

// callInfo holds the facts that the interceptor determines about a call before the handler runs.
type callInfo struct {
	caller        transport.Identity // zero if the caller has no certificate
	authenticated bool               // the caller has a certificate
	forwarded     bool               // forwarded by another server, which authenticated the caller
	peer          transport.Identity // identity at the other end of the connection
	task          string             // ID of the task for which an agent calls; empty otherwise
	queue         string             // queue that the request names, for permission errors; not validated
}

type callContextKey struct{}

// CallerFromContext returns the identity on whose behalf a handler runs. The identity comes from
// the peer's certificate or, for a forwarded call, from the forwarding server. ok is false if the
// caller has no certificate.
func CallerFromContext(ctx context.Context) (id transport.Identity, ok bool) {
	c, _ := ctx.Value(callContextKey{}).(callInfo)
	return c.caller, c.authenticated
}

// identifyCaller determines the caller from the peer's certificate. Forwarded-caller metadata is
// accepted only from a server.
func identifyCaller(ctx context.Context, peerOf func(context.Context) (transport.Identity, bool)) (callInfo, error) {
	peer, known := peerOf(ctx)
	c := callInfo{caller: peer, authenticated: known, peer: peer}
	reported := metadata.ValueFromIncomingContext(ctx, callerMetadataKey)
	if len(reported) == 0 {
		return c, nil
	}
	if !known || peer.Role != pb.MemberRole_MEMBER_ROLE_SERVER || len(reported) != 1 {
		return c, permissionDenied("only a cluster server can forward a request on behalf of another caller")
	}
	c.forwarded = true
	c.caller, c.authenticated = transport.Identity{}, false
	if reported[0] == anonymousCaller {
		return c, nil
	}
	caller, err := parseCaller(reported[0], peer.ClusterID)
	if err != nil {
		return c, err
	}
	c.caller, c.authenticated = caller, true
	return c, nil
}

// authorizeMethod checks the caller's certificate role against methodPolicies. It does not check
// user permissions.
func authorizeMethod(method string, c callInfo) error {
	r, listed := methodPolicies[method]
	switch {
	case listed && r.public:
		return nil
	case !c.authenticated:
		return permissionDenied("%s requires a client certificate issued by this cluster", method).
			Hint("log in with a token first; to create a user token, an administrator runs: llmos token create --for NAME")
	case listed && c.task != "":
		return checkTaskCanCall(method)
	case listed && slices.Contains(r.roles, c.caller.Role):
		return nil
	}
	return permissionDenied("%s %s is not allowed to call %s", transport.RoleName(c.caller.Role), c.caller.MemberID, method)
}

// checkClientRelease rejects a client or a gateway that is older than the previous release. Calls with
// an agent's certificate are exempt, because the running tasks of an outdated agent continue.
func checkClientRelease(ctx context.Context, c callInfo) error {
	if c.caller.Role == pb.MemberRole_MEMBER_ROLE_AGENT {
		return nil
	}
	return compat.CheckClient(metadata.ValueFromIncomingContext(ctx, compat.ProtocolMetadataKey))
}

func permissionDenied(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, format, args...)
}
