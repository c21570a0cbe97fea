package serverconn

import (
	"crypto/x509"
	"log/slog"
	"strings"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const (
	outageWarnDelay    = 15 * time.Second // time without a session before the first warning
	outageWarnInterval = 10 * time.Minute // time between repeated warnings
)

// badCertificateMessage is the TLS error text for a client certificate that the server rejected.
const badCertificateMessage = "remote error: tls: bad certificate"

// OutageTracker tracks a period in which no server accepts a session.
type OutageTracker struct {
	since, lastWarned time.Time
	server            string // address of the last server tried
	err               error  // error from the last server tried
}

// RecordFailure records a failed attempt to open a session.
func (o *OutageTracker) RecordFailure(server string, err error) { o.server, o.err = server, err }

// WarnIfProlonged logs a rate-limited warning with a recovery hint once the outage has lasted for
// outageWarnDelay.
func (o *OutageTracker) WarnIfProlonged(now time.Time, log *slog.Logger) {
	if o.since.IsZero() {
		o.since = now
	}
	if now.Sub(o.since) < outageWarnDelay || now.Sub(o.lastWarned) < outageWarnInterval {
		return
	}
	o.lastWarned = now
	log.Warn("cannot establish a session with any server; tasks keep running. "+o.recoveryHint(), "since", o.since.Format(time.TimeOnly), "server", o.server, "error", o.err)
}

// recoveryHint suggests a fix for the last error. It matches on text, because gRPC does not
// preserve the types of handshake errors.
func (o *OutageTracker) recoveryHint() string {
	message := ""
	if o.err != nil {
		message = o.err.Error()
	}
	switch {
	case o.err != nil && fault.Kind(o.err) == pb.ErrorKind_ERROR_KIND_OUTDATED:
		return "Upgrade the servers before the agents"
	case strings.Contains(message, x509.UnknownAuthorityError{}.Error()):
		return "The cluster's certificate authority was replaced while the node was offline. Start the agent with a new token; to create a token, run: llmos token create --role agent"
	case strings.Contains(message, badCertificateMessage):
		return "The servers reject this node's certificate, possibly because the cluster's certificate authority was replaced while the node was offline. " +
			"Start the agent with a new token; to create a token, run: llmos token create --role agent"
	}
	return "If the server addresses have changed, start the agent with --join HOST:PORT"
}
