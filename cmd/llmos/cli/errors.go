package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"llmos/cmd/llmos/cmdutil"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// Exit codes. `run --wait` and `run --follow` exit with the job's own code instead.
const (
	exitOK          = 0
	exitFailed      = 1
	exitInvalid     = 2
	exitNotFound    = 3
	exitDenied      = 4
	exitUnavailable = 5
	exitConflict    = 6
	exitLimit       = 7
	exitUnfinished  = 75  // EX_TEMPFAIL from sysexits.h
	exitOutdated    = 78  // systemd does not restart the unit; also used by a removed server
	exitWaitTimeout = 124 // same as timeout(1)
	exitInterrupted = 130
)

// exitCodeByKind maps error kinds to exit codes.
var exitCodeByKind = map[pb.ErrorKind]int{
	pb.ErrorKind_ERROR_KIND_UNSPECIFIED: exitOK,
	pb.ErrorKind_ERROR_KIND_INVALID:     exitInvalid,
	pb.ErrorKind_ERROR_KIND_NOT_FOUND:   exitNotFound,
	pb.ErrorKind_ERROR_KIND_CONFLICT:    exitConflict,
	pb.ErrorKind_ERROR_KIND_STALE_EPOCH: exitConflict,
	pb.ErrorKind_ERROR_KIND_NO_CAPACITY: exitLimit,
	pb.ErrorKind_ERROR_KIND_DENIED:      exitDenied,
	pb.ErrorKind_ERROR_KIND_NOT_LEADER:  exitUnavailable,
	pb.ErrorKind_ERROR_KIND_UNAVAILABLE: exitUnavailable,
	pb.ErrorKind_ERROR_KIND_UNKNOWN:     exitUnavailable,
	pb.ErrorKind_ERROR_KIND_TIMEOUT:     exitUnavailable,
	pb.ErrorKind_ERROR_KIND_LIMIT:       exitLimit,
	pb.ErrorKind_ERROR_KIND_OUTDATED:    exitOutdated,
	pb.ErrorKind_ERROR_KIND_INTERNAL:    exitFailed,
}

type exitStatus = cmdutil.ExitStatus

// reportError prints the message and hint of err and returns the exit code.
func (a *app) reportError(ctx context.Context, err error) int {
	var status exitStatus
	var spec *specErrors
	switch {
	case err == nil:
		return exitOK
	case errors.As(err, &status):
		return int(status)
	case errors.As(err, &spec):
		a.reportSpecErrors(spec)
		return exitInvalid
	case ctx.Err() != nil && (exitCodeByKind[fault.Kind(err)] == exitUnavailable || errors.Is(err, context.Cause(ctx))):
		a.eprintf("llmos: %v\n", context.Cause(ctx))
		return exitInterrupted
	}
	f := fault.From(err).Fault
	sentence := f.Message
	if f.Field != "" {
		sentence = f.Field + ": " + sentence
	}
	t := a.stderrColorizer()
	a.eprintf("%s %s\n", t.colorize(colorRed, "llmos:"), sentence)
	if f.Hint != "" {
		a.eprintf("%s %s\n", t.colorize(styleFaint, "hint:"), f.Hint)
	}
	if code, known := exitCodeByKind[f.Kind]; known && code != exitOK {
		return code
	}
	return exitFailed
}

// specErrors holds the validation errors of a job file, or of the flags that describe a job.
type specErrors struct {
	file        string // empty if the job came from flags
	errs        jobspec.ErrorList
	needsFlags  bool   // the file has the errors only together with the flags
	consequence string // defaults to "the job was not submitted"
}

func (s *specErrors) Error() string { return s.errs.Error() }

// reportSpecErrors prints each error on a separate line, followed by a summary.
func (a *app) reportSpecErrors(f *specErrors) {
	t := a.stderrColorizer()
	for _, e := range f.errs {
		at, sentence := f.file, e.Fault.Message
		if e.Fault.Line > 0 {
			at = fmt.Sprintf("%s:%d", f.file, e.Fault.Line)
		}
		field := e.Fault.Field
		if f.file == "" {
			at, field = flagForSpecField(field), ""
		}
		if field != "" {
			sentence = field + ": " + sentence
		}
		if e.Fault.Hint != "" {
			sentence += t.colorize(styleFaint, " ("+f.hintFor(e)+")")
		}
		a.eprintf("%s\n", strings.TrimPrefix(t.colorize(styleBold, at)+": "+sentence, ": "))
	}
	what := "the command line"
	if f.file != "" {
		what = "the file"
	}
	if f.needsFlags {
		what = "with these flags, the file"
	}
	a.eprintf("%s %s: %s has %s\n", t.colorize(colorRed, "llmos:"), cmp.Or(f.consequence, "the job was not submitted"), what, humanize.Plural(len(f.errs), "error"))
}

// hintFor returns the hint of e. If the job came from flags, field names are replaced with flag
// names.
func (s *specErrors) hintFor(e *fault.Error) string {
	if s.file != "" {
		return e.Fault.Hint
	}
	return specFieldToFlagReplacer.Replace(e.Fault.Hint)
}

func invalidInputf(format string, args ...any) *fault.Error {
	return cmdutil.InvalidInputf(format, args...)
}
