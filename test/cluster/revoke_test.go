package cluster_test

import (
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/cluster"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// TestRevokedNodeIsRejectedByEveryServer revokes a compromised node. Every server must reject its
// certificate, and its tasks must move to another node. The node can rejoin only with a new token
// and a new key. A node that was removed without revocation rejoins automatically.
func TestRevokedNodeIsRejectedByEveryServer(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3, cluster.WithTiming(stableLeaderTiming()))
	compromised := c.Agent("taken", 4, 0)
	session := compromised.Connect()
	id := submit(t, c, newJobSpec("one", 1, 1, 0), "")
	session.Report(cluster.NewReport(session.AwaitAssignment(id, toRun).Task, running))
	spare := c.Agent("spare", 4, 0).Connect()

	if _, err := c.API(c.Leader()).RemoveNode(c.Context(), &pb.RemoveNodeRequest{NodeId: "taken"}); err == nil {
		t.Error("RemoveNode() of a reachable node succeeded without Revoke, want an error")
	}
	if _, err := c.API(c.Leader()).RemoveNode(c.Context(), &pb.RemoveNodeRequest{NodeId: "taken", Revoke: true}); err != nil {
		t.Fatal(err)
	}
	checkErrorKind(t, "the session's end", session.AwaitEnd(), pb.ErrorKind_ERROR_KIND_DENIED)
	spare.AwaitAssignment(id, toRun)
	spare.AwaitRevoked(compromised.Node.Id, false)
	csr, err := compromised.Credentials().CSR()
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range c.Servers {
		wait.For(t, "the server to apply the change of the revoked node", func() bool { return len(s.LocalState().AccessPolicy().GetShutNodes()) == 1 })
		checkErrorKind(t, "a session with "+s.Config.Name, compromised.Dial(s.Addr()).AwaitEnd(), pb.ErrorKind_ERROR_KIND_DENIED)
		conn, err := transport.NewGRPCClient(s.Addr(), compromised.Credentials(), pb.MemberRole_MEMBER_ROLE_SERVER)
		if err != nil {
			t.Fatal(err)
		}
		_, err = pb.NewJoinServiceClient(conn).Renew(c.Context(), &pb.RenewRequest{CsrDer: csr})
		checkErrorKind(t, "a renewal by "+s.Config.Name, err, pb.ErrorKind_ERROR_KIND_DENIED)
		conn.Close()
	}

	token, err := transport.ParseToken(c.Token(pb.MemberRole_MEMBER_ROLE_AGENT))
	if err != nil {
		t.Fatal(err)
	}
	joined, err := transport.Join(c.Context(), transport.JoinRequest{Addrs: c.Addrs(), Token: token, Role: pb.MemberRole_MEMBER_ROLE_AGENT,
		MemberID: compromised.Node.Id})
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range c.Servers {
		wait.For(t, "the server to apply the change of the revoked node", func() bool { return len(s.LocalState().AccessPolicy().GetShutNodes()[0].KeySha256) > 0 })
		checkErrorKind(t, "a session by the old key with "+s.Config.Name, compromised.Dial(s.Addr()).AwaitEnd(), pb.ErrorKind_ERROR_KIND_DENIED)
	}
	spare.AwaitRevoked(compromised.Node.Id, true)
	if err := compromised.Credentials().ReplaceKeyAndCertificates(joined.Credentials); err != nil {
		t.Fatal(err)
	}
	compromised.Connect()
	if n := readState(t, c).Node(compromised.Node.Id); n.GetState() != pb.NodeState_NODE_STATE_READY {
		t.Errorf("the rejoined node is %v, want NODE_STATE_READY", n)
	}
}
