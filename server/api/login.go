package api

import (
	"context"
	"crypto/x509"
	"log/slog"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/oidc"
	"llmos/transport"
)

// This file implements LoginService, which logs users in through the OIDC provider named in the
// access policy.
//
// Package oidc verifies the user's identity, package access derives the user's roles in the state
// machine, and the server issues the certificate.

const (
	maxConcurrentLogins = 32 // logins being verified with the provider
	loginIDDigits       = 12 // length of the random part of a login's member ID
)

type loginService struct {
	pb.UnimplementedLoginServiceServer
	b     Backend
	log   *slog.Logger
	slots chan struct{}
}

// GetProvider returns the identity provider that users log in with.
func (s *loginService) GetProvider(ctx context.Context, _ *pb.GetProviderRequest) (*pb.IdentityProvider, error) {
	if p, err := configuredProvider(s.b.LocalState()); err == nil {
		return p, nil
	}
	st, err := s.b.ConsistentState(ctx) // the provider may have just been set; check the latest state
	if err != nil {
		return nil, err
	}
	return configuredProvider(st)
}

func configuredProvider(st *state.State) (*pb.IdentityProvider, error) {
	if p := st.AccessPolicy().GetProvider(); p != nil {
		return p, nil
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "this cluster has no identity provider configured, so login requires a token").
		Hint("ask an administrator to create a token with llmos token create --for NAME, then run: llmos login TOKEN --server ADDR")
}

// Login verifies an ID token with the identity provider and issues a user certificate.
func (s *loginService) Login(ctx context.Context, req *pb.LoginRequest) (*pb.LoginResponse, error) {
	if err := validateCSR(req.GetCsrDer()); err != nil {
		return nil, err
	}
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	default:
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "too many concurrent logins; the limit is %d", maxConcurrentLogins).Hint("try again")
	}
	who, err := s.verifyWithProvider(ctx, req)
	if err != nil {
		s.log.Warn("login rejected", "err", err)
		return nil, err
	}
	randomID := s.b.NewRequestID()
	id := transport.Identity{ClusterID: s.b.ClusterID(), Role: pb.MemberRole_MEMBER_ROLE_USER, MemberID: transport.SSOLoginPrefix + randomID[:min(loginIDDigits, len(randomID))]}
	who.MemberId = id.MemberID
	cmd := &pb.Command{Op: &pb.Command_ChangeAccess{ChangeAccess: &pb.ChangeAccess{Change: &pb.ChangeAccess_Enter{Enter: who}}}}
	auth.SetCommandCaller(ctx, cmd, id, s.b)
	results, err := s.b.Propose(ctx, cmd)
	if err == nil && len(results) == 1 {
		err = fault.Of(results[0].Fault)
	}
	if err != nil {
		return nil, err
	}
	return s.issueLoginResponse(ctx, id, req.GetCsrDer())
}

// verifyWithProvider verifies an ID token with the configured provider and returns the user's
// identity.
func (s *loginService) verifyWithProvider(ctx context.Context, req *pb.LoginRequest) (*pb.EnterByProvider, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	settings, err := configuredProvider(st)
	if err != nil {
		return nil, err
	}
	now := s.b.Now()
	found, err := oidc.Discover(ctx, settings)
	var who *oidc.UserInfo
	if err == nil {
		who, err = found.VerifyIDToken(ctx, req.GetIdToken(), req.GetAccessToken(), now)
	}
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_UNAVAILABLE { // CONFLICT is not retried, and a retry would fail the same way
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "server %s cannot verify your login with the identity provider: %s", s.b.ServerID(), fault.From(err).Fault.Message).
			Hint("every server must be able to reach the identity provider; check the firewalls and HTTPS_PROXY on the servers")
	}
	if err != nil {
		return nil, err
	}
	// Cluster time may be ahead of this clock because of an earlier leader. Use the later of the
	// two, or the login could be expired from the start.
	ends := max(now.UnixMilli(), st.TimeMS()) + transport.SSOLoginLifetime.Milliseconds()
	return &pb.EnterByProvider{Subject: access.QualifiedSubject(settings.Issuer, who.Subject), Name: who.Name, Groups: who.Groups, ExpiresMs: ends}, nil
}

// issueLoginResponse issues the certificate and returns it with the user's name and roles.
func (s *loginService) issueLoginResponse(ctx context.Context, id transport.Identity, csr []byte) (*pb.LoginResponse, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	who, f := access.NewTable(st).Authenticate(id.MemberID, s.b.Now().UnixMilli())
	if f != nil {
		return nil, fault.Of(f)
	}
	cert, err := s.b.IssueCertificate(csr, id, nil)
	if err != nil {
		return nil, err
	}
	s.log.Info("login", "person", who.Name, "member", id.MemberID)
	joined := s.b.NewJoinResponse(id.Role)
	joined.ClusterId, joined.CertificateDer, joined.LaterDer = id.ClusterID, cert.CertificateDer, cert.LaterDer
	return &pb.LoginResponse{Joined: joined, Name: who.Name, Roles: who.Roles()}, nil
}

// validateCSR checks the size of a certificate signing request and its signature, which proves that
// the sender has the private key.
func validateCSR(der []byte) error {
	if len(der) > limits.CSRBytes {
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the certificate signing request is %d bytes long; the limit is %d", len(der), limits.CSRBytes).At("csr_der", 0)
	}
	csr, err := x509.ParseCertificateRequest(der)
	if err == nil {
		err = csr.CheckSignature()
	}
	if err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid certificate signing request: %w", err).At("csr_der", 0)
	}
	return nil
}
