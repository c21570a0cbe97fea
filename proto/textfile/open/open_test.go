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
	"llmos/proto/textfile/open"
)

func write(t *testing.T, text string) string {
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
	path := write(t, "a\r\nb\r\n")
	if text, err := open.ReadFile(t.Context(), path, 6); err != nil || string(text) != "a\nb\n" {
		t.Errorf("%q, %v", text, err)
	}
	if _, err := open.ReadFile(t.Context(), path, 5); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_LIMIT || err.Error() != "the file is 6 bytes long; the limit is 5" {
		t.Errorf("a long file: %v", err)
	}
	for limit, want := range map[int64]string{6: "", 5: "the input is larger than the limit of 5 bytes"} {
		text, err := io.ReadAll(open.Stream(t.Context(), strings.NewReader("a\r\nb\r\n"), limit))
		if want == "" && (err != nil || string(text) != "a\nb\n") || want != "" && (err == nil || err.Error() != want) {
			t.Errorf("a stream of at most %d: %q, %v", limit, text, err)
		}
	}
	if _, err := open.ReadFile(t.Context(), path+".none", 5); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("no file: %v", err)
	}
	if _, err := open.ReadFile(t.Context(), filepath.Dir(path), 1<<20); !errors.Is(err, syscall.EISDIR) {
		t.Errorf("a folder: %v", err)
	}
}

func TestFileCanBeRewoundButStreamCannot(t *testing.T) {
	f, err := open.File(t.Context(), write(t, "\ufeffa\r\n"), open.Unlimited)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for range 2 {
		if text, err := io.ReadAll(f); err != nil || string(text) != "a\n" {
			t.Errorf("%q, %v", text, err)
		}
		if err := f.Rewind(); err != nil {
			t.Error(err)
		}
	}
	if err := open.Stream(t.Context(), strings.NewReader("a"), 1).Rewind(); err == nil {
		t.Error("a stream begins anew")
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
	long, err := open.File(ctx, write(t, "a"), open.Unlimited)
	nobody, errPipe := open.File(ctx, pipe, open.Unlimited)
	if err != nil || errPipe != nil {
		t.Fatal(err, errPipe)
	}
	cancel()
	for name, in := range map[string]io.ReadCloser{"a file": long, "a pipe without a writer": nobody, "a silent pipe": open.Stream(ctx, silent, 9), "its bytes": open.CancelableReader(ctx, silent)} {
		if _, err := io.ReadAll(in); !errors.Is(err, context.Canceled) {
			t.Errorf("%s: %v", name, err)
		}
		if err := in.Close(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
