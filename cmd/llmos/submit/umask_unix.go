//go:build unix

package submit

import "syscall"

// processUmask is read before any goroutine creates a file, because reading the umask changes it for a moment.
var processUmask = func() int {
	mask := syscall.Umask(0o077)
	syscall.Umask(mask)
	return mask
}()
