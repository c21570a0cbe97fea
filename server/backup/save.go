package backup

import (
	"bufio"
	"errors"
	"io"
	"os"
	"path/filepath"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
)

// SaveAndVerify writes a backup to a temporary file, verifies the file by reading it back and
// renames the file to path. An existing file is replaced only if force is true.
func SaveAndVerify(path string, force bool, write func(io.Writer) error) (*File, error) {
	if _, err := os.Lstat(path); err == nil && !force {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s already exists", path).Hint("choose another file name, or use --force to overwrite the file")
	}
	out, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*.part")
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot create the backup %s: %w", path, err).Hint("choose a directory that you have permission to write to")
	}
	defer os.Remove(out.Name())
	buffered := bufio.NewWriter(out)
	if err := write(buffered); err != nil {
		_ = out.Close()
		return nil, err
	}
	if err := errors.Join(buffered.Flush(), out.Sync(), out.Close()); err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot write the backup %s: %w", path, err).Hint("free disk space, or choose another location")
	}
	saved, err := Open(out.Name())
	if err != nil {
		return nil, err
	}
	if err := os.Rename(out.Name(), path); err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot write the backup %s: %w", path, err)
	}
	saved.path = path
	return saved, atomicfile.SyncDir(filepath.Dir(path))
}
