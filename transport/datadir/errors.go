package datadir

import (
	"errors"
	"io/fs"
	"syscall"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// UnusableError returns a fault that explains why the data directory cannot be created or written,
// with a hint for fixing the problem.
func UnusableError(dir string, err error) error {
	switch {
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS):
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "data directory %s is not writable: %w", dir, err).
			Hint("run llmos as the owner of the directory, or choose another --data-dir")
	case errors.Is(err, syscall.ENOTDIR), errors.Is(err, fs.ErrExist):
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "data directory %s is not a directory: %w", dir, err).
			Hint("choose another --data-dir")
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "data directory %s has no free space: %w", dir, err).
			Hint("free space on the file system, then start llmos again")
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "data directory %s cannot be used: %w", dir, err).
		Hint("check the disk and the kernel log, then start llmos again, or choose another --data-dir")
}

// CorruptError returns a fault reporting that the named entry of the data directory is corrupt,
// with a hint for recovery.
func CorruptError(dir, what string, err error) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "%s in data directory %s is corrupt: %w", what, dir, err).
		Hint("move %s aside and join the cluster again with a new token from llmos token create; the other servers still have the cluster's data", dir)
}
