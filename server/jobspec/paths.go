package jobspec

import (
	"path"
	"strings"
)

// Paths in a job are POSIX paths on the nodes, whichever system the client runs on.

// isLocalPath is filepath.IsLocal for a path on a node.
func isLocalPath(p string) bool {
	clean := path.Clean(p)
	return p != "" && !path.IsAbs(p) && clean != ".." && !strings.HasPrefix(clean, "../")
}

// isWindowsPath reports whether p is an absolute path with a drive letter, or a UNC path.
func isWindowsPath(p string) bool {
	return strings.HasPrefix(p, `\\`) || len(p) > 2 && p[1] == ':' && (p[2] == '\\' || p[2] == '/')
}
