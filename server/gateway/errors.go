package gateway

import (
	"errors"
	"io"
	"net/http"
	"os"

	"llmos/server/gateway/openai"
)

var (
	// errClientGone means that the client has disconnected or cannot receive anything more. The
	// connection is closed without an error response.
	errClientGone = errors.New("the client disconnected")
	// errRequestTimeout means that the service's request timeout has expired.
	errRequestTimeout = errors.New("the request timed out")
	// errNotOnReplica means that the replica does not have the requested stored response.
	errNotOnReplica = errors.New("the stored response was not found on this replica")
	// errReplicaUnresponsive means that the replica appears stalled and the request cannot be
	// hedged, because the request is suspected of crashing replicas.
	errReplicaUnresponsive = errors.New("the replica is not responding")
	// errQuarantinedInQueue means that the request was quarantined while it waited for a replica.
	errQuarantinedInQueue = errors.New("the queued request was quarantined")
	// errIdleConnClosed means that a pooled connection was closed before the request reached the
	// replica.
	errIdleConnClosed = errors.New("the idle connection to the replica was closed")
)

// replicaError is a failure of one replica. The request may succeed on another replica.
type replicaError struct {
	connBroken bool // the replica may have started to process the request
	status     int  // the replica's error status; 0 if there was none or the status indicates overload
	message    string
	err        error
}

func (e *replicaError) Error() string {
	if e.err == nil {
		return e.message
	}
	return e.message + ": " + e.err.Error()
}

func (e *replicaError) Unwrap() error { return e.err }

// clientError returns the error to send to the client. The error omits e.err, which could reveal
// replica addresses.
func (e *replicaError) clientError() *openai.Error {
	return &openai.Error{Status: 502, Type: openai.TypeServerError, Code: "replica_failed", Message: e.message}
}

// malformedResponseError returns the replicaError for a response that is not valid HTTP.
func malformedResponseError(err error) error {
	return &replicaError{connBroken: true, message: "the replica returned an invalid HTTP response", err: err}
}

func requestTimeoutError() *openai.Error {
	return &openai.Error{Status: 504, Type: openai.TypeServerError, Code: "deadline",
		Message: "the request exceeded the service's request timeout"}
}

func isTimeout(err error) bool { return errors.Is(err, os.ErrDeadlineExceeded) }

// errOrEOF returns err, or io.EOF if err is nil.
func errOrEOF(err error) error {
	if err == nil {
		return io.EOF
	}
	return err
}

// isReplicaErrorStatus reports whether a response status counts as a failure of the replica, even
// if the response is relayed to the client. Status 501 does not count, because 501 only means that
// the client requested an unsupported feature.
func isReplicaErrorStatus(status int) bool {
	return status >= http.StatusInternalServerError && status != http.StatusNotImplemented
}
