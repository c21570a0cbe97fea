package exec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"llmos/agent/exec/container"
	"llmos/agent/taskfs"
)

// This file copies a task's outputs out of the working directory of its image.

// A resultOpener returns a tar archive of a path in a container, or nil if the path does not exist.
type resultOpener func(ctx context.Context, path string) (io.ReadCloser, error)

// copyOutResults copies the declared results of a successful task from the container's working
// directory to the task's home directory, where the agent collects results. A result that already
// exists in the home directory is not copied. A failure is recorded in o, and can leave a result incomplete.
func (s *shim) copyOutResults(o *stopCause, exitCode int, workdir string, open resultOpener) {
	if workdir == s.spec.defaultWorkdir(s.dir) || exitCode != 0 || o.stopRequested || o.failReason != "" {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	done := make(chan error, 1)
	go func() {
		var failures error // the other results are still copied, so that the owner can pull them
		for _, path := range s.spec.Results {
			if err := copyOutResult(ctx, HomeDir(s.dir), workdir, path, open); err != nil {
				failures = cmp.Or(failures, fmt.Errorf("cannot copy the result %s out of the container: %w", path, err))
			}
		}
		done <- failures
	}()
	var err error
	select {
	case err = <-done:
	case <-s.killCh:
		cancel()
		err = <-done
	}
	if err != nil {
		o.recordFailure(controlRequest{Reason: err.Error(), Graceful: true})
	}
}

func copyOutResult(ctx context.Context, home, workdir, path string, open resultOpener) error {
	into, err := os.OpenRoot(home)
	if err != nil {
		return err
	}
	defer into.Close()
	if _, err := into.Lstat(path); !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR) {
		return nil // the result exists, or is behind the link to the tmpfs
	}
	files, err := open(ctx, filepath.Join("/", workdir, path))
	if err != nil || files == nil {
		return err
	}
	defer files.Close()
	uid, gid := -1, -1
	var stat syscall.Stat_t
	if os.Geteuid() == 0 && syscall.Stat(home, &stat) == nil {
		uid, gid = int(stat.Uid), int(stat.Gid)
	}
	return container.ExtractTar(files, into, path, uid, gid)
}

// streamTar returns an archive of a path in dir, and calls done once it no longer uses dir.
func streamTar(ctx context.Context, dir *taskfs.Dir, path string, done func()) io.ReadCloser {
	r, w := io.Pipe()
	go func() {
		defer done()
		defer context.AfterFunc(ctx, func() { w.CloseWithError(ctx.Err()) })()
		w.CloseWithError(container.WriteTar(w, dir, path))
	}()
	return r
}
