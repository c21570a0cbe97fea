package dirtree

import (
	"fmt"
	"path"
	"strings"

	"github.com/go-git/go-git/v5/plumbing/format/gitignore"
)

// NewExcludeFilter returns a function that reports whether patterns exclude a path. The patterns
// use .gitignore syntax: the last matching pattern wins, and a leading "!" includes a path again.
// The function is nil if there are no patterns.
//
// The matcher in cmd/llmos/project follows git exactly, and cannot replace this one. Here, ? matches
// a character instead of a byte, a leading # starts no comment, and !dir/ includes the files in dir.
// Released commands with --exclude depend on those rules.
func NewExcludeFilter(patterns []string) (skip func(path string, dir bool) bool, err error) {
	if len(patterns) == 0 {
		return nil, nil
	}
	var all []gitignore.Pattern
	for _, p := range patterns {
		if strings.Trim(p, "/! ") == "" {
			return nil, fmt.Errorf("%q is an empty pattern", p)
		}
		for part := range strings.SplitSeq(p, "/") {
			if _, err := path.Match(part, ""); err != nil {
				return nil, fmt.Errorf("%q is not a valid pattern: %w", p, err)
			}
		}
		all = append(all, gitignore.ParsePattern(p, nil))
	}
	matcher := gitignore.NewMatcher(all)
	return func(path string, dir bool) bool { return matcher.Match(strings.Split(path, "/"), dir) }, nil
}
