// Package removeall deletes directory trees that a task has written.
package removeall

import (
	"io/fs"
	"os"
	"path/filepath"
)

// Writable is like os.RemoveAll, and also removes read-only directories, such as Go's module cache.
func Writable(dir string) error {
	if os.RemoveAll(dir) == nil {
		return nil
	}
	_ = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			_ = os.Chmod(path, 0o700)
		}
		return nil
	})
	return os.RemoveAll(dir)
}
