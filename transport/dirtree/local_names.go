package dirtree

import (
	"cmp"
	"runtime"
	"strconv"
	"strings"
	"unicode/utf8"

	"llmos/proto/util/lazyregexp"
)

// Content uses POSIX paths on every platform. This file detects the paths that macOS or Windows
// cannot store, or would store under another name.

// LocalNameError reports a path of the content that this platform cannot store.
type LocalNameError struct{ Path, Reason string }

func (e *LocalNameError) Error() string { return strconv.Quote(e.Path) + " " + e.Reason }

// CheckLocalNames returns a *LocalNameError if this platform cannot store an entry of the tree.
func (t *Tree) CheckLocalNames() error { return checkEntriesOn(runtime.GOOS, t.Entries) }

// CheckLocalName returns a *LocalNameError if this platform cannot store the slash-separated path p.
func CheckLocalName(p string) error { return checkPathOn(runtime.GOOS, p) }

// localNameKey returns the same key for all paths that name the same file on this platform.
func localNameKey(p string) string { return nameKeyOn(runtime.GOOS, p) }

func nameKeyOn(goos, p string) string {
	if goos == "linux" {
		return p
	}
	return strings.ToUpper(p)
}

func checkEntriesOn(goos string, entries []Entry) error {
	if goos == "linux" {
		return nil
	}
	seen := make(map[string]string, len(entries))
	for _, e := range entries {
		if err := cmp.Or(checkPathOn(goos, e.Path), checkPathOn(goos, e.Link)); err != nil {
			return err
		}
		key := nameKeyOn(goos, e.Path)
		if other, found := seen[key]; found {
			return &LocalNameError{e.Path, "differs from " + strconv.Quote(other) + " only in case, which this system ignores"}
		}
		seen[key] = e.Path
	}
	return nil
}

// invalidOnWindows matches a name with a forbidden character, a name that ends in a dot or a space,
// and the name of a device.
var invalidOnWindows = lazyregexp.New(`[<>:"\\|?*\x00-\x1f]|[. ]$|^(?i:con|prn|aux|nul|conin\$|conout\$|(com|lpt)[1-9¹²³]) *(\.|$)`)

func checkPathOn(goos, p string) error {
	if goos != "windows" {
		return nil
	}
	for name := range strings.SplitSeq(p, "/") {
		if name != "." && name != ".." && (invalidOnWindows().MatchString(name) || !utf8.ValidString(name)) {
			return &LocalNameError{p, "is not a valid file name on Windows"}
		}
	}
	return nil
}
