package cluster_test

import (
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/cluster"
	"llmos/transport"
)

// TestRevokedNodeIsRejectedByEveryServer revokes a compromised node. Every server must reject its
// certificate, and its tasks must move to another node. The node can rejoin only with a new token
// and a new key. A node that was removed without revocation rejoins automatically.
func TestRevokedNodeIsRejectedByEveryServer(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3, cluster.WithTiming(steady()))
	taken := c.Agent("taken", 4, 0)
	session := taken.Connect()
	id := submit(t, c, job("one", 1, 1, 0), "")
	session.Report(cluster.NewReport(session.AwaitAssignment(id, toRun).Task, running))
	spare := c.Agent("spare", 4, 0).Connect()

	if _, err := c.API(c.Leader()).RemoveNode(c.Context(), &pb.RemoveNodeRequest{NodeId: "taken"}); err == nil {
		t.Error("a node that answers was forgotten without --revoke")
	}
	if _, err := c.API(c.Leader()).RemoveNode(c.Context(), &pb.RemoveNodeRequest{NodeId: "taken", Revoke: true}); err != nil {
		t.Fatal(err)
	}
	wantKind(t, "the session's end", session.AwaitEnd(), pb.ErrorKind_ERROR_KIND_DENIED)
	spare.AwaitAssignment(id, toRun)
	spare.AwaitRevoked(taken.Node.Id, false)
	csr, err := taken.Credentials().CSR()
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range c.Servers {
		cluster.Wait(t, "every server to know", func() bool { return len(s.LocalState().AccessPolicy().GetShutNodes()) == 1 })
		wantKind(t, "a session with "+s.Config.Name, taken.Dial(s.Addr()).AwaitEnd(), pb.ErrorKind_ERROR_KIND_DENIED)
		conn, err := transport.NewGRPCClient(s.Addr(), taken.Credentials(), pb.MemberRole_MEMBER_ROLE_SERVER)
		if err != nil {
			t.Fatal(err)
		}
		_, err = pb.NewJoinServiceClient(conn).Renew(c.Context(), &pb.RenewRequest{CsrDer: csr})
		wantKind(t, "a renewal by "+s.Config.Name, err, pb.ErrorKind_ERROR_KIND_DENIED)
		conn.Close()
	}

	token, err := transport.ParseToken(c.Token(pb.MemberRole_MEMBER_ROLE_AGENT))
	if err != nil {
		t.Fatal(err)
	}
	joined, err := transport.Join(c.Context(), transport.JoinRequest{Addrs: c.Addrs(), Token: token, Role: pb.MemberRole_MEMBER_ROLE_AGENT,
		MemberID: taken.Node.Id})
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range c.Servers {
		cluster.Wait(t, "every server to know", func() bool { return len(s.LocalState().AccessPolicy().GetShutNodes()[0].KeySha256) > 0 })
		wantKind(t, "a session by the old key with "+s.Config.Name, taken.Dial(s.Addr()).AwaitEnd(), pb.ErrorKind_ERROR_KIND_DENIED)
	}
	spare.AwaitRevoked(taken.Node.Id, true)
	if err := taken.Credentials().ReplaceKeyAndCertificates(joined.Credentials); err != nil {
		t.Fatal(err)
	}
	taken.Connect()
	if n := read(t, c).Node(taken.Node.Id); n.GetState() != pb.NodeState_NODE_STATE_READY {
		t.Errorf("the node that joined again is %v", n)
	}
}
