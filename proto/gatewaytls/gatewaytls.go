// Package gatewaytls defines how the parts of llmos verify a gateway. They request the gateway's
// certificate from the cluster's CA by a fixed name. The verification therefore works at any
// address, and also if the gateway presents another certificate to other clients.
package gatewaytls

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
)

// ServerName is a name in every gateway certificate that the cluster's CA issues.
const ServerName = "gateway.llmos.internal"

// ClientConfig returns a TLS configuration that accepts only the gateways of the cluster with the
// given PEM CA certificates.
func ClientConfig(caPEM string) *tls.Config {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(caPEM))
	return &tls.Config{ServerName: ServerName, RootCAs: roots, MinVersion: tls.VersionTLS13, VerifyConnection: rejectMember}
}

// rejectMember rejects the certificate of a cluster member, because an agent chooses the names in
// its certificate. Only a member's certificate has a URI.
func rejectMember(state tls.ConnectionState) error {
	if len(state.PeerCertificates[0].URIs) > 0 {
		return errors.New("the peer presented the certificate of a cluster member instead of a gateway certificate")
	}
	return nil
}

// EncodeCAs returns the certificates in PEM format.
func EncodeCAs(cas []*x509.Certificate) string {
	var text []byte
	for _, ca := range cas {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Raw})...)
	}
	return string(text)
}
