package auth_test

import (
	"context"
	"net"
	"testing"

	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"llmos/fsm"
	"llmos/fsm/state"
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

// fakeServer provides a fixed state, and with it the cluster's state version.
type fakeServer struct{ st *state.State }

func (s fakeServer) LocalState() *state.State { return s.st }
func (s fakeServer) ServerID() string         { return "s-1" }

// TestCallerIsOmittedFromRaftCommandsBeforeStateVersion6 checks that the caller is omitted from a
// command while older servers may still have to decode it.
func TestCallerIsOmittedFromRaftCommandsBeforeStateVersion6(t *testing.T) {
	for version, want := range map[uint32]bool{5: false, 6: true} {
		f := fsm.New()
		f.Apply(1, &pb.Entry{Commands: []*pb.Command{{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{
			Meta: &pb.ClusterMeta{ClusterId: "c-000000000001", Name: "test", StateVersion: version}}}}}})
		cmd := &pb.Command{}
		auth.SetCommandCaller(context.Background(), cmd, transport.Identity{MemberID: "u-1"}, fakeServer{f.State()})
		if got := cmd.Caller.GetMember() == "u-1" && cmd.Caller.GetServer() == "s-1"; got != want {
			t.Errorf("SetCommandCaller() at state version %d set the caller %v, want it recorded: %t", version, cmd.Caller, want)
		}
	}
}
