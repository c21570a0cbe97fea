package clibase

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

// InputFile describes a text file named on the command line.
type InputFile struct {
	Name         string // "-" means standard input
	Description  string // for error messages, such as "job file"
	MaxBytes     int64
	NotFoundHint string // shown if the file does not exist
	Consequence  string // shown if the content is invalid, such as "no queue was changed"
}

// RelativePathHint is the hint for a local file that does not exist.
const RelativePathHint = "check the path; a relative path starts from the current directory"

// OpenInputFile opens the file for reading. Canceling ctx interrupts reads.
func (a *App) OpenInputFile(ctx context.Context, i InputFile) (*open.TextReader, error) {
	if i.Name == "-" {
		return open.Stream(ctx, a.In, i.MaxBytes), nil
	}
	path, err := a.AbsPath(i.Name)
	if err != nil {
		return nil, err
	}
	t, err := open.File(ctx, path, i.MaxBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, InvalidInputf("the %s %s does not exist", i.Description, i.Name).Hint("%s", i.NotFoundHint)
	}
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_LIMIT {
		return nil, i.ContentError(fault.From(err))
	}
	return t, i.WrapReadError(err)
}

// ContentError wraps f as an error in the file's content.
func (i InputFile) ContentError(f *fault.Error) error {
	return &SpecErrors{File: i.Name, Errs: []*fault.Error{f}, Consequence: i.Consequence}
}

// WrapReadError adds the file name to an I/O error. Content errors and cancellation are returned
// unchanged.
func (i InputFile) WrapReadError(err error) error {
	var known *fault.Error
	if err == nil || errors.As(err, &known) || errors.Is(err, context.Canceled) {
		return err
	}
	return InvalidInputf("cannot read the %s %s: %w", i.Description, i.Name, err)
}

// ReadInputFile reads the whole file. An encoding error includes the line number.
func (a *App) ReadInputFile(ctx context.Context, i InputFile) ([]byte, error) {
	t, err := a.OpenInputFile(ctx, i)
	if err != nil {
		return nil, err
	}
	defer t.Close()
	src, err := io.ReadAll(t)
	if inputErr, ok := errors.AsType[*fault.Error](err); ok {
		return nil, i.ContentError(inputErr)
	}
	return src, i.WrapReadError(err)
}

// ResolveJobFilePath returns the absolute path of a job file. Relative paths inside the file are
// resolved against the directory of that path, which for standard input is the working directory.
func (a *App) ResolveJobFilePath(name string) (string, error) {
	if name != "-" {
		return a.AbsPath(name)
	}
	wd, err := a.Getwd()
	return filepath.Join(wd, "stdin"), err
}
