package chunk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// This file lists a file or directory that a user pushes. The files belong to that user, so
// symbolic links are followed to any target. Only links to a directory in the same tree are kept as
// links. Listing reads no file data and takes about 60 MiB of memory per million files.
//
// Do not use a Listing for task output, because a task could link to another user's files. Source
// applies stricter rules for that case.

const (
	maxListingDepth     = 500            // nested directories
	maxListingEntries   = 20_000_000     // entries in one listing
	maxListingNameBytes = int64(1) << 31 // total bytes of all names
)

// UnsupportedFileError reports why a file or directory cannot be pushed. Retrying does not help.
type UnsupportedFileError struct{ Path, Reason, Hint string }

func (e *UnsupportedFileError) Error() string { return e.Path + " " + e.Reason }

// ListingEntry is a file, directory or symbolic link in a Listing.
type ListingEntry struct {
	Path     string // slash-separated; the first element is the name of the listing
	Mode     fs.FileMode
	Size     int64 // in bytes; zero except for files
	Link     string
	modified int64
}

// Listing is a list of the entries of a file tree. Each directory is followed by its contents,
// sorted by name.
type Listing struct {
	rootPath    string // path of the root on disk
	names       []byte
	entries     []compactEntry
	hasSymlinks bool
	depth       int
}

// compactEntry is the memory-efficient form of a ListingEntry.
type compactEntry struct {
	size       int64
	modified   int64
	nameOffset uint32 // start of the name in Listing.names
	parent     int32  // index of the parent directory; the root is its own parent
	nameLen    uint16
	linkLen    uint16 // length of the link target, which follows the name in Listing.names
	mode       fs.FileMode
}

// ListTree lists the file or directory at top, using name as the name of the root entry. If skip is
// not nil, skip receives each path relative to top and reports whether to omit that path.
func ListTree(ctx context.Context, top, name string, skip func(path string, dir bool) bool) (*Listing, error) {
	return (&treeWalker{ctx: ctx, skip: skip}).list(top, name)
}

// ListTreeNoFollow is like ListTree, but lists every symbolic link under top as a link with its
// original target.
func ListTreeNoFollow(ctx context.Context, top, name string, skip func(path string, dir bool) bool) (*Listing, error) {
	return (&treeWalker{ctx: ctx, skip: skip, noFollow: true}).list(top, name)
}

func (w *treeWalker) list(top, name string) (*Listing, error) {
	w.Listing = &Listing{rootPath: top}
	info, err := statFollowingLinks(top)
	if err != nil {
		return nil, err
	}
	if !info.IsDir() {
		return w.Listing, w.appendFile(top, name, 0, info)
	}
	return w.Listing, w.walkDir(top, name, "", 0, info, nil)
}

// Len returns the number of entries, including the root.
func (l *Listing) Len() int { return len(l.entries) }

// HasSymlinks reports whether any entry is a symbolic link.
func (l *Listing) HasSymlinks() bool { return l.hasSymlinks }

// Depth returns the maximum nesting depth of directories.
func (l *Listing) Depth() int { return l.depth }

// EntryAt returns entry i.
func (l *Listing) EntryAt(i int) ListingEntry {
	e := l.entries[i]
	end := e.nameOffset + uint32(e.nameLen)
	return ListingEntry{Path: l.entryPath(i, l.entryName(0)), Mode: e.mode, Size: e.size, Link: string(l.names[end : end+uint32(e.linkLen)]), modified: e.modified}
}

func (l *Listing) entryName(i int) string {
	e := l.entries[i]
	return string(l.names[e.nameOffset : e.nameOffset+uint32(e.nameLen)])
}

func (l *Listing) entryPath(i int, top string) string {
	var parts []string
	for ; i != 0; i = int(l.entries[i].parent) {
		parts = append(parts, l.entryName(i))
	}
	parts = append(parts, top)
	slices.Reverse(parts)
	return strings.Join(parts, "/")
}

// ParentIndex returns the index of the directory that contains entry i.
func (l *Listing) ParentIndex(i int) int { return int(l.entries[i].parent) }

// DiskPath returns the path of entry i on disk.
func (l *Listing) DiskPath(i int) string { return l.entryPath(i, l.rootPath) }

// Open opens the file of entry i for reading.
func (l *Listing) Open(i int) (*os.File, error) {
	f, err := os.OpenFile(l.DiskPath(i), os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, describePathError(l.DiskPath(i), err)
	}
	return f, nil
}

// HasChanged reports whether the file of entry i has disappeared, or has changed in size or
// modification time, since the file was listed.
func (l *Listing) HasChanged(i int) bool {
	e := l.entries[i]
	info, err := os.Stat(l.DiskPath(i))
	return err != nil || info.Size() != e.size || info.ModTime().UnixNano() != e.modified
}

func (l *Listing) appendEntry(name, link string, e compactEntry) error {
	if len(l.entries) >= maxListingEntries || int64(len(l.names)+len(name)+len(link)) > maxListingNameBytes {
		return &UnsupportedFileError{l.rootPath, fmt.Sprintf("has more than %d files and directories", maxListingEntries), "push the subdirectories separately"}
	}
	e.nameOffset, e.nameLen, e.linkLen = uint32(len(l.names)), uint16(len(name)), uint16(len(link))
	l.names = append(append(l.names, name...), link...)
	l.entries = append(l.entries, e)
	l.hasSymlinks = l.hasSymlinks || link != ""
	return nil
}

func (l *Listing) appendFile(at, name string, parent int32, info fs.FileInfo) error {
	switch mode := info.Mode(); {
	case mode.IsRegular():
		return l.appendEntry(name, "", compactEntry{parent: parent, size: info.Size(), modified: info.ModTime().UnixNano(), mode: listedPerm(at, info)})
	case mode&fs.ModeNamedPipe != 0:
		return &UnsupportedFileError{at, "is a named pipe", "skip the file with --exclude"}
	case mode&fs.ModeSocket != 0:
		return &UnsupportedFileError{at, "is a socket", "skip the file with --exclude"}
	}
	return &UnsupportedFileError{at, "is a device file", "skip the file with --exclude"}
}

// treeWalker builds a Listing by walking a directory tree.
type treeWalker struct {
	*Listing
	ctx          context.Context
	skip         func(string, bool) bool
	noFollow     bool
	ancestors    []fs.FileInfo // directories on the current path
	resolvedRoot string        // real path of the directory most recently entered through a link, or of the root
}

// walkDir lists the directory at path at, recursively. below is the path relative to the root, and
// in is the index of the parent entry. resolved is the directory's real path, or nil for the root
// and for a directory reached through a link.
func (w *treeWalker) walkDir(at, name, below string, in int32, info fs.FileInfo, resolved *string) error {
	if len(w.ancestors) == maxListingDepth {
		return &UnsupportedFileError{at, fmt.Sprintf("is nested more than %d directories deep", maxListingDepth), "skip the directory with --exclude"}
	}
	if resolved == nil {
		resolvedPath, err := filepath.EvalSymlinks(at)
		if err != nil {
			return describePathError(at, err)
		}
		was := w.resolvedRoot
		w.resolvedRoot, resolved = resolvedPath, &resolvedPath
		defer func() { w.resolvedRoot = was }()
	}
	w.ancestors = append(w.ancestors, info)
	defer func() { w.ancestors = w.ancestors[:len(w.ancestors)-1] }()
	w.depth = max(w.depth, len(w.ancestors))
	me := int32(len(w.entries))
	if err := w.appendEntry(name, "", compactEntry{parent: in, modified: info.ModTime().UnixNano(), mode: listedPerm(at, info) | fs.ModeDir}); err != nil {
		return err
	}
	d, err := os.Open(at)
	if err != nil {
		return describePathError(at, err)
	}
	names, err := d.Readdirnames(-1)
	d.Close()
	if err != nil {
		return describePathError(at, err)
	}
	slices.Sort(names)
	for _, n := range names {
		if err := w.ctx.Err(); err != nil {
			return err
		}
		if err := w.walkEntry(at+"/"+n, n, path.Join(below, n), me, *resolved); err != nil {
			return err
		}
	}
	return nil
}

func (w *treeWalker) walkEntry(at, name, below string, in int32, resolved string) error {
	info, err := os.Lstat(at)
	if err != nil {
		return describePathError(at, err)
	}
	link := info.Mode()&fs.ModeSymlink != 0
	if w.skip != nil && w.skip(below, info.IsDir()) {
		return nil
	}
	if link && w.noFollow {
		text, err := os.Readlink(at)
		if err != nil {
			return describePathError(at, err)
		}
		return w.appendEntry(name, text, compactEntry{parent: in, mode: fs.ModeSymlink})
	}
	if link {
		if info, err = statFollowingLinks(at); err != nil {
			return err
		}
		if w.skip != nil && info.IsDir() && w.skip(below, true) {
			return nil
		}
	}
	if !info.IsDir() {
		return w.appendFile(at, name, in, info)
	}
	if !link {
		resolvedPath := resolved + "/" + name
		return w.walkDir(at, name, below, in, info, &resolvedPath)
	}
	if slices.ContainsFunc(w.ancestors, func(f fs.FileInfo) bool { return os.SameFile(f, info) }) {
		return &UnsupportedFileError{at, "is a symbolic link to one of its parent directories, which creates a loop", "skip the link with --exclude"}
	}
	if text := w.internalLinkTarget(at, resolved, info); text != "" {
		return w.appendEntry(name, text, compactEntry{parent: in, mode: fs.ModeSymlink})
	}
	return w.walkDir(at, name, below, in, info, nil)
}

// internalLinkTarget returns the relative target to record for a link to a directory in the same
// tree. The result is empty if the link points outside the tree.
func (w *treeWalker) internalLinkTarget(at, resolved string, to fs.FileInfo) string {
	resolvedPath, err := filepath.EvalSymlinks(at)
	if err != nil || !isWithinDir(resolvedPath, w.resolvedRoot) {
		return ""
	}
	text, err := os.Readlink(at)
	if err != nil {
		return ""
	}
	target := path.Join(resolved, text)
	if info, err := os.Lstat(target); !path.IsAbs(text) && isWithinDir(target, w.resolvedRoot) && err == nil && (info.Mode()&fs.ModeSymlink != 0 || os.SameFile(info, to)) {
		return path.Clean(text) // keep the original target, which may itself be a link
	}
	if text, err = filepath.Rel(resolved, resolvedPath); err != nil {
		return ""
	}
	return text
}

func isWithinDir(resolvedPath, tree string) bool {
	return resolvedPath == tree || strings.HasPrefix(resolvedPath, tree+"/")
}

// statFollowingLinks is os.Stat with user-facing errors for dangling and circular links.
func statFollowingLinks(at string) (fs.FileInfo, error) {
	info, err := os.Stat(at)
	if err == nil {
		return info, nil
	}
	if text, lerr := os.Readlink(at); lerr == nil {
		switch {
		case errors.Is(err, syscall.ELOOP):
			return nil, &UnsupportedFileError{at, "is a symbolic link that creates a loop", "skip the link with --exclude"}
		case errors.Is(err, fs.ErrNotExist):
			return nil, &UnsupportedFileError{at, "is a symbolic link to " + text + ", which does not exist", "skip the link with --exclude"}
		}
	}
	return nil, describePathError(at, err)
}

func describePathError(at string, err error) error {
	switch {
	case errors.Is(err, fs.ErrPermission):
		return &UnsupportedFileError{at, "cannot be read: permission denied", "if you own the path, grant access with chmod u+rX; otherwise, skip it with --exclude"}
	case errors.Is(err, fs.ErrNotExist):
		return &UnsupportedFileError{at, "does not exist", "check the path"}
	}
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		err = pathErr.Err
	}
	return &UnsupportedFileError{at, "cannot be read: " + err.Error(), "check the disk that stores the path"}
}
