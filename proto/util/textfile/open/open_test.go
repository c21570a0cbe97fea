package open_test

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/textfile/open"
)

func writeTempFile(t *testing.T, text string) (filePath string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "f")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// TestReadFileEnforcesSizeLimit checks that a file at the limit is read. The error for a larger
// file must state its size and the limit.
func TestReadFileEnforcesSizeLimit(t *testing.T) {
	path := writeTempFile(t, "a\r\nb\r\n")
	if text, err := open.ReadFile(t.Context(), path, 6); err != nil || string(text) != "a\nb\n" {
		t.Errorf("ReadFile() at the size limit = %q, %v, want the normalized text", text, err)
	}
	if _, err := open.ReadFile(t.Context(), path, 5); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_LIMIT || err.Error() != "the file is 6 bytes long; the limit is 5" {
		t.Errorf("ReadFile() over the size limit returned %v, want a LIMIT error with the size and the limit", err)
	}
	for limit, want := range map[int64]string{6: "", 5: "the input is larger than the limit of 5 bytes"} {
		text, err := io.ReadAll(open.Stream(t.Context(), strings.NewReader("a\r\nb\r\n"), limit))
		if want == "" && (err != nil || string(text) != "a\nb\n") || want != "" && (err == nil || err.Error() != want) {
			t.Errorf("reading Stream() with limit %d returned %q, %v, want error text %q", limit, text, err, want)
		}
	}
	if _, err := open.ReadFile(t.Context(), path+".none", 5); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("ReadFile() of a missing file returned %v, want ErrNotExist", err)
	}
	if _, err := open.ReadFile(t.Context(), filepath.Dir(path), 1<<20); !errors.Is(err, syscall.EISDIR) {
		t.Errorf("ReadFile() of a directory returned %v, want EISDIR", err)
	}
}

func TestFileCanBeRewoundButStreamCannot(t *testing.T) {
	f, err := open.File(t.Context(), writeTempFile(t, "\ufeffa\r\n"), open.Unlimited)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for range 2 {
		if text, err := io.ReadAll(f); err != nil || string(text) != "a\n" {
			t.Errorf("ReadAll() of the file = %q, %v, want the normalized text on every pass", text, err)
		}
		if err := f.Rewind(); err != nil {
			t.Error(err)
		}
	}
	if err := open.Stream(t.Context(), strings.NewReader("a"), 1).Rewind(); err == nil {
		t.Error("Rewind() of a stream succeeded, want an error")
	}
}

// TestCanceledContextInterruptsRead checks that cancellation ends a read from a file and from a
// pipe that has no writer.
func TestCanceledContextInterruptsRead(t *testing.T) {
	pipe := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	silent, _ := io.Pipe()
	ctx, cancel := context.WithCancel(t.Context())
	long, err := open.File(ctx, writeTempFile(t, "a"), open.Unlimited)
	nobody, errPipe := open.File(ctx, pipe, open.Unlimited)
	if err != nil || errPipe != nil {
		t.Fatalf("File() returned %v for a regular file and %v for a pipe, want no errors", err, errPipe)
	}
	cancel()
	for name, in := range map[string]io.ReadCloser{"a file": long, "a pipe without a writer": nobody, "a silent pipe": open.Stream(ctx, silent, 9), "its bytes": open.CancelableReader(ctx, silent)} {
		if _, err := io.ReadAll(in); !errors.Is(err, context.Canceled) {
			t.Errorf("%s: ReadAll() after cancellation returned %v, want context.Canceled", name, err)
		}
		if err := in.Close(); err != nil {
			t.Errorf("%s: Close() failed: %v", name, err)
		}
	}
}
