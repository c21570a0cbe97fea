package api

import (
	"crypto/sha256"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

func TestReusableTokenRequestsAreValidated(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	for name, req := range map[string]*pb.CreateJoinTokenRequest{
		"a server token":      {Role: roleServer, Reusable: &pb.NodePresets{}},
		"a user token":        {Role: roleUser, Person: "jane", Reusable: &pb.NodePresets{}},
		"a long lifetime":     {Role: roleAgent, TtlMs: maxReusableTokenTTL.Milliseconds() + 1, Reusable: &pb.NodePresets{}},
		"an empty label name": {Role: roleAgent, Reusable: &pb.NodePresets{Labels: map[string]string{"": "x"}}},
	} {
		_, err := api.CreateJoinToken(testContext(t), req)
		checkErrorKind(t, name, err, kindInvalid)
	}
}

func TestEphemeralNodeViewExplainsWhyNodeIsKept(t *testing.T) {
	r, ctx := newFakeCluster(t), testContext(t)
	server := r.startServer("s-000000000001")
	conn := r.dialAs(server, roleUser, "jane")
	api, presets := pb.NewClusterServiceClient(conn), &pb.NodePresets{Labels: map[string]string{"pool": "spot"}, Ephemeral: true}
	created, err := api.CreateJoinToken(ctx, &pb.CreateJoinTokenRequest{Role: roleAgent, Reusable: presets})
	if err != nil {
		t.Fatal(err)
	}
	token, err := transport.ParseToken(created.Token)
	if err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{nodeA, nodeB} {
		if _, err := transport.Join(ctx, transport.JoinRequest{Addrs: []string{server.addr}, Token: token, Role: roleAgent, MemberID: id}); err != nil {
			t.Fatal(err)
		}
		r.mustApply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: id, Name: id, KeySha256: r.f.State().Enrollment(id).GetKeySha256()}}}})
	}
	listed, err := pb.NewAccessServiceClient(conn).ListCredentials(ctx, &pb.ListCredentialsRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if k := listed.Credentials[0]; k.Id != token.ID || !proto.Equal(k.Reusable, presets) || time.Duration(k.ExpiresMs-k.IssuedMs)*time.Millisecond <= maxJoinTokenTTL {
		t.Errorf("the used token is listed as %v, want ID %s, its presets and a TTL above maxJoinTokenTTL", k, token.ID)
	}

	r.storeWeights(nodeA)
	r.disconnectNode(nodeA)
	for _, want := range []string{"no ready node has a copy of " + weightsSummary, ""} {
		nodes, err := api.ListNodes(ctx, &pb.ListNodesRequest{Node: nodeA})
		if err != nil {
			t.Fatal(err)
		}
		if v := nodes.Nodes[0]; v.KeptReason != want || !v.Ephemeral || v.JoinTokenId != token.ID || v.RemoveAfterMs != v.Node.StateSinceMs+time.Hour.Milliseconds() {
			t.Errorf("ListNodes() returned %v, want an ephemeral node with its token, removal after 1h and KeptReason %q", v, want)
		}
		r.storeWeights(nodeB)
	}
}

func TestCertificateOfRemovedNodeExpiresBeforeItsEnrollment(t *testing.T) {
	if access.EnrollmentRetentionMS <= transport.NodeCertificateLifetime.Milliseconds() {
		t.Errorf("EnrollmentRetentionMS = %d, want more than the node certificate lifetime %v",
			access.EnrollmentRetentionMS, transport.NodeCertificateLifetime)
	}
	r, ctx := newFakeCluster(t), testContext(t)
	server := r.startServer("s-000000000001")
	created, err := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "jane")).CreateJoinToken(ctx, &pb.CreateJoinTokenRequest{Role: roleAgent, Reusable: &pb.NodePresets{}})
	if err != nil {
		t.Fatal(err)
	}
	token, err := transport.ParseToken(created.Token)
	if err != nil {
		t.Fatal(err)
	}
	joined, err := transport.Join(ctx, transport.JoinRequest{Addrs: []string{server.addr}, Token: token, Role: roleAgent, MemberID: nodeA})
	if err != nil {
		t.Fatal(err)
	}
	csr, err := joined.Credentials.CSR()
	if err != nil {
		t.Fatal(err)
	}
	joins := pb.NewJoinServiceClient(r.dialAs(server, roleAgent, nodeA))
	_, err = joins.Renew(ctx, &pb.RenewRequest{CsrDer: csr})
	checkErrorKind(t, "renewal for an unregistered node", err, pb.ErrorKind_ERROR_KIND_DENIED)
	r.mustApply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: nodeA, Name: "a", KeySha256: r.f.State().Enrollment(nodeA).GetKeySha256()}}}})
	if _, err = joins.Renew(ctx, &pb.RenewRequest{CsrDer: csr}); err != nil {
		t.Errorf("Renew() for a registered node returned %v, want success", err)
	}
}

func TestFindServersRequiresProofForCallingAgent(t *testing.T) {
	r, ctx := newFakeCluster(t), testContext(t)
	r.startServer("s-000000000001")
	follower := r.startServer("s-000000000002")
	proofOf := func(role pb.MemberRole, agent string) *pb.FindServersRequest {
		created, err := pb.NewClusterServiceClient(r.dialAs(follower, roleUser, "jane")).CreateJoinToken(ctx, tokenRequest(role))
		if err != nil {
			t.Fatal(err)
		}
		token, err := transport.ParseToken(created.Token)
		if err != nil {
			t.Fatal(err)
		}
		sum := sha256.Sum256(token.Secret)
		return &pb.FindServersRequest{TokenId: token.ID, Proof: transport.TokenProof(sum[:], agent)}
	}
	joins := pb.NewJoinServiceClient(r.dialAs(follower, roleAgent, nodeA))
	check := func(name string, req *pb.FindServersRequest, want bool) {
		if resp, err := joins.FindServers(ctx, req); err != nil || (len(resp.ServerAddrs) > 0) != want {
			t.Errorf("%s: FindServers() = %v, %v; want addresses: %v", name, resp, err, want)
		}
	}
	valid := proofOf(roleAgent, nodeA)
	check("the agent itself", &pb.FindServersRequest{}, true)
	check("a valid proof", valid, true)
	check("a proof for another agent", proofOf(roleAgent, nodeB), false)
	check("a user token", proofOf(roleUser, nodeA), false)
	check("an unknown token", &pb.FindServersRequest{TokenId: "t-0", Proof: transport.TokenProof(nil, nodeA)}, false)
	r.setClockOffset(2 * defaultJoinTokenTTL)
	check("an expired token", valid, false)
}
