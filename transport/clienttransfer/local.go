package clienttransfer

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"time"
	"unicode/utf8"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/transport"
	"llmos/transport/chunk"
)

// This file handles the client's local files: it builds the manifest for a push and moves pulled
// content to the destination.

const (
	maxAttempts = 6 // attempts per transfer; each resumes the previous attempt
	retryDelay  = time.Second
)

func invalidArgumentError(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

// PreparePush lists and hashes the files at path for a new version of artifact. It skips the temporary
// files of pulls, and the paths for which excluded returns true; excluded may be nil. It calls read with the
// number of bytes read since the previous call.
func PreparePush(
	ctx context.Context, path, artifact string, excluded func(path string, dir bool) bool, read func(bytes int64),
) (*chunk.LocalFiles, error) {
	name := contentName(path, artifact)
	if !utf8.ValidString(name) {
		return nil, invalidArgumentError("cannot push %q: the name is not valid UTF-8", path).Hint("rename the file or directory; the names inside a directory are not restricted")
	}
	skip := func(path string, dir bool) bool { return isStagingPath(path) || excluded != nil && excluded(path, dir) }
	list, err := chunk.ListTree(ctx, path, name, skip)
	if err != nil {
		return nil, WrapPushError(path, err)
	}
	files, err := chunk.HashListing(ctx, list, read)
	return files, WrapPushError(path, err)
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
	if unsupported := (*chunk.UnsupportedFileError)(nil); errors.As(err, &unsupported) {
		return invalidArgumentError("%w", unsupported).Hint("%s; nothing was pushed", unsupported.Hint)
	}
	if errors.Is(err, chunk.ErrUnsupportedSource) || errors.Is(err, chunk.ErrSourceChanged) {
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

// PullRequest holds the arguments of Pull.
type PullRequest struct {
	Digest     chunk.Digest
	DestDir    string // parent directory of the destination
	Name       string // name of the destination file or directory
	Update     bool   // update an existing destination
	Delete     bool   // with Update, remove files that the content does not have
	OpenStream OpenStreamFunc
	OnProgress func(Progress)
	OnCompared func(bytes int64) // called with the number of local bytes newly compared

	// If OpenOffer and Creds are set, the pull tries to connect directly to a node.
	OpenOffer OpenOfferFunc
	Creds     *transport.Credentials

	// Include, if set, selects the files of a directory for a new destination. Packed content is
	// downloaded completely, because its manifest does not list the files.
	Include func(path string) bool

	Manifest   *chunk.Manifest // the content's manifest, if the caller has it
	BatchBytes int64           // the total size of the downloads of which this is one; decides on a direct connection
}

// Pull downloads content to DestDir/Name. Files are moved to the destination only after the
// download is complete.
func Pull(ctx context.Context, o PullRequest) error {
	if err := chunk.CheckLocalName(o.Name); err != nil {
		return wrapPullError(o, err)
	}
	pull := o.pullNew
	if o.Update {
		pull = o.updateExisting
	} else if o.Include != nil {
		pull = o.pullIncluded
	}
	if err := pull(ctx); err != nil {
		return wrapPullError(o, err)
	}
	removeAbandonedStaging(filepath.Join(o.DestDir, o.Name))
	return nil
}

// pullIncluded downloads the files that r.Include selects to a destination that does not exist yet.
func (r *PullRequest) pullIncluded(ctx context.Context) error {
	m, err := r.fetchCheckedManifest(ctx)
	if err != nil {
		return err
	}
	if m.IsPacked() {
		if err := os.MkdirAll(filepath.Join(r.DestDir, r.Name), 0o755); err != nil {
			return err
		}
		return r.updateExisting(ctx)
	}
	part, indexes, err := m.Subset(func(file int) bool { return r.Include(m.Entries[file].Path) })
	if err != nil {
		return err
	}
	staging, err := openStagingDir(filepath.Join(r.DestDir, stagingName(part.Digest())), filepath.Join(r.DestDir, r.Name))
	if err != nil {
		return err
	}
	defer staging.removeIfEmpty()
	if err := RetryTransient(ctx, func() error { return r.fetchSubset(ctx, part, indexes, staging.store) }); err != nil {
		return err
	}
	return staging.extract(part.Digest(), func(dir string) error {
		return renameReadOnly(filepath.Join(dir, part.Name()), filepath.Join(r.DestDir, r.Name))
	})
}

// pullNew downloads content to a destination that does not exist yet.
func (r *PullRequest) pullNew(ctx context.Context) error {
	if runtime.GOOS != "linux" { // reject invalid names before the download
		if _, err := r.fetchCheckedManifest(ctx); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(r.DestDir, 0o755); err != nil {
		return err
	}
	staging, err := openStagingDir(filepath.Join(r.DestDir, stagingName(r.Digest)), filepath.Join(r.DestDir, r.Name))
	if err != nil {
		return err
	}
	defer staging.removeIfEmpty()
	err = RetryTransient(ctx, func() error {
		_, err := r.fetchAll(ctx, staging.store)
		return err
	})
	if err != nil {
		return err
	}
	return staging.extract(r.Digest, func(dir string) error {
		return renameReadOnly(filepath.Join(dir, r.Name), filepath.Join(r.DestDir, r.Name))
	})
}

// fetchCheckedManifest returns the content's manifest if this platform can store its paths.
func (r *PullRequest) fetchCheckedManifest(ctx context.Context) (m *chunk.Manifest, err error) {
	if r.Manifest != nil {
		return r.Manifest, r.Manifest.CheckLocalNames()
	}
	if err := RetryTransient(ctx, func() (err error) { m, err = FetchManifest(ctx, r.Digest, r.OpenStream); return err }); err != nil {
		return nil, err
	}
	return m, m.CheckLocalNames()
}

// updateExisting synchronizes an existing destination with the content.
func (r *PullRequest) updateExisting(ctx context.Context) error {
	m, err := r.fetchCheckedManifest(ctx)
	if err != nil {
		return err
	}
	u := &syncOperation{Manifest: m, Dest: filepath.Join(r.DestDir, r.Name), Delete: r.Delete, OnCompared: r.OnCompared,
		Fetch: func(ctx context.Context, part *chunk.Manifest, indexes []int32, store *chunk.Store) error {
			return RetryTransient(ctx, func() error { return r.fetchSubset(ctx, part, indexes, store) })
		}}
	return u.Run(ctx)
}

// wrapPullError converts name, out-of-space and permission errors into faults that name the destination.
// Other errors are returned unchanged.
func wrapPullError(o PullRequest, err error) error {
	to := filepath.Join(o.DestDir, o.Name)
	if name, ok := errors.AsType[*chunk.LocalNameError](err); ok {
		return invalidArgumentError("cannot write %s: %w", to, name).Hint("pull the artifact on Linux, or rename the file and push the artifact again; the existing files are unchanged")
	}
	if errors.Is(err, chunk.ErrNoSpace) || chunk.IsDiskFull(err) {
		cause := chunk.ErrNoSpace
		if detailed, ok := errors.AsType[chunk.DetailedError](err); ok {
			cause = detailed
		}
		return fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "cannot write %s: %w", to, cause).
			Hint("free disk space and run the command again; the existing files are unchanged")
	}
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS) {
		return invalidArgumentError("cannot write %s: %w", to, err).Hint("choose a directory that you can write to")
	}
	return err
}
