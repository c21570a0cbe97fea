package api

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/x509"
	"log/slog"
	"net"
	"strings"
	"time"

	"llmos/fsm/access"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// joinRetryWindow is how long after using a token the same member may retry the join.
const joinRetryWindow = time.Minute

// joinService implements JoinService.
type joinService struct {
	pb.UnimplementedJoinServiceServer
	b   Backend
	log *slog.Logger
}

// Join admits the bearer of a join token. It consumes the token and then issues a certificate for
// the token's role. The request is validated first, so that a rejected request does not consume the
// token.
func (s *joinService) Join(ctx context.Context, req *pb.JoinRequest) (*pb.JoinResponse, error) {
	id := transport.Identity{ClusterID: s.b.ClusterID(), Role: req.GetRole(), MemberID: req.GetMemberId()}
	if err := validateJoinRequest(req, id); err != nil {
		return nil, err
	}
	sum := sha256.Sum256(req.GetSecret())
	used, err := s.checkJoinAllowed(ctx, req, id, sum)
	if err == nil && !used {
		err = s.consumeToken(ctx, req, sum)
	}
	if err != nil {
		s.log.Warn("join request rejected", "member", id.MemberID, "role", transport.RoleName(id.Role), "token", req.GetTokenId(), "err", err)
		return nil, err
	}
	cert, err := s.b.IssueCertificate(req.GetCsrDer(), id, req.GetHosts())
	if err != nil {
		return nil, err
	}
	s.log.Info("member joined", "member", id.MemberID, "role", transport.RoleName(id.Role), "token", req.GetTokenId())
	resp := s.b.NewJoinResponse(id.Role)
	resp.ClusterId, resp.CertificateDer, resp.LaterDer = id.ClusterID, cert.CertificateDer, cert.LaterDer
	return resp, nil
}

func (s *joinService) consumeToken(ctx context.Context, req *pb.JoinRequest, sum [sha256.Size]byte) error {
	c := &pb.ConsumeToken{Id: req.GetTokenId(), SecretSha256: sum[:], Role: req.GetRole(), MemberId: req.GetMemberId()}
	if st := s.b.LocalState(); access.NeedsEnrollment(st.Token(c.Id), st.Enrollment(c.MemberId)) || access.CheckNodeRevoked(st.AccessPolicy(), c.MemberId, nil) != nil {
		csr, err := x509.ParseCertificateRequest(req.GetCsrDer())
		if err != nil {
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid certificate signing request: %w", err).At("csr_der", 0)
		}
		c.KeySha256 = transport.PublicKeyHash(csr.RawSubjectPublicKeyInfo)
	}
	res, err := proposeCommand(ctx, s.b, &pb.Command{Op: &pb.Command_ConsumeToken{ConsumeToken: c}})
	if err != nil {
		return err
	}
	if res.ClusterId != "" && res.ClusterId != s.b.ClusterID() {
		return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "the stored state belongs to cluster %s, but this server belongs to cluster %s", res.ClusterId, s.b.ClusterID())
	}
	return nil
}

// checkJoinAllowed prevents a token from being used to impersonate a live member. A node whose
// certificate has expired may rejoin under its old ID with a new token. A server may not, because a
// server that has lost its Raft log must not vote under the same ID.
//
// used reports that the token must not be consumed. Either this join is a retry after a lost
// response, or the token is a reusable login token.
func (s *joinService) checkJoinAllowed(ctx context.Context, req *pb.JoinRequest, id transport.Identity, sum [sha256.Size]byte) (used bool, err error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return false, err
	}
	if n := st.Node(id.MemberID); n != nil && n.State == pb.NodeState_NODE_STATE_READY {
		return false, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "node %s (%s) has already joined the cluster and is online", n.Id, n.Name).
			Hint("use a separate data directory for each agent")
	}
	for _, other := range s.b.ClusterStatus(ctx, true).GetServers() {
		if other.Id == id.MemberID {
			return false, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "server %s has already joined the cluster", id.MemberID).
				Hint("start the new server with an empty data directory, so that it gets a new ID")
		}
	}
	tok := st.Token(req.GetTokenId())
	if tok == nil {
		return false, nil
	}
	if tok.Person != "" && tok.Id == id.MemberID { // a reusable login token
		return true, fault.Of(access.CheckReusableToken(tok, &pb.ConsumeToken{Id: tok.Id, SecretSha256: sum[:], Role: id.Role}, max(st.TimeMS(), s.b.Now().UnixMilli())))
	}
	// UsedMs is in cluster time, which may be far in the future if some server's clock ran ahead.
	// The use counts as part of this join only if it is close to the local clock, in either
	// direction.
	age := s.b.Now().Sub(time.UnixMilli(tok.UsedMs)).Abs()
	return tok.UsedBy == id.MemberID && tok.Role == id.Role &&
		subtle.ConstantTimeCompare(tok.SecretSha256, sum[:]) == 1 &&
		age < joinRetryWindow, nil
}

// FindServers returns the servers' addresses to an agent. If the agent calls for a joining host,
// the response is empty unless that host has an unexpired agent token. A used token is accepted, so
// that the host can retry its join or receive the exact error from a server.
func (s *joinService) FindServers(ctx context.Context, req *pb.FindServersRequest) (*pb.FindServersResponse, error) {
	if len(req.GetProof()) > 0 {
		st := s.b.LocalState()
		agent, _ := CallerFromContext(ctx)
		tok := st.Token(req.GetTokenId())
		if tok.GetRole() != pb.MemberRole_MEMBER_ROLE_AGENT || max(st.TimeMS(), s.b.Now().UnixMilli()) >= tok.ExpiresMs ||
			subtle.ConstantTimeCompare(req.GetProof(), transport.TokenProof(tok.SecretSha256, agent.MemberID)) != 1 {
			return &pb.FindServersResponse{}, nil
		}
	}
	return &pb.FindServersResponse{ServerAddrs: s.b.NewJoinResponse(pb.MemberRole_MEMBER_ROLE_USER).GetServerAddrs()}, nil
}

// hasTokenProof reports whether a FindServers request depends on a token. Only the leader is sure
// to have a token that was just created.
func hasTokenProof(req any) bool {
	r, _ := req.(*pb.FindServersRequest)
	return len(r.GetProof()) > 0
}

// Renew issues a new certificate for the caller's identity. Any server can handle the call, because
// every server has the CA's key.
func (s *joinService) Renew(ctx context.Context, req *pb.RenewRequest) (*pb.RenewResponse, error) {
	id, ok := CallerFromContext(ctx)
	if !ok {
		return nil, permissionDenied("certificate renewal requires a valid, unexpired client certificate")
	}
	if err := validateCSR(req.GetCsrDer()); err != nil {
		return nil, err
	}
	// A renewed certificate could outlive the enrollment, and then register the node without its
	// preset labels and its queue limit.
	if s.b.LocalState().Enrollment(id.MemberID).GetAbsentSinceMs() != 0 {
		return nil, permissionDenied("the certificate of node %s cannot be renewed, because the node is not registered", id.MemberID)
	}
	return s.b.IssueCertificate(req.GetCsrDer(), id, s.certificateHosts(ctx, id))
}

// RenewLapsed renews an agent's expired certificate. See renewExpiredCertificate.
func (s *joinService) RenewLapsed(ctx context.Context, req *pb.RenewLapsedRequest) (*pb.RenewResponse, error) {
	return renewExpiredCertificate(ctx, s.b, req, s.certificateHosts)
}

// certificateHosts returns the host name to put in a member's certificate. The name is only
// informational, because connections are verified by identity.
func (s *joinService) certificateHosts(ctx context.Context, id transport.Identity) []string {
	addr := ""
	switch id.Role {
	case pb.MemberRole_MEMBER_ROLE_AGENT:
		addr = s.b.LocalState().Node(id.MemberID).GetAddr()
	case pb.MemberRole_MEMBER_ROLE_SERVER:
		for _, other := range s.b.ClusterStatus(ctx, true).GetServers() {
			if other.Id == id.MemberID {
				addr = other.Addr
			}
		}
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil || host == "" {
		return nil
	}
	return []string{host}
}

const (
	maxTokenSecretBytes = 256
	maxTokenIDLen       = 2 * limits.IDBytes
	serverIDPrefix      = "s-"
	agentIDPrefix       = "n-"
)

// validateJoinRequest performs the checks that need no cluster state.
func validateJoinRequest(req *pb.JoinRequest, id transport.Identity) error {
	if err := id.Validate(); err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%w", err).At("member_id", 0)
	}
	server, agent := strings.HasPrefix(id.MemberID, serverIDPrefix), strings.HasPrefix(id.MemberID, agentIDPrefix)
	if server != (id.Role == pb.MemberRole_MEMBER_ROLE_SERVER) || agent != (id.Role == pb.MemberRole_MEMBER_ROLE_AGENT) {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid member ID %q for role %s", id.MemberID, transport.RoleName(id.Role)).
			Hint("server IDs must start with %s, agent IDs must start with %s, and user IDs must have neither prefix", serverIDPrefix, agentIDPrefix).At("member_id", 0)
	}
	if len(req.GetTokenId()) > maxTokenIDLen || len(req.GetSecret()) == 0 || len(req.GetSecret()) > maxTokenSecretBytes {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid join token").Hint("make sure that you copied the whole token").At("token_id", 0)
	}
	if len(req.GetHosts()) > limits.CertificateHosts {
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the request lists %d host names; the limit is %d", len(req.GetHosts()), limits.CertificateHosts).At("hosts", 0)
	}
	for _, h := range req.GetHosts() {
		if h == "" || len(h) > limits.HostBytes {
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid host name %.40q", h).At("hosts", 0)
		}
	}
	return validateCSR(req.GetCsrDer())
}
