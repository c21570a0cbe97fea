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

// IsWindowsPath reports whether p is an absolute path with a drive letter, or a UNC path.
func IsWindowsPath(p string) bool {
	return strings.HasPrefix(p, `\\`) || len(p) > 2 && p[1] == ':' && (p[2] == '\\' || p[2] == '/')
}

// resolveLocalDir returns the client's directory dir, which may be relative to the directory of the
// job file at the absolute path file.
func resolveLocalDir(file, dir string) string {
	if !IsWindowsPath(file) {
		return path.Join(path.Dir(file), dir)
	}
	if IsWindowsPath(dir) {
		return dir
	}
	// The CLI cleans the result with package filepath, which handles drives and network shares.
	return file[:strings.LastIndexAny(file, `\/`)+1] + dir
}

// WorkdirFor returns the workdir of a role that runs in the client's directory dir. A node cannot
// have a Windows path, so such a role gets a valid placeholder until the CLI uploads the directory.
func WorkdirFor(dir string) string {
	if IsWindowsPath(dir) {
		return "/"
	}
	return dir
}
