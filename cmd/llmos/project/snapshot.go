package project

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// Limits of a snapshot. Every task gets its own copy, so data belongs in an input.
const (
	DefaultMaxBytes = 1 << 30
	MaxEntries      = 50_000
	maxPathsInError = 5
)

// Snapshot is the selection of a directory's files that is uploaded with a job.
type Snapshot struct {
	Listing      *dirtree.Listing
	Files, Bytes int64
	Credentials  []string // omitted paths that look like credentials
	Unsupported  []string // omitted links that lead nowhere, sockets, pipes and devices
	Forced       []string // required files that git ignores

	ignored         []string // the topmost paths that ignore rules omit; a directory ends in a slash
	credentialDirs  []string // the directories in Credentials
	omittedLinks    []omittedLink
	emptySubmodules []string
	lfsPointers     []string
	warnings        []string // about git and the ignore files
}

// Hash builds the snapshot's manifest. It reads only the files that have changed since this user last
// hashed the directory. If onRead is not nil, onRead receives the size of each read.
func (s *Snapshot) Hash(ctx context.Context, onRead func(bytes int64)) (*chunk.LocalFiles, error) {
	files, err := s.Listing.Hash(ctx, onRead)
	if err != nil {
		return nil, err
	}
	return files, checkReadable(s.Listing)
}

// checkReadable returns an error if a listing lacks a file, because a job may need any part of its code.
func checkReadable(l *dirtree.Listing) error {
	if unreadable := l.Unreadable(); len(unreadable) > 0 {
		name := strings.TrimPrefix(unreadable[0].Path, chunk.SnapshotName+"/")
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot upload %s from the working directory: %w", name, unreadable[0].Err).
			Hint("grant access with chmod u+rX, or add the path to %s", IgnoreFile)
	}
	return nil
}

// Notices returns a message for each kind of omission that the user should know about.
func (s *Snapshot) Notices() []string {
	notices := slices.Clone(s.warnings)
	add := func(format string, paths []string, args ...any) {
		if len(paths) > 0 {
			notices = append(notices, fmt.Sprintf(format, append([]any{humanize.TruncatedList(paths, maxPathsInError)}, args...)...))
		}
	}
	if len(s.ignored) > 0 {
		notices = append(notices, describeIgnored(s.ignored))
	}
	if len(s.Credentials) > 0 {
		line := escapePattern(s.Credentials[0])
		if slices.Contains(s.credentialDirs, s.Credentials[0]) {
			line += "/FILE"
		}
		add("not uploading what looks like credentials: %s; use llmos secret, or add the line !%s to %s", s.Credentials, line, IgnoreFile)
	}
	if len(s.omittedLinks) > 0 {
		var names []string
		for _, link := range s.omittedLinks {
			names = append(names, link.name)
		}
		add("not uploading links whose targets are excluded: %s; to upload %s, add the line !/%s to %s", names, names[0], escapePattern(s.omittedLinks[0].include), IgnoreFile)
	}
	add("not uploading special files, and links to missing paths outside the directory: %s", s.Unsupported)
	add("uploading files that git ignores, because the job needs them: %s", s.Forced)
	add("uploading empty directories for submodules that are not initialized: %s; to get their files, run: git submodule update --init --recursive", s.emptySubmodules)
	add("uploading Git LFS pointers instead of the files' content: %s; to get the content, run: git lfs pull", s.lfsPointers)
	return notices
}

// describeIgnored names the ignored paths. The paths near the top come first, and directories precede
// files, because a job most often lacks such a directory.
func describeIgnored(paths []string) string {
	const maxShown = 20
	depth := func(name string) int { return strings.Count(strings.TrimSuffix(name, "/"), "/") }
	fileRank := func(name string) int {
		if strings.HasSuffix(name, "/") {
			return 0
		}
		return 1
	}
	paths = slices.SortedFunc(slices.Values(paths), func(a, b string) int {
		return cmp.Or(depth(a)-depth(b), fileRank(a)-fileRank(b), strings.Compare(a, b))
	})
	return fmt.Sprintf("not uploading ignored paths: %s; to upload %s, add the line !/%s to %s",
		humanize.TruncatedList(paths, maxShown), paths[0], escapePattern(paths[0]), IgnoreFile)
}

// Options modify the selection of a snapshot. Paths are slash-separated and relative to the snapshot.
type Options struct {
	MaxBytes int64
	// Required lists files that are included even if git ignores them. All other rules still apply.
	Required []string
	// Keep, if set, must return true for a path and each of its parents for the path to be considered.
	Keep func(name string) bool
	// Task is set if the directory is in the private directory of a task.
	Task *TaskDir
}

// List selects the files of a snapshot of dir. It returns an error if the files exceed o.MaxBytes or
// MaxEntries.
func List(ctx context.Context, dir string, o Options) (*Snapshot, error) {
	if info, err := os.Stat(dir); err != nil || !info.IsDir() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the working directory %s does not exist on this machine", dir).
			Hint("to use a directory that exists only on the nodes, give its absolute path")
	}
	selector := newSelector(ctx, dir, o)
	s := selector.snapshot
	var err error
	s.Listing, err = dirtree.Local(dir).Walk(ctx, chunk.SnapshotName, selector.skip)
	if err := cmp.Or(selector.err, err); err != nil {
		return nil, err
	}
	if err := checkReadable(s.Listing); err != nil {
		return nil, err
	}
	if !selector.truncated {
		kept := selector.review(s.Listing.Entries[1:])
		s.Listing.Keep(func(e *dirtree.ListedEntry) bool { return kept[e.Path] != nil })
	}
	// Omitted files, such as caches and the probe for a shared directory, change the times of their directories.
	for _, e := range s.Listing.Entries {
		if e.Mode.IsDir() {
			e.Modified = 0
		}
	}
	entries := s.Listing.Entries[1:]
	sizes := map[string]usage{}
	for _, e := range entries {
		if e.Mode.IsRegular() {
			s.Files++
			s.Bytes += e.Size
		}
		top, _, _ := strings.Cut(e.Path, "/")
		sizes[top] = usage{sizes[top].entries + 1, sizes[top].bytes + e.Size}
	}
	if s.Bytes > o.MaxBytes || len(entries) > MaxEntries {
		return s, tooLargeError(dir, sizes, s.Bytes > o.MaxBytes, o.MaxBytes)
	}
	return s, ctx.Err()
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
