// Package fault defines the error type for errors that users and API clients see. A fault has a
// kind (see types.proto), a message, a hint, and optionally a field and a line number. Faults cross
// gRPC without losing information. Retry decisions belong to proto/client.
package fault

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "llmos/proto/llmos/v1"
)

// Error wraps a pb.Fault as a Go error. The zero value is not usable; see New.
type Error struct {
	Fault *pb.Fault
	cause error
}

// New returns a fault of the given kind. The message is formatted as by fmt.Errorf, and a %w
// operand becomes the cause.
func New(kind pb.ErrorKind, format string, args ...any) *Error {
	err := fmt.Errorf(format, args...)
	return &Error{Fault: &pb.Fault{Kind: kind, Message: err.Error()}, cause: errors.Unwrap(err)}
}

// maxQuoted is the maximum number of bytes of user input that Quoted shows.
const maxQuoted = 60

// Quoted quotes user input for an error message and truncates long input.
func Quoted(text string) string {
	if len(text) > maxQuoted {
		return fmt.Sprintf("%q (%d bytes)", text[:maxQuoted]+"...", len(text))
	}
	return fmt.Sprintf("%q", text)
}

// Of converts a pb.Fault from a message to an error. It returns nil if f is nil.
func Of(f *pb.Fault) error {
	if f == nil {
		return nil
	}
	return &Error{Fault: f}
}

// Hint sets the suggested remedy and returns e.
func (e *Error) Hint(format string, args ...any) *Error {
	e.Fault.Hint = fmt.Sprintf(format, args...)
	return e
}

// At sets the field and line that the fault refers to, and returns e. Line 0 means no line.
func (e *Error) At(field string, line int) *Error {
	e.Fault.Field, e.Fault.Line = field, int32(line)
	return e
}

// Error returns the line, field, message and hint as one string.
func (e *Error) Error() string {
	var b strings.Builder
	if e.Fault.Line > 0 {
		fmt.Fprintf(&b, "line %d: ", e.Fault.Line)
	}
	if e.Fault.Field != "" {
		fmt.Fprintf(&b, "%s: ", e.Fault.Field)
	}
	b.WriteString(e.Fault.Message)
	if e.Fault.Hint != "" {
		fmt.Fprintf(&b, " (hint: %s)", e.Fault.Hint)
	}
	return b.String()
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.cause }

// grpcCodes maps error kinds to gRPC status codes.
var grpcCodes = map[pb.ErrorKind]codes.Code{
	pb.ErrorKind_ERROR_KIND_INVALID:     codes.InvalidArgument,
	pb.ErrorKind_ERROR_KIND_NOT_FOUND:   codes.NotFound,
	pb.ErrorKind_ERROR_KIND_CONFLICT:    codes.AlreadyExists,
	pb.ErrorKind_ERROR_KIND_STALE_EPOCH: codes.Aborted,
	pb.ErrorKind_ERROR_KIND_NO_CAPACITY: codes.OutOfRange,
	pb.ErrorKind_ERROR_KIND_DENIED:      codes.PermissionDenied,
	pb.ErrorKind_ERROR_KIND_NOT_LEADER:  codes.FailedPrecondition,
	pb.ErrorKind_ERROR_KIND_UNAVAILABLE: codes.Unavailable,
	pb.ErrorKind_ERROR_KIND_UNKNOWN:     codes.Unknown,
	pb.ErrorKind_ERROR_KIND_TIMEOUT:     codes.DeadlineExceeded,
	pb.ErrorKind_ERROR_KIND_LIMIT:       codes.ResourceExhausted,
	pb.ErrorKind_ERROR_KIND_INTERNAL:    codes.Internal,
	pb.ErrorKind_ERROR_KIND_OUTDATED:    codes.Unimplemented,
}

// GRPCStatus returns a gRPC status with the code for the fault's kind. The full fault is attached
// as a detail.
func (e *Error) GRPCStatus() *status.Status {
	code, ok := grpcCodes[e.Fault.Kind]
	if !ok {
		code = codes.Internal
	}
	s := status.New(code, e.Error())
	if detailed, err := s.WithDetails(e.Fault); err == nil {
		return detailed
	}
	return s
}

// From converts any error to a fault. It returns a fault in err's chain as is, and decodes a gRPC
// status. A context error becomes TIMEOUT, and any other error becomes INTERNAL. From returns nil
// if err is nil.
func From(err error) *Error {
	if err == nil {
		return nil
	}
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	if s, ok := status.FromError(err); ok {
		return fromStatus(s, err)
	}
	kind := pb.ErrorKind_ERROR_KIND_INTERNAL
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		kind = pb.ErrorKind_ERROR_KIND_TIMEOUT
	}
	return &Error{Fault: &pb.Fault{Kind: kind, Message: err.Error()}, cause: err}
}

func fromStatus(s *status.Status, err error) *Error {
	for _, d := range s.Details() {
		if f, ok := d.(*pb.Fault); ok {
			return &Error{Fault: f, cause: err}
		}
	}
	kind := pb.ErrorKind_ERROR_KIND_INTERNAL
	for k, c := range grpcCodes {
		if c == s.Code() {
			kind = k
		}
	}
	if s.Code() == codes.Canceled {
		kind = pb.ErrorKind_ERROR_KIND_TIMEOUT
	}
	return &Error{Fault: &pb.Fault{Kind: kind, Message: s.Message()}, cause: err}
}

// Kind returns the kind of any error, or UNSPECIFIED if err is nil.
func Kind(err error) pb.ErrorKind {
	if err == nil {
		return pb.ErrorKind_ERROR_KIND_UNSPECIFIED
	}
	return From(err).Fault.Kind
}

// Crossed converts the error of an RPC to a fault. A fault sent by the peer is returned unchanged.
// A connection failure becomes UNKNOWN if write is true, because the write may have been applied,
// and otherwise UNAVAILABLE. Crossed returns nil if err is nil.
func Crossed(err error, write bool) error {
	if err == nil {
		return nil
	}
	f := From(err)
	if !isTransportStatus(err) {
		return f
	}
	switch status.Code(err) {
	case codes.Unauthenticated:
		f.Fault.Kind = pb.ErrorKind_ERROR_KIND_DENIED
	case codes.Unimplemented: // the peer does not have this method
		return New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the server or agent runs an older version of llmos that does not support this request").
			Hint("upgrade every server, then the agents")
	case codes.Unavailable, codes.Unknown, codes.Internal, codes.Aborted:
		f.Fault.Kind = pb.ErrorKind_ERROR_KIND_UNAVAILABLE
		if write {
			f.Fault.Kind = pb.ErrorKind_ERROR_KIND_UNKNOWN
		}
	}
	return f
}

// isTransportStatus reports whether err is a status generated by gRPC itself, with no fault
// attached.
func isTransportStatus(err error) bool {
	if _, ok := errors.AsType[*Error](err); ok {
		return false
	}
	s, ok := status.FromError(err)
	if !ok {
		return false
	}
	for _, d := range s.Details() {
		if _, ok := d.(*pb.Fault); ok {
			return false
		}
	}
	return true
}
