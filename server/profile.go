package server

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/grpc"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/clock"
	"llmos/transport/pprofservice"
)

// profileTargetDialer returns a dialer for the member that an administrator wants to profile: a
// server by ID, or a node's agent by ID or name. The dialer returns a nil connection if the member
// is this server.
func profileTargetDialer(self string, others clock.PeerServers, now func() *state.State, agent func(*pb.Node) (*grpc.ClientConn, error)) pprofservice.MemberDialer {
	return func(_ context.Context, member string) (grpc.ClientConnInterface, error) {
		if member == "" || member == self {
			return nil, nil
		}
		if slices.Contains(others.IDs(), member) {
			return others.Dial(member)
		}
		if node := cmp.Or(now().Node(member), now().NodeByName(member)); node != nil {
			return agent(node)
		}
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no server or node %q", member).Hint("to list the servers, run: llmos status; to list the nodes, run: llmos nodes")
	}
}
