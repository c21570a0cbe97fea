package state

import (
	"fmt"

	pb "llmos/proto/llmos/v1"
)

// NewFault returns the error for a rejected command. The message is formatted with fmt.Sprintf. The
// hint suggests a remedy and may be empty.
func NewFault(kind pb.ErrorKind, hint, format string, args ...any) *pb.Fault {
	return &pb.Fault{Kind: kind, Message: fmt.Sprintf(format, args...), Hint: hint}
}

// internalError returns the error for a state change that only a bug in llmos can request.
func internalError(format string, args ...any) *pb.Fault {
	return NewFault(pb.ErrorKind_ERROR_KIND_INTERNAL, "this is a bug in llmos, please report it; nothing was changed", format, args...)
}
