package docker

import (
	"os"
	"syscall"
)

// IsOwnedByCurrentUser reports whether the runtime is a rootless runtime of the current user. In
// such a runtime, root in a container maps to the current user, and other container users map to
// IDs without a host account. The check uses the socket's owner, because Podman takes a third of a
// second to serve Info.
func (c *Client) IsOwnedByCurrentUser() bool {
	info, err := os.Stat(c.socket)
	if err != nil || os.Geteuid() == 0 {
		return false
	}
	stat, known := info.Sys().(*syscall.Stat_t)
	return known && int(stat.Uid) == os.Geteuid()
}

// SupportsKeepID reports whether the runtime can map a non-root container user to the host user who
// runs the runtime. Podman supports this mapping since version 4.3.
func (c *Client) SupportsKeepID() bool { return c.version.isPodmanAtLeast(4, 3) }
