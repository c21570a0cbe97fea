package dirtree

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"llmos/transport/chunk"
)

// This file writes the entries of a tree into a directory. Each entry goes into a directory that the extractor has
// created or checked, so no write follows a symbolic link.

// Owner is the owner of files.
type Owner struct{ UID, GID int }

// OwnerOrNil returns nil for a negative uid.
func OwnerOrNil(uid, gid int) *Owner {
	if uid < 0 {
		return nil
	}
	return &Owner{uid, gid}
}

// A Placement tells how ExtractOptions.Place has provided a file.
type Placement int

const (
	// NotPlaced makes the extractor copy the data.
	NotPlaced Placement = iota
	// Placed makes the extractor set the file's owner, permissions and time.
	Placed
	// Linked means that the file has other users, so its owner, permissions and time stay.
	Linked
)

// ExtractOptions configures Tree.Extract.
type ExtractOptions struct {
	Owner *Owner // of the new entries; nil for the user of the process
	// Place, if set, can create a file at the path dst in a faster way than a copy. Calls are concurrent.
	Place func(e *Entry, dst string) (Placement, error)
	// OnRead, if set, is called once the extractor needs no more data from a file of a manifest.
	OnRead func(c Content, file int)

	// Update lets the entries exist. Each entry atomically replaces the existing file or link, and a deletion
	// removes it.
	Update bool
	// With Update, IsCurrent reports whether an existing regular file has the data of e. Calls are concurrent.
	IsCurrent func(e *Entry, data *Reader) bool
	// With Update, Delete removes the paths that the tree lacks, apart from mount points.
	Delete bool
	// Replace lets an entry replace a directory that is not empty. Delete implies Replace.
	Replace bool
	// IsUpperLayer writes the deletions and the attributes of an overlay's upper layer, which must not be mounted.
	IsUpperLayer bool
}

type extractor struct {
	ExtractOptions
	root *os.Root

	inheritedMode fs.FileMode // the setgid bit of an existing destination, unless the tree has set it
	keptInodes    sync.Map    // of the current files that have other hard links
}

// Extract creates the file or directory dest. An existing directory keeps its own attributes. Extract does not sync
// the files. After an error, the caller deletes a new destination.
func (t *Tree) Extract(ctx context.Context, dest string, o ExtractOptions) error {
	if err := errors.Join(t.validate(), t.CheckLocalNames()); err != nil {
		return err
	}
	// The entries are relative to the parent of a single file.
	entries, dir := t.Entries, dest
	if !t.IsDir() {
		entries, dir = []Entry{t.Entries[0]}, filepath.Dir(dest)
		entries[0].Path = filepath.Base(dest)
		o = o.forSingleFile(&t.Entries[0])
	}
	existing, err := os.Lstat(dest)
	keepsTop := err == nil && existing.IsDir()
	if t.IsDir() && !keepsTop {
		if err := replaceWithDir(dest, o.Update); err != nil {
			return err
		}
		o.Update = false
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	x := &extractor{ExtractOptions: o, root: root}
	if !t.IsDir() {
		return x.createFiles(ctx, entries)
	}
	if keepsTop {
		x.inheritedMode = existing.Mode() & fs.ModeSetgid &^ entries[0].Mode
		return WithWritableDir(dest, func() error { return x.extract(ctx, entries[1:]) })
	}
	if err := x.extract(ctx, entries[1:]); err != nil {
		return err
	}
	return x.setAttributes(root, ".", &entries[0])
}

// forSingleFile returns options whose functions get the tree's own entry, which has the path ".".
func (o ExtractOptions) forSingleFile(file *Entry) ExtractOptions {
	if place := o.Place; place != nil {
		o.Place = func(_ *Entry, dst string) (Placement, error) { return place(file, dst) }
	}
	if isCurrent := o.IsCurrent; isCurrent != nil {
		o.IsCurrent = func(_ *Entry, data *Reader) bool { return isCurrent(file, data) }
	}
	return o
}

func replaceWithDir(name string, mayExist bool) error {
	if mayExist {
		_ = os.Remove(name) // Mkdir reports a failure
	}
	return os.Mkdir(name, 0o700)
}

func (x *extractor) extract(ctx context.Context, entries []Entry) error {
	w := &writer{extractor: x}
	defer w.close()
	err := w.forEach(ctx, slices.All(entries), (*Entry).isDir, w.createDir)
	if err == nil {
		err = x.createFiles(ctx, entries)
	}
	if err == nil { // links come last, so that no other entry can be below one
		err = w.forEach(ctx, slices.All(entries), func(e *Entry) bool { return !e.isDir() && !e.Mode.IsRegular() }, w.createLinkOrDeletion)
	}
	if err == nil && x.Update && x.Delete {
		err = deleteUnlisted(x.root.Name(), entries)
	}
	if err != nil {
		return err
	}
	return w.forEach(ctx, slices.Backward(entries), (*Entry).isDir, w.finishDir) // a directory can be read-only
}

func (e *Entry) isDir() bool { return e.Mode.IsDir() }

// createFiles writes the regular files on several cores. One goroutine reads all entries of a pack.
func (x *extractor) createFiles(ctx context.Context, entries []Entry) error {
	type group struct {
		content Content
		file    int32
		link    string
	}
	var groups [][]Entry
	var links []Entry
	positions := map[group]int{}
	firstLinks := map[group]string{}
	for _, e := range entries {
		if !e.Mode.IsRegular() {
			continue
		}
		if inode := (group{content: e.Content, link: e.Link}); e.Link != "" && firstLinks[inode] != "" {
			e.Link = firstLinks[inode]
			links = append(links, e)
			continue
		} else if e.Link != "" {
			firstLinks[inode] = e.Path
		}
		at, exists := positions[group{content: e.Content, file: e.File}]
		if !exists {
			at = len(groups)
			positions[group{content: e.Content, file: e.File}] = at
			groups = append(groups, nil)
		}
		groups[at] = append(groups[at], e)
	}
	err := chunk.ForEachParallel(ctx, len(groups), func(i int, buf []byte) error {
		w := &writer{extractor: x, reader: Reader{data: buf[:0]}}
		defer w.close()
		if err := w.forEach(ctx, slices.All(groups[i]), nil, w.createFile); err != nil {
			return err
		}
		if e := groups[i][0]; x.OnRead != nil && e.Content != nil {
			x.OnRead(e.Content, int(e.File))
		}
		return nil
	})
	if err != nil {
		return err
	}
	w := &writer{extractor: x}
	defer w.close()
	return w.forEach(ctx, slices.All(links), nil, w.createHardLink)
}

// writer creates entries on one goroutine. Most entries are in the directory of the previous entry.
type writer struct {
	*extractor
	reader  Reader
	dirPath string
	dir     *os.Root
}

func (w *writer) close() {
	if w.dir != nil {
		_ = w.dir.Close()
		w.dir = nil
	}
}

// forEach calls do for the entries that satisfy include, with their base names and with w.dir as their directory.
func (w *writer) forEach(
	ctx context.Context, entries func(func(int, Entry) bool), include func(*Entry) bool, do func(e *Entry, name string) error,
) (err error) {
	var e Entry
	for _, e = range entries {
		if include != nil && !include(&e) {
			continue
		}
		if parent := parentOf(e.Path); w.dir == nil || w.dirPath != parent {
			w.close()
			w.dirPath = parent
			w.dir, err = w.root.OpenRoot(parent)
		}
		if err = cmp.Or(err, ctx.Err()); err == nil {
			err = do(&e, path.Base(e.Path))
		}
		if err != nil {
			return fmt.Errorf("%s: %w", e.Path, err)
		}
	}
	return nil
}

// diskPath returns the path of an entry of the open directory.
func (w *writer) diskPath(name string) string {
	return filepath.Join(w.root.Name(), filepath.FromSlash(w.dirPath), name)
}

func (w *writer) createDir(e *Entry, name string) error {
	if w.Update {
		info, err := w.dir.Lstat(name)
		if err == nil && info.IsDir() && !e.isOpaque() {
			if info.Mode().Perm()&0o700 != 0o700 { // the call fails for another user's directory, which may be writable
				_ = w.dir.Chmod(name, info.Mode()|0o700)
			}
			return nil
		}
		if err := removeTree(w.diskPath(name)); err != nil {
			return err
		}
	}
	return w.dir.Mkdir(name, 0o700)
}

func (w *writer) finishDir(e *Entry, name string) error {
	if w.Update && w.inheritedMode != 0 { // a directory keeps the bit that it has inherited from the destination
		if info, err := w.dir.Lstat(name); err == nil {
			e.Mode |= info.Mode() & w.inheritedMode
		}
	}
	err := w.setAttributes(w.dir, name, e)
	if w.Update && errors.Is(err, syscall.EPERM) { // another user's directory, such as a mount point, stays unchanged
		return nil
	}
	return err
}

func (x *extractor) setAttributes(dir *os.Root, name string, e *Entry) (err error) {
	if x.IsUpperLayer {
		err = writeOverlayXattrs(dir, name, e.Xattrs)
	}
	if err == nil && x.Owner != nil {
		err = dir.Lchown(name, x.Owner.UID, x.Owner.GID)
	}
	if err == nil {
		err = setModified(dir, name, e)
	}
	if err != nil {
		return err
	}
	return dir.Chmod(name, e.Mode&^fs.ModeType)
}

func setModified(dir *os.Root, name string, e *Entry) error {
	if e.Modified == 0 {
		return nil
	}
	return dir.Chtimes(name, time.Time{}, e.ModTime())
}

// replace calls create with the name of a new entry. In an update, that name is temporary.
func (w *writer) replace(name string, create func(name string) error) error {
	if !w.Update {
		return create(name)
	}
	temporary := TemporaryName(name)
	_ = w.dir.Remove(temporary) // an interrupted update can have left it
	err := create(temporary)
	if existing, statErr := w.dir.Lstat(name); err == nil && statErr == nil {
		err = w.makeReplaceable(name, existing)
	}
	if err == nil {
		err = w.dir.Rename(temporary, name)
	}
	if err != nil {
		_ = w.dir.Remove(temporary)
	}
	return err
}

func (w *writer) makeReplaceable(name string, existing fs.FileInfo) error {
	switch {
	case existing.IsDir() && (w.Delete || w.Replace):
		return removeTree(w.diskPath(name))
	case existing.IsDir():
		return w.dir.Remove(name)
	case !hasUnixModes && existing.Mode().IsRegular(): // Windows does not replace a read-only file
		_ = w.dir.Chmod(name, 0o600)
	}
	return nil
}

func (w *writer) createFile(e *Entry, name string) error {
	if w.Update && w.IsCurrent != nil {
		if info, err := w.dir.Lstat(name); err == nil && CanKeep(info, e) && w.IsCurrent(e, &w.reader) {
			return w.keepFile(e, name, info)
		}
	}
	return w.replace(name, func(name string) (err error) {
		placement := NotPlaced
		if w.Place != nil && e.Size > 0 && e.IsWholeFile() {
			placement, err = w.Place(e, w.diskPath(name))
		}
		switch {
		case err != nil || placement == Linked:
			return err
		case placement == Placed:
			return w.setAttributes(w.dir, name, e)
		}
		return w.copyFile(e, name)
	})
}

// keepFile completes an existing file that has the data of e.
func (w *writer) keepFile(e *Entry, name string, existing fs.FileInfo) error {
	if chunk.HasOtherLinks(existing) {
		var file ListedEntry
		file.describe(existing)
		// Only the first hard link of an entry gets here, so the other entry is a separate file now.
		if _, isTaken := w.keptInodes.LoadOrStore([2]uint64{file.Stat.Device, file.Stat.Inode}, true); isTaken {
			return w.replace(name, func(name string) error { return w.copyExisting(e.Path, e, name) })
		}
	}
	if hasAttributes(existing, e) {
		return nil
	}
	return w.setAttributes(w.dir, name, e)
}

// CanKeep reports whether an update can keep an existing file, provided that the file has the data of e. A change of
// attributes would also affect other hard links, which may be outside the destination.
func CanKeep(existing fs.FileInfo, e *Entry) bool {
	return existing.Mode().IsRegular() && existing.Size() == e.Size && (hasAttributes(existing, e) || !chunk.HasOtherLinks(existing))
}

func hasAttributes(info fs.FileInfo, e *Entry) bool {
	return (!hasUnixModes || info.Mode() == e.Mode) && (e.Modified == 0 || EncodeTime(info.ModTime()) == e.Modified)
}

func (w *writer) copyFile(e *Entry, name string) error {
	out, err := w.dir.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL|syscall.O_NONBLOCK, 0o600) // the last flag saves two calls
	if err != nil {
		return err
	}
	defer out.Close()
	w.reader.Open(e)
	sparse := chunk.NewSparseWriter(out)
	for at, end := e.Offset, e.Offset+e.Size; at < end; {
		data, err := (*fileReader)(&w.reader).bytesAt(at)
		if err != nil {
			return err
		}
		n, err := sparse.Write(data[:min(int64(len(data)), end-at)])
		if err != nil {
			return err
		}
		at += int64(n)
	}
	err = sparse.Finish()
	if err == nil && w.IsUpperLayer {
		err = writeOverlayXattrs(w.dir, name, e.Xattrs)
	}
	if err == nil && w.Owner != nil {
		err = out.Chown(w.Owner.UID, w.Owner.GID)
	}
	if err := errors.Join(err, out.Chmod(e.Mode), out.Close()); err != nil {
		return err
	}
	return setModified(w.dir, name, e)
}

// createHardLink links e to the file at e.Link. Where the file system has no hard links, it copies that file.
func (w *writer) createHardLink(e *Entry, name string) error {
	first, err := w.root.Lstat(e.Link)
	if existing, _ := w.dir.Lstat(name); err != nil || os.SameFile(first, existing) {
		return err
	}
	return w.replace(name, func(name string) error {
		err := w.root.Link(e.Link, joinPath(w.dirPath, name))
		if err == nil || errors.Is(err, fs.ErrExist) {
			return err
		}
		return w.copyExisting(e.Link, e, name)
	})
}

// copyExisting creates the file of e as a copy of the destination's file at the path from.
func (w *writer) copyExisting(from string, e *Entry, name string) error {
	in, err := w.root.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := w.dir.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	sparse := chunk.NewSparseWriter(out)
	_, err = io.Copy(sparse, in)
	if err := errors.Join(err, sparse.Finish(), out.Close()); err != nil {
		return err
	}
	return w.setAttributes(w.dir, name, e)
}

func (w *writer) createLinkOrDeletion(e *Entry, name string) error {
	if !e.IsSymlink() {
		if err := removeTree(w.diskPath(name)); err != nil || !w.IsUpperLayer {
			return err
		}
		return createWhiteout(w.dir, name)
	}
	if w.Update {
		if target, err := w.dir.Readlink(name); err == nil && filepath.ToSlash(target) == e.Link {
			return nil
		}
	}
	return w.replace(name, func(name string) error {
		if err := w.dir.Symlink(filepath.FromSlash(e.Link), name); err != nil || w.Owner == nil {
			return err
		}
		return w.dir.Lchown(name, w.Owner.UID, w.Owner.GID)
	})
}
