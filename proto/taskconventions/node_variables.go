package taskconventions

import (
	"hash/crc32"
	"strconv"
	"strings"
)

// EnvNodeVariables lists the variables that a task's node has set, each with a checksum of its value. A
// command that passes its environment to other nodes omits those that still have that value.
const EnvNodeVariables = "LLMOS_NODE_VARIABLES"

func nodeVariableEntry(name, value string) string {
	return name + ":" + strconv.FormatUint(uint64(crc32.ChecksumIEEE([]byte(value))), 36)
}

// FormatNodeVariables returns the value of EnvNodeVariables.
func FormatNodeVariables(names []string, lookup func(name string) string) string {
	entries := make([]string, len(names))
	for i, name := range names {
		entries[i] = nodeVariableEntry(name, lookup(name))
	}
	return strings.Join(entries, ",")
}

// NodeVariableNames returns the names in a value of EnvNodeVariables.
func NodeVariableNames(list string) (names []string) {
	for entry := range strings.SplitSeq(list, ",") {
		if name, _, isEntry := strings.Cut(entry, ":"); isEntry {
			names = append(names, name)
		}
	}
	return names
}

// HasNodeValue reports whether a value of EnvNodeVariables lists the variable with this value.
func HasNodeValue(list, name, value string) bool {
	return strings.Contains(","+list+",", ","+nodeVariableEntry(name, value)+",")
}
