package server

import (
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/server/web"
	"llmos/transport/swarm"
)

// ticketTTL is how long a ticket is valid for opening connections. The TTL is long enough for a
// download to continue while the cluster has no leader.
const ticketTTL = 12 * time.Hour

// SessionKey returns the key for browser sessions. All servers derive the same key, so a session
// created by one server is valid on the others.
func (s *Server) SessionKey() []byte { return web.DeriveSessionKey(s.dir.taskSecret) }

// signContentTicket returns a signed ticket that authorizes a node to read content.
func (s *Server) signContentTicket(node string, digest []byte, bases [][]byte) (*pb.SignedTicket, error) {
	t := &pb.Ticket{ClusterId: s.dir.id.ClusterID, ContentSha256: digest, Role: pb.MemberRole_MEMBER_ROLE_AGENT, ReaderId: node,
		ExpiresMs: s.Now().Add(ticketTTL).UnixMilli(), BasesSha256: bases}
	if !s.cfg.UnencryptedTransfers {
		t.Key = s.dir.keys.ContentKey(s.fsm.State().Cluster(), digest)
	}
	return swarm.SignTicket(s.dir.creds, t)
}

// sendContentRoute sends a node the sources for a download, together with a ticket that authorizes
// the download.
func (t *leaderTerm) sendContentRoute(e controller.SendRoute) {
	if e.Route.Fault == nil {
		ticket, err := t.server.signContentTicket(e.NodeID, e.Route.ContentSha256, e.Bases)
		if err != nil {
			t.server.log.Error("failed to sign a data transfer ticket", "err", err)
			return // the node retries
		}
		e.Route.Ticket = ticket
	}
	t.hub.Send(e.NodeID, e.Session, &pb.ServerMessage{Message: &pb.ServerMessage_Route{Route: e.Route}})
}
