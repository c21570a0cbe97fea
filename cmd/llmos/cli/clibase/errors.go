package clibase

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
	ExitOK          = 0
	ExitFailed      = 1
	ExitInvalid     = 2
	ExitNotFound    = 3
	ExitDenied      = 4
	ExitUnavailable = 5
	ExitConflict    = 6
	ExitLimit       = 7
	ExitUnfinished  = 75  // EX_TEMPFAIL from sysexits.h
	ExitOutdated    = 78  // systemd does not restart the unit; also used by a removed server
	ExitWaitTimeout = 124 // same as timeout(1)
	ExitInterrupted = 130
)

// ExitCodeByKind maps error kinds to exit codes.
var ExitCodeByKind = map[pb.ErrorKind]int{
	pb.ErrorKind_ERROR_KIND_UNSPECIFIED: ExitOK,
	pb.ErrorKind_ERROR_KIND_INVALID:     ExitInvalid,
	pb.ErrorKind_ERROR_KIND_NOT_FOUND:   ExitNotFound,
	pb.ErrorKind_ERROR_KIND_CONFLICT:    ExitConflict,
	pb.ErrorKind_ERROR_KIND_STALE_EPOCH: ExitConflict,
	pb.ErrorKind_ERROR_KIND_NO_CAPACITY: ExitLimit,
	pb.ErrorKind_ERROR_KIND_DENIED:      ExitDenied,
	pb.ErrorKind_ERROR_KIND_NOT_LEADER:  ExitUnavailable,
	pb.ErrorKind_ERROR_KIND_UNAVAILABLE: ExitUnavailable,
	pb.ErrorKind_ERROR_KIND_UNKNOWN:     ExitUnavailable,
	pb.ErrorKind_ERROR_KIND_TIMEOUT:     ExitUnavailable,
	pb.ErrorKind_ERROR_KIND_LIMIT:       ExitLimit,
	pb.ErrorKind_ERROR_KIND_OUTDATED:    ExitOutdated,
	pb.ErrorKind_ERROR_KIND_INTERNAL:    ExitFailed,
}

// ExitStatus is an error that only sets the exit code.
type ExitStatus = cmdutil.ExitStatus

// ReportError prints the message and hint of err and returns the exit code.
func (a *App) ReportError(ctx context.Context, err error) int {
	var status ExitStatus
	var spec *SpecErrors
	switch {
	case err == nil:
		return ExitOK
	case errors.As(err, &status):
		return int(status)
	case errors.As(err, &spec):
		a.reportSpecErrors(spec)
		return ExitInvalid
	case ctx.Err() != nil && (ExitCodeByKind[fault.Kind(err)] == ExitUnavailable || errors.Is(err, context.Cause(ctx))):
		a.Eprintf("llmos: %v\n", context.Cause(ctx))
		return ExitInterrupted
	}
	f := fault.From(err).Fault
	sentence := f.Message
	if f.Field != "" {
		sentence = f.Field + ": " + sentence
	}
	t := a.StderrColorizer()
	a.Eprintf("%s %s\n", t.Colorize(ColorRed, "llmos:"), sentence)
	if f.Hint != "" {
		a.Eprintf("%s %s\n", t.Colorize(StyleFaint, "hint:"), f.Hint)
	}
	if code, known := ExitCodeByKind[f.Kind]; known && code != ExitOK {
		return code
	}
	return ExitFailed
}

// SpecErrors holds the validation errors of a job file, or of the flags that describe a job.
type SpecErrors struct {
	File        string // empty if the job came from flags
	Errs        jobspec.ErrorList
	NeedsFlags  bool   // the file has the errors only together with the flags
	Consequence string // defaults to "the job was not submitted"
}

func (s *SpecErrors) Error() string { return s.Errs.Error() }

// reportSpecErrors prints each error on a separate line, followed by a summary.
func (a *App) reportSpecErrors(f *SpecErrors) {
	t := a.StderrColorizer()
	for _, e := range f.Errs {
		at, sentence := f.File, e.Fault.Message
		if e.Fault.Line > 0 {
			at = fmt.Sprintf("%s:%d", f.File, e.Fault.Line)
		}
		field := e.Fault.Field
		if f.File == "" {
			at, field = FlagForSpecField(field), ""
		}
		if field != "" {
			sentence = field + ": " + sentence
		}
		if e.Fault.Hint != "" {
			sentence += t.Colorize(StyleFaint, " ("+f.hintFor(e)+")")
		}
		a.Eprintf("%s\n", strings.TrimPrefix(t.Colorize(StyleBold, at)+": "+sentence, ": "))
	}
	what := "the command line"
	if f.File != "" {
		what = "the file"
	}
	if f.NeedsFlags {
		what = "with these flags, the file"
	}
	a.Eprintf("%s %s: %s has %s\n", t.Colorize(ColorRed, "llmos:"), cmp.Or(f.Consequence, "the job was not submitted"), what, humanize.Plural(len(f.Errs), "error"))
}

// hintFor returns the hint of e. If the job came from flags, field names are replaced with flag
// names.
func (s *SpecErrors) hintFor(e *fault.Error) string {
	if s.File != "" {
		return e.Fault.Hint
	}
	return specFieldToFlagReplacer.Replace(e.Fault.Hint)
}

// InvalidInputf returns the error for an invalid command line or input file.
func InvalidInputf(format string, args ...any) *fault.Error {
	return cmdutil.InvalidInputf(format, args...)
}
