// Package shellword quotes the arguments of shell commands.
package shellword

import (
	"runtime"
	"strings"

	"llmos/proto/util/lazyregexp"
)

var plainShellWordPattern = lazyregexp.New(`^[\w./:][\w./:@%+=,-]*$`)

// Quote returns text as one word of a command line for the user's shell.
func Quote(text string) string {
	switch {
	case plainShellWordPattern().MatchString(text):
		return text
	case runtime.GOOS == "windows": // cmd.exe has no single quotes
		return `"` + text + `"`
	}
	return SingleQuote(text)
}

// SingleQuote returns text in single quotes, as one literal word for a POSIX shell.
func SingleQuote(text string) string {
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
