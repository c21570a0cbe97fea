package jobspec

import (
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// ErrorList holds all errors in a job file or spec, ordered by line or by field. Every error has
// the kind ERROR_KIND_INVALID.
type ErrorList []*fault.Error

// Error returns the messages, one per line.
func (l ErrorList) Error() string {
	lines := make([]string, len(l))
	for i, e := range l {
		lines[i] = e.Error()
	}
	return strings.Join(lines, "\n")
}

// As lets errors.As and fault.From treat the list as a single *fault.Error. Several errors are
// merged into one that contains all messages and has the field, line and hint of the first error.
func (l ErrorList) As(target any) bool {
	out, ok := target.(**fault.Error)
	if !ok || len(l) == 0 {
		return false
	}
	if len(l) == 1 {
		*out = l[0]
		return true
	}
	sentences := make([]string, len(l))
	for i, e := range l {
		sentences[i] = e.Fault.Message
		if i > 0 && e.Fault.Field != "" {
			sentences[i] = e.Fault.Field + ": " + sentences[i]
		}
	}
	all := fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s", strings.Join(sentences, "; "))
	all.Fault.Field, all.Fault.Line, all.Fault.Hint = l[0].Fault.Field, l[0].Fault.Line, l[0].Fault.Hint
	*out = all
	return true
}

// errOrNil returns l as an error, or nil if l is empty. Errors beyond maxReportedErrors are
// replaced by a count.
func (l ErrorList) errOrNil() error {
	if len(l) == 0 {
		return nil
	}
	if len(l) > maxReportedErrors {
		rest := fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%d more errors are not shown", len(l)-maxReportedErrors)
		return append(l[:maxReportedErrors:maxReportedErrors], rest)
	}
	return l
}

func invalidf(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

func quoteInput(text string) string { return fault.Quoted(text) }
