package transport

import (
	"context"
	"crypto"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Pin is the fingerprint of a cluster's CA; see ComputeCAPin. A client that has neither a token nor
// a certificate uses a Pin to authenticate the cluster, so that a user does not enter a password
// for the wrong cluster. A Pin is not secret.
type Pin [sha256.Size]byte

// String returns the pin in lowercase base32, as it appears in a join token.
func (p Pin) String() string { return tokenEncoding.EncodeToString(p[:]) }

// ParsePin parses the format that Pin.String returns.
func ParsePin(text string) (Pin, error) {
	b, ok := decodeCanonicalBase32(text)
	if !ok || len(b) != len(Pin{}) {
		return Pin{}, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid cluster fingerprint %s", fault.Quoted(text)).
			Hint("copy the whole address, HOST:PORT#FINGERPRINT, from the output of llmos status")
	}
	return Pin(b), nil
}

// DiscoverCluster verifies the server at addr against the pin and returns the server's cluster ID.
func (p Pin) DiscoverCluster(ctx context.Context, addr string) (clusterID string, err error) {
	conn, err := dialTLS(ctx, &hostNetwork{}, addr, pinnedTLSConfig(p, ""))
	if err == nil {
		defer conn.Close()
		id, _ := conn.Peer()
		return id.ClusterID, nil
	}
	if errors.Is(err, errPinMismatch) {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the cluster at %s does not match the fingerprint in the address", addr).
			Hint("no credentials were sent; get the correct address from a user of the cluster, who can print it with llmos status")
	}
	if isHandshakeFailure(err) {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "cannot verify the server at %s: %w", addr, err).Hint("check that the address belongs to an llmos server and that this machine's clock is correct")
	}
	return "", fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no server is reachable at %s: %w", addr, err).Hint("check that the address is correct, that a server is running there, and that no firewall blocks the connection")
}

// NewGRPCClient returns a gRPC client that verifies the server against the pin and presents no
// client certificate. The caller must close the client.
func (p Pin) NewGRPCClient(addr, clusterID string) (*grpc.ClientConn, error) {
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		return dialTLS(ctx, &hostNetwork{}, addr, pinnedTLSConfig(p, clusterID))
	}
	return grpc.NewClient("passthrough:///"+addr, append(grpcClientOptions(), grpc.WithContextDialer(dial))...)
}

// CredentialsFromResponse builds credentials from a server's response to a certificate signing
// request for key. It returns an error if the response does not match the key, the pin or
// clusterID.
func (p Pin) CredentialsFromResponse(resp *pb.JoinResponse, key crypto.Signer, clusterID string) (*Credentials, error) {
	creds, err := NewCredentials(resp.GetCertificateDer(), key, resp.GetCaCertificateDer())
	if err != nil {
		return nil, err
	}
	if len(resp.LaterDer) > 0 {
		if err := creds.ReplaceCertificates(append(creds.CertificatesDER(), resp.LaterDer...)); err != nil {
			return nil, err
		}
	}
	if !creds.TrustsCA(p[:]) {
		return nil, errPinMismatch
	}
	if id := creds.Identity(); id.ClusterID != clusterID || resp.ClusterId != clusterID {
		return nil, fmt.Errorf("the response is for a different cluster: it names cluster %s, and its certificate is for %s", resp.ClusterId, id)
	}
	return creds, nil
}

// pinnedTLSConfig returns a client config that verifies a server using only the pin. The server's
// chain must contain the pinned CA, and that CA must have issued the leaf to a server of the
// cluster. An empty clusterID means the cluster named in the CA certificate.
func pinnedTLSConfig(pin Pin, clusterID string) *tls.Config {
	return pinnedMemberTLSConfig(pin, clusterID, false)
}

// pinnedMemberTLSConfig is like pinnedTLSConfig, but also accepts an agent if acceptAgent is set.
// The caller must then check the peer's role before it sends a secret.
func pinnedMemberTLSConfig(pin Pin, clusterID string, acceptAgent bool) *tls.Config {
	cfg := baseTLSConfig()
	cfg.NextProtos = []string{ProtoGRPC}
	cfg.InsecureSkipVerify = true
	cfg.ServerName = serverNameForCA(pin)
	cfg.VerifyConnection = func(state tls.ConnectionState) error {
		var ca *x509.Certificate
		for _, cert := range state.PeerCertificates {
			if cert.IsCA && ComputeCAPin(cert) == pin {
				ca = cert
			}
		}
		if ca == nil {
			return errPinMismatch
		}
		want := clusterID
		if want == "" && len(ca.Subject.Organization) == 1 {
			want = ca.Subject.Organization[0]
		}
		id, err := verifyPeer([]*x509.Certificate{ca}, want, x509.ExtKeyUsageServerAuth, state)
		if err != nil {
			return err
		}
		if id.Role != pb.MemberRole_MEMBER_ROLE_SERVER && (!acceptAgent || id.Role != pb.MemberRole_MEMBER_ROLE_AGENT) {
			return fmt.Errorf("the peer is %s, expected a server", id)
		}
		if state.NegotiatedProtocol != ProtoGRPC {
			return unsupportedProtocolError(ProtoGRPC)
		}
		return nil
	}
	return cfg
}
