package slurm

import (
	"strings"
	"unicode"
)

// Printable replaces invalid UTF-8 and all control characters except tabs and newlines with "?".
// The result cannot start a terminal escape sequence, even after a program has cut or joined lines.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) && r != '\t' && r != '\n' {
			return '?'
		}
		return r
	}, strings.ToValidUTF8(text, "?"))
}
