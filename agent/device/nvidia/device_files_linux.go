package nvidia

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// exists reports whether the device file exists with the expected major and minor numbers. The
// major number of nvidia-uvm can change each time the module is loaded.
func (f DeviceFile) exists(root string) bool {
	var st unix.Stat_t
	return unix.Stat(filepath.Join(root, f.Path), &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFCHR &&
		int(unix.Major(st.Rdev)) == f.Major && int(unix.Minor(st.Rdev)) == f.Minor
}

// create atomically creates or replaces the device file, with its owner and mode already set.
func (f DeviceFile) create(root string) error {
	path := filepath.Join(root, f.Path)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	next := fmt.Sprintf("%s.llmos-%d", path, os.Getpid())
	defer os.Remove(next)
	if err := unix.Mknod(next, unix.S_IFCHR|uint32(f.mode), int(unix.Mkdev(uint32(f.Major), uint32(f.Minor)))); err != nil {
		return fmt.Errorf("cannot create the device file %s: %w", f.Path, err)
	}
	if err := os.Chmod(next, f.mode); err != nil { // restore the bits that the umask cleared
		return err
	}
	if err := os.Chown(next, f.uid, f.gid); err != nil {
		return err
	}
	return os.Rename(next, path)
}
