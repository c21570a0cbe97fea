package auth

import (
	"context"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// This file determines where a call came from, including calls forwarded by another server, and
// records the origin in commands. It makes no access decisions.

const (
	// CallerAddrMetadataKey is the gRPC metadata key in which a forwarding server passes the
	// original caller's address.
	CallerAddrMetadataKey = "llmos-caller-address"

	maxAddrLen = 64 // bytes; enough for an IPv6 address with a zone
)

// PeerHost returns the peer's address without the port.
func PeerHost(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	if !ok || p.Addr == nil {
		return ""
	}
	host, _, err := net.SplitHostPort(p.Addr.String())
	if err != nil {
		return p.Addr.String()
	}
	return host
}

// forwardedCallerAddr returns the original caller's address for a forwarded call. The metadata is
// trusted only if the peer is a server.
func forwardedCallerAddr(ctx context.Context) (address string, forwarded bool) {
	values := metadata.ValueFromIncomingContext(ctx, CallerAddrMetadataKey)
	if len(values) != 1 || len(values[0]) > maxAddrLen {
		return "", false
	}
	by, known := transport.PeerIdentity(ctx)
	return values[0], known && by.Role == pb.MemberRole_MEMBER_ROLE_SERVER
}

// IsForwarded reports whether another server forwarded the call on behalf of a caller.
func IsForwarded(ctx context.Context) bool {
	_, forwarded := forwardedCallerAddr(ctx)
	return forwarded
}

// CallerAddr returns the address of the original caller.
func CallerAddr(ctx context.Context) string {
	if address, forwarded := forwardedCallerAddr(ctx); forwarded {
		return address
	}
	return PeerHost(ctx)
}

// ProposingServer is the server that proposes a command.
type ProposingServer interface {
	ServerID() string
}

// SetCommandCaller records the caller of the RPC in cmd.
func SetCommandCaller(ctx context.Context, cmd *pb.Command, who transport.Identity, at ProposingServer) {
	serverID := at.ServerID()
	address, forwarded := forwardedCallerAddr(ctx)
	if !forwarded {
		address = PeerHost(ctx)
	} else if by, known := transport.PeerIdentity(ctx); known {
		serverID = by.MemberID
	}
	if who.MemberID == "" && address == "" { // the server itself initiated the command
		return
	}
	method, _ := grpc.Method(ctx)
	if method == pb.ClusterService_StopJobs_FullMethodName {
		method = pb.ClusterService_StopJob_FullMethodName // one audit query finds every stop
	}
	cmd.Caller = &pb.Caller{Member: who.MemberID, Role: who.Role, Address: address, Server: serverID, Method: ShortMethodName(method)}
}

// ShortMethodName returns a gRPC method name without the service prefix.
func ShortMethodName(method string) string {
	for i := len(method) - 1; i >= 0; i-- {
		if method[i] == '/' {
			return method[i+1:]
		}
	}
	return method
}
