package gateway

import (
	"context"
	"crypto/x509"
	"slices"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/keyring"
	"llmos/transport"
)

func TestClusterCertificateIsRenewedAndFollowsTheOldestCA(t *testing.T) {
	now := time.Now()
	newCA := func() *keyring.CA {
		ca, err := keyring.NewCA("c-1", now)
		if err != nil {
			t.Fatal(err)
		}
		return ca
	}
	parse := func(ca *keyring.CA) *x509.Certificate {
		cert, err := x509.ParseCertificate(ca.CertificateDER())
		if err != nil {
			t.Fatal(err)
		}
		return cert
	}
	old, next := newCA(), newCA()
	var trusted []*keyring.CA
	source := &ClusterCA{}
	source.Trusted = func() (certs []*x509.Certificate) {
		for _, ca := range trusted {
			certs = append(certs, parse(ca))
		}
		return certs
	}
	source.Issue = func(_ context.Context, req *pb.IssueGatewayCertificateRequest) (*pb.RenewResponse, error) {
		id := transport.Identity{ClusterID: "c-1", Role: pb.MemberRole_MEMBER_ROLE_SERVER, MemberID: "s-1"}
		resp := &pb.RenewResponse{}
		for _, ca := range trusted {
			der, err := ca.IssueCertificate(req.CsrDer, id, req.Hosts, 30*time.Hour, now)
			if err != nil {
				return nil, err
			}
			resp.LaterDer = slices.Concat(resp.LaterDer, der, ca.CertificateDER())
		}
		return resp, nil
	}
	c := &clusterCertificate{ca: source, ready: make(chan struct{})}
	var previous *x509.Certificate
	for _, step := range []struct {
		name    string
		elapsed time.Duration
		trusted []*keyring.CA
		renewed bool
	}{
		{"at the start", 0, []*keyring.CA{old}, true},
		{"before two thirds of the lifetime", 19 * time.Hour, []*keyring.CA{old}, false},
		{"after two thirds of the lifetime", 2 * time.Hour, []*keyring.CA{old}, true},
		{"during a rotation", 0, []*keyring.CA{old, next}, true},
		{"after a rotation", 0, []*keyring.CA{next}, true},
	} {
		now, trusted = now.Add(step.elapsed), step.trusted
		if err := c.renewIfDue(t.Context(), now); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		cert, err := c.get(t.Context())
		if err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		if renewed := cert.Leaf != previous; renewed != step.renewed {
			t.Errorf("%s: renewed = %v, want %v", step.name, renewed, step.renewed)
		}
		if err := cert.Leaf.CheckSignatureFrom(parse(trusted[0])); err != nil {
			t.Errorf("%s: the oldest CA did not issue the certificate: %v", step.name, err)
		}
		previous = cert.Leaf
	}
}
