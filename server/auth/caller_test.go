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
		{"a person's own connection", pb.MemberRole_MEMBER_ROLE_USER, nil, "10.0.0.7"},
		{"a server that forwards", pb.MemberRole_MEMBER_ROLE_SERVER, []string{"192.168.1.5"}, "192.168.1.5"},
		{"a person who forwards", pb.MemberRole_MEMBER_ROLE_USER, []string{"192.168.1.5"}, "10.0.0.7"},
		{"a server that names two", pb.MemberRole_MEMBER_ROLE_SERVER, []string{"192.168.1.5", "192.168.1.6"}, "10.0.0.7"},
		{"a server that asks for itself", pb.MemberRole_MEMBER_ROLE_SERVER, nil, "10.0.0.7"},
	} {
		ctx := peer.NewContext(context.Background(), &peer.Peer{Addr: from,
			AuthInfo: transport.AuthInfo{Authenticated: true, Peer: transport.Identity{Role: c.role, MemberID: "m-1"}}})
		for _, told := range c.told {
			md, _ := metadata.FromIncomingContext(ctx)
			ctx = metadata.NewIncomingContext(ctx, metadata.Join(md, metadata.Pairs(auth.CallerAddrMetadataKey, told)))
		}
		if got := auth.CallerAddr(ctx); got != c.want {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}

// server is a fake server that provides a fixed state, and with it the cluster's state version.
type server struct{ st *state.State }

func (s server) LocalState() *state.State { return s.st }
func (s server) ServerID() string         { return "s-1" }

// TestCallerIsOmittedFromRaftCommandsBeforeStateVersion6 checks that the caller is omitted from a command while
// older servers may still have to decode it.
func TestCallerIsOmittedFromRaftCommandsBeforeStateVersion6(t *testing.T) {
	for version, want := range map[uint32]bool{5: false, 6: true} {
		f := fsm.New()
		f.Apply(1, &pb.Entry{Commands: []*pb.Command{{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{
			Meta: &pb.ClusterMeta{ClusterId: "c-000000000001", Name: "test", StateVersion: version}}}}}})
		cmd := &pb.Command{}
		auth.SetCommandCaller(context.Background(), cmd, transport.Identity{MemberID: "u-1"}, server{f.State()})
		if got := cmd.Caller.GetMember() == "u-1" && cmd.Caller.GetServer() == "s-1"; got != want {
			t.Errorf("state version %d: the caller is %v", version, cmd.Caller)
		}
	}
}
