package cmdutil

import (
	"fmt"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// ExitStatus is an error that only sets the exit code. The command has already printed any message.
type ExitStatus int

func (e ExitStatus) Error() string { return fmt.Sprintf("exit status %d", int(e)) }

// ErrCheckFailed ends a command that has printed the report of a failed check.
const ErrCheckFailed = ExitStatus(1)

// InvalidInputf returns the error for an invalid command line or input file.
func InvalidInputf(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

// ErrorAtField attributes err to the given field or flag.
func ErrorAtField(err error, field string) *fault.Error { return fault.From(err).At(field, 0) }

// ErrorAtFlagKeepLine is like ErrorAtField but keeps the line number, for flags that name a file.
func ErrorAtFlagKeepLine(err error, field string) *fault.Error {
	f := fault.From(err)
	return f.At(field, int(f.Fault.Line))
}
