package importsource

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// This file matches the files of a repository against the path in an hf:// URL.

// AllFiles is the path that selects every file of a repository.
const AllFiles = "**"

const wildcards = "*?["

// LiteralPrefix returns the leading elements of r.Subpath that have no wildcards.
func (r Repo) LiteralPrefix() string {
	text := r.Subpath
	if i := strings.IndexAny(text, wildcards); i >= 0 {
		text = text[:strings.LastIndex(text[:i], "/")+1]
	}
	return strings.TrimSuffix(text, "/")
}

// Select returns a function that reports whether r.Subpath selects a file. A directory selects all
// files below it. If files has an entry with exactly that path, the path is not a pattern.
func (r Repo) Select(files []string) (func(file string) bool, error) {
	isNamed := func(file string) bool {
		return file == r.Subpath || strings.HasPrefix(file, strings.TrimSuffix(r.Subpath, "/")+"/")
	}
	if slices.ContainsFunc(files, isNamed) {
		return isNamed, nil
	}
	pattern, err := compileGlob(r.Subpath)
	if err != nil {
		return nil, err
	}
	return pattern.MatchString, nil
}

// compileGlob returns an expression for the paths that match glob, and for all paths below them. The
// syntax is that of HfFileSystem.glob. It differs from path.Match, which has no "**", negates with "^"
// and rejects an unclosed bracket.
func compileGlob(glob string) (*regexp.Regexp, error) {
	var expr strings.Builder
	elements := strings.Split(glob, "/")
	for i, element := range elements {
		last := i == len(elements)-1
		switch {
		case element == "**" && !last:
			expr.WriteString(`(?:.+/)?`)
		case element == "**", element == "" && last: // a trailing slash matches only directories
			expr.WriteString(`.+`)
		case strings.Contains(element, "**"):
			return nil, errors.New("** must be a whole element of the path")
		case last:
			expr.WriteString(translateElement(element) + `(?:/.+)?`)
		default:
			expr.WriteString(translateElement(element) + "/")
		}
	}
	return regexp.Compile(`(?s)^` + expr.String() + `$`)
}

// translateElement converts one element of a glob to a regular expression.
func translateElement(element string) string {
	var expr strings.Builder
	for rest := []rune(element); len(rest) > 0; {
		c := rest[0]
		rest = rest[1:]
		class, length := "", 0
		if c == '[' {
			class, length = translateClass(rest)
		}
		switch {
		case length > 0:
			expr.WriteString(class)
			rest = rest[length:]
		case c == '*':
			expr.WriteString(`[^/]*`)
		case c == '?':
			expr.WriteString(`[^/]`)
		default:
			expr.WriteString(regexp.QuoteMeta(string(c)))
		}
	}
	return expr.String()
}

// translateClass converts the character class at the start of text, which follows an opening bracket.
// length includes the closing bracket, and is 0 if the class is not closed.
func translateClass(text []rune) (expr string, length int) {
	start := 0
	if len(text) > 0 && text[0] == '!' {
		start, expr = 1, "^/"
	}
	for i := start; i < len(text); i++ {
		if text[i] == ']' && i > start {
			if expr == "" { // the class has only reversed ranges, and no path contains a NUL byte
				expr = `\x00`
			}
			return "[" + expr + "]", i + 1
		}
		low, high := text[i], text[i]
		if i+2 < len(text) && text[i+1] == '-' && text[i+2] != ']' {
			high = text[i+2]
			i += 2
		}
		if low <= high {
			expr += fmt.Sprintf(`\x{%x}-\x{%x}`, low, high)
		}
	}
	return "", 0
}
