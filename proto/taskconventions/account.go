package taskconventions

import "strings"

const (
	maxAccountBytes   = 64
	accountCharacters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_@+"
)

// IsValidAccount reports whether name can be the name or numeric ID of a Unix account. The rule
// allows the names that directory services create, such as Ann.Lee@corp. The state machine uses the
// rule, so it must not change.
func IsValidAccount(name string) bool {
	return name != "" && len(name) <= maxAccountBytes && name[0] != '-' && strings.Trim(name, accountCharacters) == ""
}
