package transport

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// joinErrors classifies the errors of join attempts, so that the most useful error can be reported.
type joinErrors struct {
	permanent       error    // a rejection that every server would repeat
	transient       error    // a server error that may clear on retry
	pinMismatchAddr string   // address of a server with a different CA
	unreachable     []string // unreachable addresses, each with its error
	unverified      []string // addresses that failed TLS verification, each with its error
	declined        error    // an agent's reason for naming no server
	// retryLimits makes rate limits transient, because many agents can start at the same time.
	retryLimits bool
}

// recordDial classifies an error that occurred before the peer was verified.
func (e *joinErrors) recordDial(addr string, err error) {
	reason := fmt.Sprintf("%s (%v)", addr, errors.Unwrap(err))
	switch {
	case errors.Is(err, errPinMismatch):
		e.pinMismatchAddr = addr
	case isHandshakeFailure(err):
		e.unverified = append(e.unverified, reason)
	default:
		e.unreachable = append(e.unreachable, reason)
	}
}

// recordReferral classifies an agent's error, which may be nil. An agent is not trusted, so its
// error is never permanent and its text is not shown.
func (e *joinErrors) recordReferral(addr string, err error) {
	switch {
	case err == nil:
	case fault.Kind(err) == pb.ErrorKind_ERROR_KIND_DENIED:
		e.declined = fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the agent at %s reports that the join token is unknown, expired or revoked", addr).
			Hint("create a new token with llmos token create --role agent")
	default:
		e.transient = fmt.Errorf("the agent at %s is busy or cannot reach a server", addr)
	}
}

// recordAttempt classifies a server's error. It returns the leader's address if the error contains
// a redirect.
func (e *joinErrors) recordAttempt(err error) (leader string) {
	f := fault.From(err)
	switch f.Fault.Kind {
	case pb.ErrorKind_ERROR_KIND_NOT_LEADER:
		e.transient = f
		return f.Fault.LeaderAddr
	case pb.ErrorKind_ERROR_KIND_UNAVAILABLE, pb.ErrorKind_ERROR_KIND_UNKNOWN, pb.ErrorKind_ERROR_KIND_TIMEOUT:
		e.transient = f
	case pb.ErrorKind_ERROR_KIND_LIMIT:
		if e.retryLimits {
			e.transient = f
		} else {
			e.permanent = f
		}
	default:
		e.permanent = f
	}
	return ""
}

// isHandshakeFailure reports whether the peer was reachable but the TLS handshake failed. A
// handshake that timed out or was canceled does not count.
func isHandshakeFailure(err error) bool {
	var h *handshakeError
	return errors.As(err, &h) && !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, context.Canceled)
}

// merge updates e with the errors of a later round. Earlier errors are kept where the later round
// recorded none, for example because the round ran out of time.
func (e *joinErrors) merge(later joinErrors) {
	e.permanent = later.permanent
	if later.transient != nil {
		e.transient = later.transient
	}
	if later.declined != nil {
		e.declined = later.declined
	}
	if later.pinMismatchAddr != "" {
		e.pinMismatchAddr = later.pinMismatchAddr
	}
	if len(later.unreachable)+len(later.unverified) > 0 {
		e.unreachable, e.unverified = later.unreachable, later.unverified
	}
}

// summaryError returns the most informative error as a fault.
func (e *joinErrors) summaryError(ctx context.Context, j *joiner) error {
	cluster := j.id.ClusterID
	switch {
	case e.permanent != nil:
		return e.permanent
	case e.transient != nil:
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot join cluster %s: no server accepted the request in time; last error: %w", cluster, e.transient).
			Hint("check the cluster with llmos status; when the cluster has a leader, join again with the same token")
	case e.declined != nil:
		return e.declined
	case e.pinMismatchAddr != "":
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the certificate authority of the cluster at %s does not match the token", e.pinMismatchAddr).
			Hint("check the address, and that the token was created in this cluster; the token's secret was not sent")
	case ctx.Err() == nil && isMTUBlackHole(ctx, j.req.Addrs[0], ProtoGRPC):
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot join cluster %s: only small packets reach %s and return, because the network's MTU is smaller than the hosts' MTU", cluster, j.req.Addrs[0]).
			Hint("lower the MTU of every host's network interface to the MTU of the network, for example: ip link set dev eth0 mtu 1400")
	case len(e.unverified) > 0:
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "cannot join cluster %s: cannot verify the server at %s", cluster, strings.Join(e.unverified, ", ")).
			Hint("check that the address belongs to an llmos server and that both clocks are correct; the token's secret was not sent")
	default:
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot join cluster %s: no server is reachable at %s", cluster, e.describeUnreachable(j)).
			Hint("check that the addresses are correct, that a server is running there, and that no firewall blocks the connection")
	}
}

func (e *joinErrors) describeUnreachable(j *joiner) string {
	if len(e.unreachable) == 0 {
		return strings.Join(j.req.Addrs, ", ")
	}
	return strings.Join(e.unreachable, ", ")
}
