package tasknet

import "strings"

// HostConfPath is NCCL's configuration file for all users of a host.
const HostConfPath = "/etc/nccl.conf"

// Settings maps the names of environment variables to their values.
type Settings map[string]string

// ParseConf parses an NCCL configuration file like setEnvFile in NCCL's src/misc/param.cc: the first
// value of a name counts, and spaces belong to the name or the value.
func ParseConf(text string) Settings {
	settings := Settings{}
	for line := range strings.Lines(text) {
		name, value, hasValue := strings.Cut(strings.TrimRight(line, "\r\n"), "=")
		if _, isSet := settings[name]; hasValue && !isSet && !strings.HasPrefix(name, "#") {
			settings[name] = value
		}
	}
	return settings
}
