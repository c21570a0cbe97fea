package auth_test

import (
	"context"
	"net"
	"testing"

	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/transport"
)

func TestForwardedAddressIsTrustedOnlyFromServers(t *testing.T) {
	from := &net.TCPAddr{IP: net.IPv4(10, 0, 0, 7), Port: 4321}
	for _, c := range []struct {
		name string
		role pb.MemberRole
		told []string
		want string
	}{
		{"a user's own connection", pb.MemberRole_MEMBER_ROLE_USER, nil, "10.0.0.7"},
		{"a server that forwards", pb.MemberRole_MEMBER_ROLE_SERVER, []string{"192.168.1.5"}, "192.168.1.5"},
		{"a user who forwards", pb.MemberRole_MEMBER_ROLE_USER, []string{"192.168.1.5"}, "10.0.0.7"},
		{"a server that forwards two addresses", pb.MemberRole_MEMBER_ROLE_SERVER, []string{"192.168.1.5", "192.168.1.6"}, "10.0.0.7"},
		{"a server's own request", pb.MemberRole_MEMBER_ROLE_SERVER, nil, "10.0.0.7"},
	} {
		ctx := peer.NewContext(context.Background(), &peer.Peer{Addr: from,
			AuthInfo: transport.AuthInfo{Authenticated: true, Peer: transport.Identity{Role: c.role, MemberID: "m-1"}}})
		for _, forwarded := range c.told {
			md, _ := metadata.FromIncomingContext(ctx)
			ctx = metadata.NewIncomingContext(ctx, metadata.Join(md, metadata.Pairs(auth.CallerAddrMetadataKey, forwarded)))
		}
		if got := auth.CallerAddr(ctx); got != c.want {
			t.Errorf("%s: CallerAddr() = %q, want %q", c.name, got, c.want)
		}
	}
}
