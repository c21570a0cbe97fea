package simulate

import (
	"strings"
	"unicode"
)

// This file keeps spreadsheets from evaluating exported text as a formula (CSV injection).

const (
	// escapedStarts are the characters that start a formula, their full-width forms, and the
	// apostrophe. Escaping the apostrophe makes the escaping reversible.
	escapedStarts = "=+-@＝＋－＠'"
	// cellBreaks are the characters at which a spreadsheet may start a new cell. In many locales the
	// separator is a semicolon, and quotes in the middle of such a cell have no effect.
	cellBreaks = ",;\t\r\n"
)

// escapeFormula inserts an apostrophe wherever a spreadsheet could find the start of a formula.
func escapeFormula(text string) string {
	var out strings.Builder
	atStart := true
	for _, r := range text {
		if atStart && strings.ContainsRune(escapedStarts, r) {
			out.WriteByte('\'')
		}
		out.WriteRune(r)
		atStart = isCellStartAfter(r, atStart)
	}
	return out.String()
}

// unescapeFormula reverses escapeFormula.
func unescapeFormula(text string) string {
	var out strings.Builder
	atStart := true
	for i, r := range text {
		if !atStart || r != '\'' || strings.IndexAny(text[i+1:], escapedStarts) != 0 {
			out.WriteRune(r)
		}
		atStart = isCellStartAfter(r, atStart)
	}
	return out.String()
}

// isCellStartAfter reports whether the character after r can be the first one of a cell's value.
// Spreadsheets may skip leading spaces, quotes and control characters.
func isCellStartAfter(r rune, atStart bool) bool {
	return strings.ContainsRune(cellBreaks, r) || atStart && (r == '"' || unicode.IsSpace(r) || unicode.IsControl(r))
}
