package cli

import (
	"runtime"
	"strings"

	"llmos/proto/lazyregexp"
)

var plainShellWordPattern = lazyregexp.New(`^[\w./:][\w./:@%+=,-]*$`)

// quoteShellWord returns text as one word of a command line for the user's shell.
func quoteShellWord(text string) string {
	switch {
	case plainShellWordPattern().MatchString(text):
		return text
	case runtime.GOOS == "windows": // cmd.exe has no single quotes
		return `"` + text + `"`
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
