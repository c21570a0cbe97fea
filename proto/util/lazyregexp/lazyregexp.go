// Package lazyregexp compiles regular expressions on first use. The llmos binary starts for every
// task, and compiling all expressions at initialization took 10% of the startup time.
package lazyregexp

import (
	"regexp"
	"sync"
)

// New returns a function that compiles text on the first call. That function panics if text is not
// a valid expression.
func New(text string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(text) })
}
