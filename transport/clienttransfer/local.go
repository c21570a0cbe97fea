package clienttransfer

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"
	"unicode/utf8"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file prepares the local files of a push.

const (
	maxAttempts = 6 // attempts per transfer; each resumes the previous attempt
	retryDelay  = time.Second
)

func invalidArgumentError(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

// ListPush lists the files at path for a new version of artifact. It skips the temporary files of pulls, and the paths
// for which excluded returns true; excluded may be nil.
func ListPush(ctx context.Context, path, artifact string, excluded func(path string, dir bool) bool) (*dirtree.Listing, error) {
	name := contentName(path, artifact)
	if !utf8.ValidString(name) {
		return nil, invalidArgumentError("cannot push %q: the name is not valid UTF-8", path).
			Hint("rename the file or directory; the names inside a directory are not restricted")
	}
	skip := func(path string, dir bool) bool {
		return dirtree.IsTemporaryName(filepath.Base(path)) || excluded != nil && excluded(path, dir)
	}
	list, err := dirtree.Local(path).Walk(ctx, name, skip)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, invalidArgumentError("%s does not exist", path).Hint("check the path; nothing was pushed")
	}
	return list, WrapPushError(path, err)
}

// isTransient reports whether a retry may succeed after err.
func isTransient(err error) bool {
	switch fault.Kind(err) {
	case pb.ErrorKind_ERROR_KIND_NOT_LEADER, pb.ErrorKind_ERROR_KIND_UNAVAILABLE, pb.ErrorKind_ERROR_KIND_UNKNOWN, pb.ErrorKind_ERROR_KIND_TIMEOUT:
		return true
	}
	return false
}

// contentName returns the top-level name of the content at path, which is normally the base name.
// The artifact name is used instead for the root directory and for a Hugging Face cache snapshot
// (MODEL/snapshots/REVISION), whose base name is a revision hash.
func contentName(path, artifact string) string {
	parent := filepath.Dir(path)
	_, err := os.Stat(filepath.Join(filepath.Dir(parent), "blobs"))
	if filepath.IsAbs(path) && path == parent || filepath.Base(parent) == "snapshots" && err == nil {
		path = artifact
	}
	return filepath.Base(path)
}

// WrapPushError converts errors about unsupported or changed source files into faults with a hint.
// Other errors are returned unchanged.
func WrapPushError(path string, err error) error {
	_, isUnreadable := errors.AsType[*dirtree.EntryError](err)
	if isUnreadable || errors.Is(err, fs.ErrPermission) || errors.Is(err, chunk.ErrUnsupportedSource) ||
		errors.Is(err, chunk.ErrSourceChanged) {
		return invalidArgumentError("cannot push %s: %w", path, err).Hint("nothing was pushed")
	}
	return err
}

// RetryTransient calls move up to maxAttempts times, with increasing delays, while move returns a
// transient error.
func RetryTransient(ctx context.Context, move func() error) error {
	for try := 1; ; try++ {
		err := move()
		if !isTransient(err) || try == maxAttempts || ctx.Err() != nil {
			return err
		}
		_ = ctxtime.Sleep(ctx, retryDelay*time.Duration(try))
	}
}
