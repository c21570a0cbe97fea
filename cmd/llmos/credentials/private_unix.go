//go:build unix

package credentials

import "os"

// makePrivateDir creates a directory that only the current user can access.
func makePrivateDir(dir string) error { return os.MkdirAll(dir, 0o700) }
