package api

import (
	"context"
	"testing"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/transport"
)

// TestDeferredRequestIsDecodedOnlyForAuthorizedCallers makes the in-process calls with which the
// HTTP API submits and plans a job file.
func TestDeferredRequestIsDecodedOnlyForAuthorizedCallers(t *testing.T) {
	c := newTeamCluster(t)
	for _, method := range []string{pb.ClusterService_SubmitJob_FullMethodName, pb.ClusterService_PlanJob_FullMethodName} {
		for user, want := range map[string]pb.ErrorKind{"vera": denied, "rita": invalid} {
			isDecoded := false
			ctx := auth.WithDeferredDecode(c.ctx, func() error {
				isDecoded = true
				return fault.New(invalid, "the file is not valid")
			})
			caller := transport.Identity{ClusterID: testCluster, Role: roleUser, MemberID: "u-" + user}
			gate := newAuthInterceptor(c.backend, c.log)
			gate.peerIdentity = func(context.Context) (transport.Identity, bool) { return caller, true }
			_, err := gate.interceptUnary(ctx, &pb.SubmitJobRequest{}, &grpc.UnaryServerInfo{FullMethod: method}, func(context.Context, any) (any, error) {
				t.Errorf("%s ran its handler for %s, want no call", method, user)
				return nil, nil
			})
			if fault.Kind(err) != want || isDecoded != (want != denied) {
				t.Errorf("%s by %s returned %v and decoded the request: %t; want %s", method, user, err, isDecoded, want)
			}
		}
	}
}
