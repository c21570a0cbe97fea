package notifier

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/http"
	"syscall"
	"time"

	pb "llmos/proto/llmos/v1"
)

// sendTimeout limits one delivery attempt, including the connection setup.
const sendTimeout = 15 * time.Second

// A Sender delivers messages to one destination, and keeps a webhook's connection open in between.
// A Sender is not safe for concurrent use.
type Sender struct {
	keys     Keys
	hostName func(context.Context) string // returns the name of the server's host
	rootCAs  *x509.CertPool               // nil means the host's CAs
	client   *http.Client                 // nil before the first webhook
	wildcard bool                         // only a wildcard entry of the allowlist allows the destination
}

// NewSender returns a Sender that decrypts addresses and passwords with keys.
func NewSender(keys Keys) *Sender { return &Sender{keys: keys, hostName: lookupHostName} }

// Close closes the Sender's idle connection.
func (s *Sender) Close() {
	if s.client != nil {
		s.client.CloseIdleConnections()
	}
}

// rejectedError is the error of a receiver that is available but did not accept one message.
type rejectedError struct{ error }

// Send makes one attempt to deliver m to d, provided that the allowlist still allows d.
func (s *Sender) Send(ctx context.Context, settings *pb.NotifySettings, d *pb.Destination, m Message) error {
	target, err := decryptTarget(s.keys, d)
	if err != nil {
		return errors.New("cannot decrypt the address; remove the destination and add it again")
	}
	entry, err := MatchAllowlist(settings.GetAllowlist(), d.Kind, target.Address)
	if err != nil {
		return errors.New("the address is no longer on the cluster's allowlist")
	}
	if wildcard := isWildcardEntry(entry); wildcard != s.wildcard { // the client's address check depends on the entry
		s.Close()
		s.client, s.wildcard = nil, wildcard
	}
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	if d.Kind == pb.DestinationKind_DESTINATION_KIND_EMAIL {
		return s.sendEmail(ctx, settings.GetSmtp(), target.Address, m)
	}
	return s.sendWebhook(ctx, d.Kind, target, m)
}

// describeNetworkError returns the cause of err without the URL, host or address that the errors of
// the standard library contain.
func describeNetworkError(err error) string {
	var netErr net.Error
	var errno syscall.Errno
	switch {
	case errors.Is(err, errLocalAddress):
		return errLocalAddress.Error()
	case errors.As(err, new(*net.DNSError)):
		return "the host name could not be resolved"
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return "the TLS certificate is not valid for the host, or the server does not trust its CA"
	case errors.As(err, new(tls.RecordHeaderError)), errors.Is(err, http.ErrSchemeMismatch):
		return "the port does not use TLS"
	case errors.As(err, &netErr) && netErr.Timeout():
		return "no response within " + sendTimeout.String()
	case errors.As(err, &errno):
		return errno.Error()
	}
	return "the connection was closed or the response was invalid"
}
