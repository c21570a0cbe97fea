package api

import (
	"context"
	"crypto/tls"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

const roleNone = pb.MemberRole_MEMBER_ROLE_UNSPECIFIED

func dialAnonymous(addr string) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{
		InsecureSkipVerify: true, NextProtos: []string{"h2"}, MinVersion: tls.VersionTLS13,
	})))
}

// TestEveryRPCHasAccessPolicy compares methodPolicies with the generated service descriptors. Every
// RPC must have a policy, and every policy must belong to an RPC.
func TestEveryRPCHasAccessPolicy(t *testing.T) {
	left := maps.Clone(methodPolicies)
	forEachRPCMethod(func(full string, _ protoreflect.MethodDescriptor) {
		if _, ok := methodPolicies[full]; !ok {
			t.Errorf("RPC %s has no access policy; add option (access) and option (call) to the RPC in its .proto file, and run make proto", full)
		}
		delete(left, full)
	})
	for full := range left {
		t.Errorf("methodPolicies has an entry for %s, which is not an RPC", full)
	}
}

// allowedRolesByRPC lists the member roles that may call each RPC. The list checks the access
// options, so it must not be derived from them.
var allowedRolesByRPC = map[string][]pb.MemberRole{
	"ClusterService": {roleUser, roleServer},
	"Join":           {roleNone, roleUser, roleServer, roleAgent},
	"Login":          {roleNone, roleUser, roleServer, roleAgent},
	"GetProvider":    {roleNone, roleUser, roleServer, roleAgent},
	"Renew":          {roleUser, roleServer, roleAgent},
	"FindServers":    {roleAgent},
	"Connect":        {roleAgent},
	"CallBack":       {roleServer, roleAgent},
	"SubmitForTask":  {roleAgent},
	"GetForTask":     {roleAgent},
	"ChangeRounds":   {roleAgent},
	"GetRounds":      {roleAgent},
	"GetStepImage":   {roleAgent},
	"GetSecrets":     {roleAgent},
}

// isUserRPC reports whether an RPC belongs to a service for users.
func isUserRPC(full string) bool {
	services := []string{"Cluster", "Recovery", "Audit", "Profile", "Key", "Access", "Secret", "Notify"}
	return slices.ContainsFunc(services, func(service string) bool {
		return strings.HasPrefix(full, "/llmos.v1."+service+"Service/")
	})
}

// TestEveryRPCEnforcesCertificateRole calls every RPC with every member role over real connections.
func TestEveryRPCEnforcesCertificateRole(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	members := map[pb.MemberRole]string{roleNone: "", roleServer: "s-000000000009", roleAgent: "n-000000000009", roleUser: "jane"}
	for role, id := range members {
		conn := r.dialAs(server, role, id)
		forEachRPCMethod(func(full string, m protoreflect.MethodDescriptor) {
			roles := allowedRolesByRPC[auth.ShortMethodName(full)]
			if isUserRPC(full) {
				roles = allowedRolesByRPC["ClusterService"]
			}
			refused := fault.Kind(callWithEmptyRequest(t, conn, full, m)) == pb.ErrorKind_ERROR_KIND_DENIED
			if want := !slices.Contains(roles, role); refused != want {
				t.Errorf("calling %s with certificate role %v: denied = %v, want %v", full, role, refused, want)
			}
		})
	}
}

// callWithEmptyRequest calls an RPC with an empty request and returns the first error.
func callWithEmptyRequest(t *testing.T, conn *grpc.ClientConn, full string, m protoreflect.MethodDescriptor) error {
	return callWithRequest(t, conn, full, m, buildMethodTypes()[full].in.New().Interface())
}

func callWithRequest(t *testing.T, conn *grpc.ClientConn, full string, m protoreflect.MethodDescriptor, req proto.Message) error {
	reply := buildMethodTypes()[full].out.New().Interface()
	if !m.IsStreamingServer() {
		return conn.Invoke(testContext(t), full, req, reply)
	}
	stream, err := conn.NewStream(testContext(t), &grpc.StreamDesc{ServerStreams: true, ClientStreams: m.IsStreamingClient()}, full)
	if err != nil {
		return err
	}
	if err := stream.SendMsg(req); err == nil {
		stream.CloseSend()
	}
	return stream.RecvMsg(reply)
}

func TestRPCWithoutPolicyIsDenied(t *testing.T) {
	c := callInfo{authenticated: true}
	c.caller.Role = roleServer
	checkErrorKind(t, "an RPC without a policy", authorizeMethod("/llmos.v1.ClusterService/DropEverything", c), pb.ErrorKind_ERROR_KIND_DENIED)
}

func TestRPCWithoutPolicyIsDeniedToTasks(t *testing.T) {
	const method = pb.ClusterService_GetJob_FullMethodName
	c := callInfo{authenticated: true, task: "t-1"}
	c.caller.Role = roleAgent
	checkErrorKind(t, "an RPC with a policy", authorizeMethod(method, c), 0)

	policy := methodPolicies[method]
	t.Cleanup(func() { methodPolicies[method] = policy })
	delete(methodPolicies, method)
	checkErrorKind(t, "an RPC without a policy", authorizeMethod(method, c), pb.ErrorKind_ERROR_KIND_DENIED)
}

// TestForwardedCallerIdentityIsTrustedOnlyFromServers sends the metadata that identifies the caller of a
// forwarded call from every member role. The metadata is accepted only from a server, and only if
// it names a valid caller.
func TestForwardedCallerIdentityIsTrustedOnlyFromServers(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	for _, c := range []struct {
		name   string
		role   pb.MemberRole
		member string
		told   []string
		want   pb.ErrorKind
	}{
		{"an agent as a person", roleAgent, "n-000000000009", []string{"user/jane"}, pb.ErrorKind_ERROR_KIND_DENIED},
		{"a person as a server", roleUser, "jane", []string{"server/s-000000000001"}, pb.ErrorKind_ERROR_KIND_DENIED},
		{"nobody as a person", roleNone, "", []string{"user/jane"}, pb.ErrorKind_ERROR_KIND_DENIED},
		{"a server for a person", roleServer, "s-000000000009", []string{"user/jane"}, 0},
		{"a server for an agent", roleServer, "s-000000000009", []string{"agent/n-000000000009"}, pb.ErrorKind_ERROR_KIND_DENIED},
		{"a server for nobody", roleServer, "s-000000000009", []string{"-"}, pb.ErrorKind_ERROR_KIND_DENIED},
		{"a server for two", roleServer, "s-000000000009", []string{"user/jane", "user/joe"}, pb.ErrorKind_ERROR_KIND_DENIED},
		{"a server for a role that is none", roleServer, "s-000000000009", []string{"root/jane"}, pb.ErrorKind_ERROR_KIND_DENIED},
		{"a server for a broken ID", roleServer, "s-000000000009", []string{"user/"}, pb.ErrorKind_ERROR_KIND_DENIED},
	} {
		ctx := testContext(t)
		for _, reported := range c.told {
			ctx = metadata.AppendToOutgoingContext(ctx, callerMetadataKey, reported)
		}
		_, err := pb.NewClusterServiceClient(r.dialAs(server, c.role, c.member)).ListNodes(ctx, &pb.ListNodesRequest{})
		checkErrorKind(t, c.name, err, c.want)
	}
}

// TestHandlerPanicReturnsInternalError checks that a panic in a unary or streaming handler fails
// the call without crashing the server.
func TestHandlerPanicReturnsInternalError(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	api := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "jane"))
	server.panics = true
	_, err := api.ListNodes(testContext(t), &pb.ListNodesRequest{})
	checkErrorKind(t, "a unary RPC", err, pb.ErrorKind_ERROR_KIND_INTERNAL)
	stream, err := api.WatchJob(testContext(t), &pb.WatchJobRequest{JobId: "x"})
	if err == nil {
		_, err = stream.Recv()
	}
	checkErrorKind(t, "a streaming RPC", err, pb.ErrorKind_ERROR_KIND_INTERNAL)
	server.panics = false
	if _, err := api.ListNodes(testContext(t), &pb.ListNodesRequest{}); err != nil {
		t.Error(err)
	}
}

func TestCallerFromContextIsEmptyOutsideRPC(t *testing.T) {
	if _, ok := CallerFromContext(context.Background()); ok {
		t.Error("CallerFromContext(context.Background()) returned a caller, want none")
	}
}
