// Package open opens user-supplied text files with a size limit and with reads that a context can
// cancel. The content is normalized by package textfile.
package open

import (
	"context"
	"errors"
	"io"
	"os"
	"syscall"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/textfile"
)

// Unlimited is the size limit for files that are streamed and may have any length.
const Unlimited = 1<<63 - 1

// TextReader is an open text file. The caller must close it.
type TextReader struct {
	io.Reader
	close  func()
	rewind func() (io.Reader, error) // nil if the source is not seekable
}

// CanRewind reports whether Rewind is supported, which is the case for regular files.
func (t *TextReader) CanRewind() bool { return t.rewind != nil }

// Rewind restarts reading at the beginning. It fails unless the source is a regular file.
func (t *TextReader) Rewind() (err error) {
	if t.rewind == nil {
		return errors.New("the input can be read only once")
	}
	t.Reader, err = t.rewind()
	return err
}

// Close closes the file.
func (t *TextReader) Close() error {
	t.close()
	return nil
}

// File opens the text file at path, which may contain at most limit bytes. An error is either an OS
// error or a *fault.Error of kind LIMIT.
func File(ctx context.Context, path string, limit int64) (*TextReader, error) {
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return nil, err
	case info.IsDir():
		return nil, &os.PathError{Op: "read", Path: path, Err: syscall.EISDIR}
	case info.Size() > limit:
		return nil, tooLargeError(info.Size(), limit)
	case !info.Mode().IsRegular(): // opening a pipe blocks until there is a writer
		return newStreamReader(ctx, func() (io.ReadCloser, error) { return os.Open(path) }, limit), nil
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	t := newTextReader(&contextReader{ctx, f}, limit, func() { _ = f.Close() }) // read-only, so the error does not matter
	t.rewind = func() (io.Reader, error) {
		_, err := f.Seek(0, io.SeekStart)
		return newTextReader(&contextReader{ctx, f}, limit, nil).Reader, err
	}
	return t, nil
}

// Stream returns a TextReader for a source that may block, such as standard input.
func Stream(ctx context.Context, in io.Reader, limit int64) *TextReader {
	return newStreamReader(ctx, func() (io.ReadCloser, error) { return io.NopCloser(in), nil }, limit)
}

func newStreamReader(ctx context.Context, open func() (io.ReadCloser, error), limit int64) *TextReader {
	in := readInBackground(ctx, open)
	return newTextReader(in, limit, func() { _ = in.Close() }) // closing a pipe never fails
}

// CancelableReader returns a reader that passes data through unchanged and fails once ctx is done,
// even if in blocks. The caller must close the reader.
func CancelableReader(ctx context.Context, in io.Reader) io.ReadCloser {
	return readInBackground(ctx, func() (io.ReadCloser, error) { return io.NopCloser(in), nil })
}

// readInBackground copies the source to a pipe in a goroutine. If a read from the source blocks
// forever, the goroutine leaks until the process exits.
func readInBackground(ctx context.Context, open func() (io.ReadCloser, error)) io.ReadCloser {
	out, in := io.Pipe()
	go func() {
		src, err := open()
		if err == nil {
			_, err = io.Copy(in, src)
			err = errors.Join(err, src.Close())
		}
		_ = in.CloseWithError(err) // closing a pipe never fails
	}()
	stop := context.AfterFunc(ctx, func() { _ = in.CloseWithError(ctx.Err()) })
	return &backgroundReader{out, stop}
}

type backgroundReader struct {
	*io.PipeReader
	stop func() bool
}

func (r *backgroundReader) Close() error {
	r.stop()
	return r.PipeReader.Close()
}

func newTextReader(src io.Reader, limit int64, end func()) *TextReader {
	return &TextReader{Reader: textfile.NewReader(&limitedReader{src: src, limit: limit}), close: end}
}

// ReadFile returns the whole normalized text of the file at path. See File.
func ReadFile(ctx context.Context, path string, limit int64) ([]byte, error) {
	t, err := File(ctx, path, limit)
	if err != nil {
		return nil, err
	}
	defer t.Close()
	return io.ReadAll(t)
}

// tooLargeError returns the error for a file that exceeds the size limit.
func tooLargeError(size, limit int64) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the file is %d bytes long; the limit is %d", size, limit)
}

// contextReader fails all reads once ctx is done.
type contextReader struct {
	ctx context.Context
	src io.Reader
}

func (r *contextReader) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.src.Read(p)
}

// limitedReader returns an error when the limit is exceeded, whereas io.LimitReader would silently
// truncate.
type limitedReader struct {
	src         io.Reader
	read, limit int64
}

func (l *limitedReader) Read(p []byte) (int, error) {
	n, err := l.src.Read(p)
	if l.read += int64(n); l.read > l.limit {
		return 0, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the input is larger than the limit of %d bytes", l.limit)
	}
	return n, err
}
