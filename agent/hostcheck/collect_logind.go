package hostcheck

import (
	"maps"
	"path/filepath"
	"slices"
	"strings"
)

// maxSystemUID is systemd's default for the highest UID of a system user.
const maxSystemUID = 999

// systemdConfigDirs are the directories of logind's configuration, in ascending order of priority.
var systemdConfigDirs = []string{"/usr/lib/systemd", "/usr/local/lib/systemd", "/run/systemd", "/etc/systemd"}

// logoutRemovesIPC reports whether systemd-logind deletes the files of user in /dev/shm when the
// user's last session ends. System users and lingering users are exempt.
func (h Host) logoutRemovesIPC(user User) bool {
	if user.UID <= maxSystemUID || h.exists("/var/lib/systemd/linger/"+user.Name) || !h.isRunning("systemd-logind") {
		return false
	}
	main, dropIns := "", map[string]string{}
	for _, dir := range systemdConfigDirs {
		if h.exists(dir + "/logind.conf") {
			main = h.readText(dir + "/logind.conf")
		}
		for _, file := range h.glob(dir + "/logind.conf.d/*.conf") {
			dropIns[filepath.Base(file)] = h.readText(file)
		}
	}
	// The default is a build option, and the packaged file shows the default in a comment.
	remove := lastBoolSetting(main, "RemoveIPC", lastBoolSetting(main, "#RemoveIPC", true))
	for _, name := range slices.Sorted(maps.Keys(dropIns)) {
		remove = lastBoolSetting(dropIns[name], "RemoveIPC", remove)
	}
	return remove
}

// lastBoolSetting returns the last valid value of key in a systemd configuration file, or value if
// the file does not set key.
func lastBoolSetting(file, key string, value bool) bool {
	for line := range strings.Lines(file) {
		if name, text, _ := strings.Cut(line, "="); strings.TrimSpace(name) == key {
			switch strings.ToLower(strings.TrimSpace(text)) {
			case "1", "yes", "y", "true", "t", "on":
				value = true
			case "0", "no", "n", "false", "f", "off":
				value = false
			}
		}
	}
	return value
}
