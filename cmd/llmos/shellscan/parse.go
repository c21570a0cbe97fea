package shellscan

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

const (
	maxScriptBytes  = 256 << 10 // limits the parser's recursion
	maxSyntaxErrors = 8
)

// parse replaces each line that has a syntax error with Unknown, so that a placeholder such as
// <token> does not hide the rest of the script. It returns the errors of those lines in skipped.
func parse(script string) (_ *syntax.File, skipped []syntax.ParseError, firstErr error) {
	if len(script) > maxScriptBytes {
		return nil, nil, errTooComplex
	}
	lines := slices.Collect(strings.Lines(script))
	for range maxSyntaxErrors + 1 {
		file, err := syntax.NewParser().Parse(strings.NewReader(strings.Join(lines, "")), "")
		if err == nil {
			return file, skipped, nil
		}
		firstErr = cmp.Or(firstErr, err)
		parseErr, ok := errors.AsType[syntax.ParseError](err)
		i := int(parseErr.Pos.Line()) - 1
		if !ok || i < 0 || i >= len(lines) {
			break
		}
		skipped = append(skipped, parseErr)
		ending := "\n"
		if strings.HasSuffix(lines[i], "\\\n") {
			ending = " \\\n"
		}
		lines[i] = Unknown + ending
	}
	return nil, nil, firstErr
}
