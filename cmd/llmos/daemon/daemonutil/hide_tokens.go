package daemonutil

import (
	"os"
	"strings"

	"llmos/transport"
)

// This file finds the tokens in a process's arguments and environment. Other processes can read
// both in /proc, and child processes inherit the environment.

const (
	// TokenEnvVar is the environment variable that sets --token.
	TokenEnvVar = "LLMOS_TOKEN"

	tokenFlag   = "--token"
	tokenPrefix = "llmos1."
)

// maskTokens overwrites the tokens in one argument or environment entry with asterisks, and reports
// whether text had a token. previous is the preceding argument. The value of --token or LLMOS_TOKEN
// is masked even if the value is malformed, because the value may still contain a valid secret.
func maskTokens(text []byte, previous string) (masked bool) {
	mask := func(from, to int) {
		copy(text[from:to], strings.Repeat("*", to-from))
		masked = masked || to > from
	}
	s := string(text)
	if name, _, has := strings.Cut(s, "="); previous == tokenFlag {
		mask(0, len(s))
	} else if has && (name == tokenFlag || name == TokenEnvVar) {
		mask(len(name)+1, len(s))
	}
	for at := 0; ; {
		i := strings.Index(s[at:], tokenPrefix)
		if i < 0 {
			return masked
		}
		start := at + i
		at = len(s) - len(strings.TrimLeftFunc(s[start:], isTokenRune))
		if _, err := transport.ParseToken(s[start:at]); err == nil {
			mask(start, at)
		}
	}
}

func isTokenRune(r rune) bool {
	return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '.' || r == '-' || r == '_'
}

// UnsetTokenEnv removes every environment variable that contains a token, so that shims and other
// child processes do not inherit the token. For example, sudo copies a command line to SUDO_COMMAND.
func UnsetTokenEnv() {
	for _, entry := range os.Environ() {
		if maskTokens([]byte(entry), "") {
			name, _, _ := strings.Cut(entry, "=")
			_ = os.Unsetenv(name) // the name comes from the environment, so it is valid
		}
	}
}
