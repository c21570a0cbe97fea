package client

import (
	"errors"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func TestBackoffIsBounded(t *testing.T) {
	for _, jitter := range []float64{0, 0.999} {
		tune := options{jitter: func() float64 { return jitter }}
		last := time.Duration(0)
		for n := 1; n < 100; n++ {
			d := tune.backoff(n)
			if d < last || d > maxBackoff || d < initialBackoff/2 {
				t.Fatalf("backoff(%d) = %v after %v, want no decrease and a delay within the backoff limits", n, d, last)
			}
			last = d
		}
	}
}

func TestCertificateErrorsAreClassifiedAsDenied(t *testing.T) {
	for reason, want := range map[string]pb.ErrorKind{
		`connection error: desc = "transport: Error while dialing: dial tcp 127.0.0.1:1: connect: connection refused"`:                                         pb.ErrorKind_ERROR_KIND_UNAVAILABLE,
		`connection error: desc = "transport: authentication handshake failed: x509: signed by unknown authority"`:                                             pb.ErrorKind_ERROR_KIND_DENIED,
		`connection error: desc = "transport: authentication handshake failed: EOF"`:                                                                           pb.ErrorKind_ERROR_KIND_UNAVAILABLE,
		`connection error: desc = "transport: Error while dialing: handshake with a: the peer does not support the protocol h2: tls: no application protocol"`: pb.ErrorKind_ERROR_KIND_UNAVAILABLE,
		`connection error: desc = "transport: Error while dialing: handshake with a: remote error: tls: no application protocol"`:                              pb.ErrorKind_ERROR_KIND_UNAVAILABLE,
		`connection error: desc = "error reading server preface: remote error: tls: bad certificate"`:                                                          pb.ErrorKind_ERROR_KIND_DENIED,
		`connection error: desc = "transport: authentication handshake failed: read tcp 10.0.0.1:1: connection reset by peer"`:                                 pb.ErrorKind_ERROR_KIND_UNAVAILABLE,
		`connection error: desc = "transport: Error while dialing: handshake with a:1: the peer is server s-1 of cluster c-1, but this is cluster c-2"`:        pb.ErrorKind_ERROR_KIND_DENIED,
	} {
		if got := fault.Kind(unreachableError("a:1", errors.New(reason))); got != want {
			t.Errorf("unreachableError(%q) has kind %v, want %v", reason, got, want)
		}
	}
}
