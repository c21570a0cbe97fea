package project

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/humanize"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

// Limits of a snapshot. Every task gets its own copy, so data belongs in an input.
const (
	DefaultMaxBytes = 1 << 30
	MaxEntries      = 50_000
	maxPathsInError = 5
)

// contentName is the name of a snapshot's root. It is fixed, so that the digest depends only on the
// files.
const contentName = "code"

// Snapshot is the selection of a directory's files that is uploaded with a job.
type Snapshot struct {
	Listing      *chunk.Listing
	Files, Bytes int64
	Credentials  []string // omitted paths that look like credentials
	Unsupported  []string // omitted broken links, sockets, pipes and devices
	Forced       []string // required files that git ignores
}

// Notices returns a message for each kind of omission that the user should know about.
func (s *Snapshot) Notices() (notices []string) {
	if len(s.Credentials) > 0 {
		notices = append(notices, fmt.Sprintf("not uploading what looks like credentials: %s; use llmos secret, or add the line !%s to %s",
			humanize.TruncatedList(s.Credentials, maxPathsInError), s.Credentials[0], IgnoreFile))
	}
	if len(s.Unsupported) > 0 {
		notices = append(notices, "not uploading broken links and special files: "+humanize.TruncatedList(s.Unsupported, maxPathsInError))
	}
	if len(s.Forced) > 0 {
		notices = append(notices, "uploading files that git ignores, because the job needs them: "+humanize.TruncatedList(s.Forced, maxPathsInError))
	}
	return notices
}

// Options modify the selection of a snapshot. Paths are slash-separated and relative to the snapshot.
type Options struct {
	MaxBytes int64
	// Required lists files that are included even if git ignores them. All other rules still apply.
	Required []string
	// Keep, if set, must return true for a path and each of its parents for the path to be considered.
	Keep func(name string) bool
}

// List selects the files of a snapshot of dir. It returns an error if the files exceed o.MaxBytes or
// MaxEntries.
func List(ctx context.Context, dir string, o Options) (*Snapshot, error) {
	maxBytes := o.MaxBytes
	if info, err := os.Stat(dir); err != nil || !info.IsDir() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the working directory %s does not exist on this machine", dir).
			Hint("to use a directory that exists only on the nodes, give its absolute path")
	}
	s, rules := &Snapshot{}, newIgnoreRules(dir)
	rules.required = o.Required
	sizes, entries := map[string]usage{}, 0
	verdicts := map[string]bool{} // ListTree asks twice about a link to a directory
	skip := func(name string, _ bool) bool {
		if o.Keep != nil && !o.Keep(name) {
			return true
		}
		if skipped, seen := verdicts[name]; seen || entries > 4*MaxEntries { // enough to find the largest paths
			return skipped || !seen
		}
		clear(verdicts)
		info, ok := s.admit(rules, dir, name)
		if verdicts[name] = !ok; !ok {
			return true
		}
		entries++
		u := usage{entries: 1}
		if !info.IsDir() {
			u.bytes, s.Files, s.Bytes = info.Size(), s.Files+1, s.Bytes+info.Size()
		}
		top, _, _ := strings.Cut(name, "/")
		sizes[top] = usage{sizes[top].entries + u.entries, sizes[top].bytes + u.bytes}
		return false
	}
	var err error
	s.Listing, err = chunk.ListTree(ctx, dir, contentName, skip)
	if unsupported, ok := errors.AsType[*chunk.UnsupportedFileError](err); ok {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot upload the working directory: %w", unsupported).Hint("add the path to %s", IgnoreFile)
	}
	if err == nil && (s.Bytes > maxBytes || entries > MaxEntries) {
		err = tooLargeError(dir, sizes, s.Bytes > maxBytes, maxBytes)
	}
	return s, err
}

// admit reports whether a snapshot includes an entry, and records an omission that the user should
// know about.
func (s *Snapshot) admit(rules *ignoreRules, dir, name string) (fs.FileInfo, bool) {
	info, err := os.Stat(filepath.Join(dir, name))
	if err != nil {
		if info, err = os.Lstat(filepath.Join(dir, name)); err != nil {
			return nil, false // the entry was deleted
		}
	}
	switch v := rules.classify(name, info); {
	case v == ignore:
	case v == omitCredential:
		s.Credentials = append(s.Credentials, name)
	case !info.IsDir() && !info.Mode().IsRegular():
		s.Unsupported = append(s.Unsupported, name)
	default:
		if rules.ignored[name] && !info.IsDir() {
			s.Forced = append(s.Forced, name)
		}
		return info, true
	}
	return nil, false
}

type usage struct{ entries, bytes int64 }

// tooLargeError returns the error for a snapshot that exceeds a limit. sizes has the usage of each
// top-level entry.
func tooLargeError(dir string, sizes map[string]usage, tooManyBytes bool, maxBytes int64) error {
	limit, measure := fmt.Sprintf("%d files", MaxEntries), func(u usage) int64 { return u.entries }
	if tooManyBytes {
		limit, measure = humanize.CompactBytes(maxBytes), func(u usage) int64 { return u.bytes }
	}
	names := slices.SortedFunc(maps.Keys(sizes), func(a, b string) int {
		return cmp.Or(cmp.Compare(measure(sizes[b]), measure(sizes[a])), cmp.Compare(a, b))
	})
	var largest []string
	for _, name := range names[:min(len(names), maxPathsInError)] {
		if u := sizes[name]; tooManyBytes {
			largest = append(largest, fmt.Sprintf("%s (%s)", name, humanize.CompactBytes(u.bytes)))
		} else {
			largest = append(largest, fmt.Sprintf("%s (%s)", name, humanize.Plural(u.entries, "file")))
		}
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the working directory %s was not uploaded, because it exceeds the limit of %s; the largest paths are %s", dir, limit, strings.Join(largest, ", ")).
		Hint("add the line %s to the file %s; pass large data to the job as an input, after: llmos data push PATH NAME", path.Join("/", names[0]), IgnoreFile)
}

// IsHomeOrAbove reports whether dir is the directory home or one of its parents.
func IsHomeOrAbove(dir, home string) bool {
	info, err := os.Stat(dir)
	for at := cmp.Or(home, string(filepath.Separator)); err == nil; at = filepath.Dir(at) {
		if other, err := os.Stat(at); err == nil && os.SameFile(info, other) {
			return true
		} else if at == filepath.Dir(at) {
			break
		}
	}
	return false
}
