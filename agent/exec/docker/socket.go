package docker

import (
	"cmp"
	"io/fs"
	"net"
	"os"
	"strconv"
	"strings"
)

// defaultSockets are the standard socket paths of container runtimes, in order of preference.
var defaultSockets = []string{"/run/docker.sock", "/var/run/docker.sock", "/run/podman/podman.sock"}

// socketCandidates returns the socket paths to try: the configured path if set, and defaultSockets
// otherwise.
func socketCandidates(configured string) []string {
	if configured != "" {
		return []string{configured}
	}
	return defaultSockets
}

// FindSocket returns the first runtime socket that accepts a connection, or else the first socket
// that exists. The result is "" if no socket exists.
func FindSocket(configured string) string {
	unreachable := ""
	for _, path := range socketCandidates(configured) {
		if info, err := os.Stat(path); err != nil || info.Mode()&fs.ModeSocket == 0 {
			continue
		}
		if c, err := net.Dial("unix", path); err == nil {
			c.Close()
			return path
		}
		unreachable = cmp.Or(unreachable, path)
	}
	return unreachable
}

// DescribeSocketCandidates describes the paths that FindSocket searches, for use in error messages.
func DescribeSocketCandidates(configured string) string {
	if configured != "" {
		return configured
	}
	return defaultSockets[0] + " or " + defaultSockets[len(defaultSockets)-1]
}

// SocketFingerprint returns a string that changes when a candidate socket is created, replaced or
// removed. It does not connect to the sockets.
func SocketFingerprint(configured string) string {
	var state strings.Builder
	for _, path := range socketCandidates(configured) {
		if info, err := os.Stat(path); err == nil {
			state.WriteString(path + " " + strconv.FormatInt(info.ModTime().UnixNano(), 36) + "\n")
		}
	}
	return state.String()
}
