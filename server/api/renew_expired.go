package api

import (
	"context"
	"crypto"
	"crypto/subtle"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"llmos/fsm/access"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// This file renews the certificate of an agent that was offline until the certificate expired. No
// other call accepts an expired certificate, and this call only issues a new certificate. The agent
// must prove that it has the private key, and that key must be the recorded key of a node that has
// not been removed. Any other agent must join with a token.
//
// Servers renew their own certificates with the CA's key, and users log in again.

// renewExpiredCertificate issues a certificate to replace an expired one. hosts returns the host
// names for the new certificate.
func renewExpiredCertificate(ctx context.Context, c Backend, req *pb.RenewLapsedRequest, hosts func(context.Context, transport.Identity) []string) (*pb.RenewResponse, error) {
	id, key, err := verifyExpiredCertRequest(trustedCAsDER(c.NewJoinResponse(pb.MemberRole_MEMBER_ROLE_USER)), req)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "cannot renew the expired certificate: %w", err)
	}
	st, err := c.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	if err := fault.Of(access.CheckNodeRevoked(st.AccessPolicy(), id.MemberID, key)); err != nil {
		return nil, err
	}
	if n := st.Node(id.MemberID); n == nil || subtle.ConstantTimeCompare(n.KeySha256, key) != 1 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the certificate of node %s has expired, and the cluster has no record of its key", id.MemberID).
			Hint("restart the node's agent with a new join token; to create a token, run: llmos token create --role agent")
	}
	return c.IssueCertificate(req.GetCsrDer(), id, hosts(ctx, id))
}

// trustedCAsDER returns the concatenated certificates of the trusted CAs. There are two during a CA
// rotation.
func trustedCAsDER(m *pb.JoinResponse) []byte {
	return slices.Concat(m.GetCaCertificateDer(), m.GetLaterDer())
}

// verifyExpiredCertRequest verifies req, ignoring the certificate's expiry. It returns the agent's
// identity and the hash of the agent's public key.
func verifyExpiredCertRequest(caDER []byte, req *pb.RenewLapsedRequest) (id transport.Identity, key []byte, err error) {
	if n := max(len(req.GetCsrDer()), len(req.GetCertificateDer())); n > limits.CSRBytes {
		return id, nil, fmt.Errorf("the certificate or signing request is %d bytes long; the limit is %d", n, limits.CSRBytes)
	}
	trusted, err := x509.ParseCertificates(caDER)
	if err != nil || len(trusted) == 0 {
		return id, nil, fmt.Errorf("cannot parse the CA certificate: %w", err)
	}
	leaf, err := x509.ParseCertificate(req.GetCertificateDer())
	if err != nil {
		return id, nil, fmt.Errorf("cannot parse the expired certificate: %w", err)
	}
	ca := trusted[0]
	if !slices.ContainsFunc(trusted, func(ca *x509.Certificate) bool { return leaf.CheckSignatureFrom(ca) == nil }) {
		return id, nil, errors.New("this cluster did not issue the expired certificate")
	}
	if id, err = transport.ParseIdentity(leaf); err != nil {
		return id, nil, err
	}
	if len(ca.Subject.Organization) != 1 || id.ClusterID != ca.Subject.Organization[0] || id.Role != pb.MemberRole_MEMBER_ROLE_AGENT {
		return id, nil, fmt.Errorf("the expired certificate belongs to %s, but only agent certificates can be renewed after expiry", id)
	}
	csr, err := x509.ParseCertificateRequest(req.GetCsrDer())
	if err == nil {
		err = csr.CheckSignature()
	}
	if err != nil {
		return id, nil, fmt.Errorf("invalid certificate signing request: %w", err)
	}
	if public, ok := csr.PublicKey.(interface{ Equal(crypto.PublicKey) bool }); !ok || !public.Equal(leaf.PublicKey) {
		return id, nil, errors.New("the certificate signing request is not signed with the key of the expired certificate")
	}
	return id, transport.CertificateKeyHash(leaf), nil
}
