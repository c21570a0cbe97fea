package chunk

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"os"
	"path"
	"runtime"
	"strings"
	"sync"
)

// packExtractor extracts packs into a directory.
type packExtractor struct {
	name     string // the content's name; every entry must be under this directory
	uid, gid int    // owner of the extracted files; a negative uid leaves ownership unchanged
	root     *os.Root
	openDirs []openDir // directories on the current path, outermost first
	buf      []byte

	hasRecycledDirs bool // some directories exist before their entries are extracted
	recordBudget    int  // memory left for the list of entries; negative once the list is incomplete
}

// openDir is a directory that is being extracted. The final mode may forbid writing, so the mode is
// applied only when the directory is complete.
type openDir struct {
	path string
	mode fs.FileMode
	root *os.Root
}

// extractPacks extracts the packs that o selects into the existing directory dst. recycled is the
// result of takePacks. If done is not nil, done is called after each pack.
func (c *Content) extractPacks(ctx context.Context, dst string, o StageOptions, recycled map[int][]PartEntry, done func(file int) error) (err error) {
	top, err := os.OpenRoot(dst)
	if err != nil {
		return err
	}
	defer top.Close()
	u := &packExtractor{name: c.manifest.Name(), uid: o.UID, gid: o.GID, root: top, buf: make([]byte, MaxSize), hasRecycledDirs: recycled != nil}
	if o.Recycling != nil {
		u.recordBudget = maxPartsBytes
	}
	defer func() { err = errors.Join(err, u.closeDirs(0)) }()
	for i, pack := range c.readPacksAhead(o.Files, recycled) {
		entries := recycled[i]
		if entries != nil {
			err = u.completeRecycledPack(entries)
		} else {
			entries, err = u.extractPack(ctx, tar.NewReader(pack))
		}
		if err != nil {
			return fmt.Errorf("%s: %w", c.manifest.Entries[i].Path, err)
		}
		if o.Recycling != nil && u.recordBudget >= 0 {
			o.Recycling.record(c.manifest.packKey(i), entries)
		}
		if done != nil {
			if err := done(i); err != nil {
				return err
			}
		}
	}
	return nil
}

// readPacksAhead yields the index and a reader of each included pack. While the caller extracts one
// pack, another goroutine reads and verifies the first chunk of the next pack. For the small packs of
// a code snapshot, that chunk is the whole pack. Recycled packs are not read.
func (c *Content) readPacksAhead(include FileSet, recycled map[int][]PartEntry) iter.Seq2[int, io.Reader] {
	return func(yield func(int, io.Reader) bool) {
		current, next, index := &fileReader{}, &fileReader{}, -1
		for i, e := range c.manifest.Entries {
			if e.Dir || !include.Contains(i) {
				continue
			}
			*next = fileReader{content: c, remaining: c.manifest.chunksOf(i), buf: next.buf}
			var reading sync.WaitGroup
			if recycled[i] == nil {
				reading.Go(next.fill)
			}
			more := index < 0 || yield(index, current)
			if reading.Wait(); !more {
				return
			}
			current, next, index = next, current, i
		}
		if index >= 0 {
			yield(index, current)
		}
	}
}

// extractPack extracts one pack and returns its entries.
func (e *packExtractor) extractPack(ctx context.Context, in *tar.Reader) ([]PartEntry, error) {
	var entries []PartEntry
	for ctx.Err() == nil {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			return entries, nil
		}
		if errors.Is(err, tar.ErrHeader) || errors.Is(err, io.ErrUnexpectedEOF) {
			return nil, fmt.Errorf("%w: invalid tar archive: %w", ErrCorrupt, err)
		}
		if err != nil {
			return nil, err
		}
		if err := e.extractEntry(h, in); err != nil {
			return nil, fmt.Errorf("%s: %w", h.Name, err)
		}
		e.recordBudget -= partEntryBytes + len(h.Name) + len(h.Linkname)
		if e.recordBudget >= 0 {
			entries = append(entries, PartEntry{Path: h.Name, Type: h.Typeflag, Mode: h.Mode, Link: h.Linkname})
		}
	}
	return nil, ctx.Err()
}

// completeRecycledPack creates the directories and links of a pack whose regular files are in place.
func (e *packExtractor) completeRecycledPack(entries []PartEntry) error {
	for _, entry := range entries {
		e.recordBudget -= partEntryBytes + len(entry.Path) + len(entry.Link)
		if entry.IsRegular() {
			continue
		}
		h := &tar.Header{Name: entry.Path, Typeflag: entry.Type, Mode: entry.Mode, Linkname: entry.Link}
		if err := e.extractEntry(h, nil); err != nil {
			return fmt.Errorf("%s: %w", h.Name, err)
		}
	}
	return nil
}

func (e *packExtractor) makeDir(parent *os.Root, name string) error {
	if e.hasRecycledDirs {
		if info, err := parent.Lstat(name); err == nil && info.IsDir() {
			return nil
		}
	}
	return parent.Mkdir(name, 0o700)
}

// extractEntry creates a file, directory or symbolic link. Paths and link targets outside the
// content are rejected. No path can traverse a link, because entries are created only in
// directories that the extractor created or checked, and still has open.
func (e *packExtractor) extractEntry(h *tar.Header, in io.Reader) error {
	at := strings.TrimSuffix(h.Name, "/")
	isDir := h.Typeflag == tar.TypeDir
	if !isLocalPath(at) || path.Clean(at) != at || at != e.name && !strings.HasPrefix(at, e.name+"/") || !isDir && h.Typeflag != tar.TypeReg && !isSafeSymlink(h) {
		return fmt.Errorf("%w: the archive entry has an unsafe path or an unsupported type", ErrCorrupt)
	}
	if err := checkPathOn(runtime.GOOS, at); err != nil {
		return err
	}
	mode := fs.FileMode(h.Mode) & fs.ModePerm
	for _, f := range e.openDirs {
		if isDir && f.path == at { // each pack repeats the enclosing directories
			return nil
		}
	}
	above, err := e.enterDir(path.Dir(at))
	if err != nil {
		return err
	}
	name := path.Base(at)
	if isDir {
		if err := e.makeDir(above, name); err != nil {
			return err
		}
		root, err := above.OpenRoot(name)
		if err == nil {
			e.openDirs = append(e.openDirs, openDir{at, mode, root})
		}
		return err
	}
	if isSafeSymlink(h) {
		if err := checkPathOn(runtime.GOOS, h.Linkname); err != nil {
			return err
		}
		if err := above.Symlink(h.Linkname, name); err != nil || e.uid < 0 {
			return err
		}
		return above.Lchown(name, e.uid, e.gid)
	}
	out, err := above.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	err = copySparse(out, in, e.buf)
	if err == nil {
		err = out.Chmod(mode)
	}
	if err == nil && e.uid >= 0 {
		err = out.Chown(e.uid, e.gid)
	}
	return errors.Join(err, out.Close())
}

// enterDir returns the open directory dir and closes all open directories below dir.
func (e *packExtractor) enterDir(dir string) (*os.Root, error) {
	if dir == "." {
		return e.root, e.closeDirs(0)
	}
	for i, f := range e.openDirs {
		if f.path == dir {
			return f.root, e.closeDirs(i + 1)
		}
	}
	return nil, fmt.Errorf("%w: the archive entry precedes its parent directory", ErrCorrupt)
}

// closeDirs applies the final mode and owner to openDirs[from:], innermost first, and closes those
// directories.
func (e *packExtractor) closeDirs(from int) (err error) {
	for i := len(e.openDirs) - 1; i >= from; i-- {
		f := e.openDirs[i]
		if e.uid >= 0 {
			err = errors.Join(err, f.root.Lchown(".", e.uid, e.gid))
		}
		err = errors.Join(err, f.root.Chmod(".", f.mode), f.root.Close())
	}
	e.openDirs = e.openDirs[:from]
	return err
}

func isSafeSymlink(h *tar.Header) bool {
	return h.Typeflag == tar.TypeSymlink && isLinkWithinContent(h.Name, h.Linkname)
}
