package cli

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"path/filepath"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/textfile/open"
)

// inputFile describes a text file named on the command line.
type inputFile struct {
	name         string // "-" means standard input
	description  string // for error messages, such as "job file"
	maxBytes     int64
	notFoundHint string // shown if the file does not exist
	consequence  string // shown if the content is invalid, such as "no queue was changed"
}

const relativePathHint = "check the path; a relative path starts from the current directory"

// openInputFile opens the file for reading. Canceling ctx interrupts reads.
func (a *app) openInputFile(ctx context.Context, i inputFile) (*open.TextReader, error) {
	if i.name == "-" {
		return open.Stream(ctx, a.in, i.maxBytes), nil
	}
	path, err := a.absPath(i.name)
	if err != nil {
		return nil, err
	}
	t, err := open.File(ctx, path, i.maxBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, invalidInputf("the %s %s does not exist", i.description, i.name).Hint("%s", i.notFoundHint)
	}
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_LIMIT {
		return nil, i.contentError(fault.From(err))
	}
	return t, i.wrapReadError(err)
}

// contentError wraps f as an error in the file's content.
func (i inputFile) contentError(f *fault.Error) error {
	return &specErrors{file: i.name, errs: []*fault.Error{f}, consequence: i.consequence}
}

// wrapReadError adds the file name to an I/O error. Content errors and cancellation are returned
// unchanged.
func (i inputFile) wrapReadError(err error) error {
	var known *fault.Error
	if err == nil || errors.As(err, &known) || errors.Is(err, context.Canceled) {
		return err
	}
	return invalidInputf("cannot read the %s %s: %w", i.description, i.name, err)
}

// readInputFile reads the whole file. An encoding error includes the line number.
func (a *app) readInputFile(ctx context.Context, i inputFile) ([]byte, error) {
	t, err := a.openInputFile(ctx, i)
	if err != nil {
		return nil, err
	}
	defer t.Close()
	src, err := io.ReadAll(t)
	var inputErr *fault.Error
	if errors.As(err, &inputErr) {
		return nil, i.contentError(inputErr)
	}
	return src, i.wrapReadError(err)
}

// resolveJobFilePath returns the absolute path of a job file. Relative paths inside the file are
// resolved against the directory of that path, which for standard input is the working directory.
func (a *app) resolveJobFilePath(name string) (string, error) {
	if name != "-" {
		return a.absPath(name)
	}
	wd, err := a.getwd()
	return filepath.Join(wd, "stdin"), err
}
