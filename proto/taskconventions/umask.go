package taskconventions

import (
	"fmt"
	"strconv"
)

// DefaultUmask is the umask of a task whose role has none.
const DefaultUmask = 0o022

// FormatUmask returns a umask as the value of RoleSpec.umask.
func FormatUmask(mask int) string { return fmt.Sprintf("%03o", mask) }

// ParseUmask returns the umask for a value of RoleSpec.umask. For an invalid value, it returns DefaultUmask and false.
// The result omits the owner's bits, because the agent reads a task's files as their owner.
func ParseUmask(text string) (mask int, valid bool) {
	const permissionBits = 9
	n, err := strconv.ParseUint(text, 8, permissionBits)
	if err != nil {
		return DefaultUmask, text == ""
	}
	return int(n) & 0o077, true
}
