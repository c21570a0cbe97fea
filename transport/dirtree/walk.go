package dirtree

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"llmos/transport/chunk"
)

// This file lists a directory. A walk reads no file data.

const (
	listAhead         = 16   // subdirectories of one directory that are read before the walk reaches them
	listAheadEntries  = 4096 // of each such subdirectory, which the walk may skip
	maxListAheadDepth = 16   // bounds the open directories
)

// Listing has the entries of a file or directory on disk, in the order of a walk.
type Listing struct {
	Name    string // of the content
	Entries []*ListedEntry
	// Omitted has the entries that could not be stored. The functions that read the files add to it.
	Omitted []*EntryError
	// HasChanged is set if a program has removed or replaced an entry while llmos was reading the directory.
	HasChanged bool

	change    *EntryError // the first cause of HasChanged
	startedAt time.Time
	isImport  bool // the times are cleared, and hard links lead to the store's files
}

// ListedEntry is an entry of a Listing. The entries of a walk have no Content, and only symbolic links have a Link.
type ListedEntry struct {
	Entry
	Stat Stat

	source      *source
	first       *ListedEntry // of the hard links to the file
	piece       *Piece
	pieceOffset int64
	isOmitted   bool
}

// Stat has the system's description of a file. They are zero where the system lacks them.
type Stat struct {
	Device, Inode    uint64
	ChangedNS        int64  // the change time
	ModifiedNS, Size int64  // also of a directory or a link
	Mode             uint32 // as the system call returns it
	DiskBytes        int64
	UID, Links       uint32
	IsWhiteout       bool // the entry marks a deletion in the upper layer of an overlay
}

// source is the origin of the entries of one walk.
type source struct {
	root   chunk.Root
	top    string
	prefix string // see Listing.Graft
	owner  *Owner

	reliableDevices sync.Map // the results of HasReliableChangeTimes
}

// SourcePath returns the entry's name in the root that was walked.
func (e *ListedEntry) SourcePath() string {
	below := strings.TrimPrefix(e.Path[len(e.source.prefix):], "/")
	return joinPath(e.source.top, cmp.Or(below, "."))
}

// DiskPath returns the path of an entry of a Local.
func (e *ListedEntry) DiskPath() string { return Local(e.source.root.Name()).path(e.SourcePath()) }

// Open opens the listed file.
func (e *ListedEntry) Open() (*os.File, error) {
	return e.source.root.OpenFile(e.SourcePath(), os.O_RDONLY|syscall.O_NONBLOCK, 0) // a pipe could have replaced the file
}

// An EntryError tells why an entry cannot be stored.
type EntryError struct {
	Path string // with the name of the content
	Err  error
}

func (e *EntryError) Error() string { return fmt.Sprintf("cannot read %s: %v", e.Path, e.Err) }
func (e *EntryError) Unwrap() error { return e.Err }

// ErrSpecialFile is the reason to omit a named pipe, a socket or a device, which have no data.
var ErrSpecialFile = errors.New("not a regular file, a directory or a link")

// entryError returns the error for a failure to read an entry. It wraps chunk.ErrSourceChanged if a program has
// removed or replaced the entry.
func (l *Listing) entryError(name string, err error) *EntryError {
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		err = pathErr.Err
	}
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) || errors.Is(err, syscall.EINVAL) || err == io.EOF {
		err = chunk.ErrSourceChanged
	}
	return &EntryError{joinPath(l.Name, name), err}
}

func (l *Listing) omit(err *EntryError) {
	if errors.Is(err, chunk.ErrSourceChanged) {
		l.HasChanged = true
		l.change = cmp.Or(l.change, err)
		return
	}
	l.Omitted = append(l.Omitted, err)
}

// Unreadable returns the omitted entries that may have data.
func (l *Listing) Unreadable() []*EntryError {
	return slices.DeleteFunc(slices.Clone(l.Omitted), func(e *EntryError) bool { return e.Err == ErrSpecialFile })
}

// WalkOptions selects the entries of a listing. All paths are relative to the listed directory.
type WalkOptions struct {
	// Skip reports whether to omit an entry. The calls are in the order of the listing. A link that ResolveLink
	// follows to a directory is passed a second time, as that directory.
	Skip func(e *ListedEntry) bool
	// ResolveLink returns the target to record for a symbolic link, or "" to list the file or directory that the
	// link leads to. followed is the nearest enclosing directory that was listed that way, or ".". Without
	// ResolveLink, every link keeps its target.
	ResolveLink func(name, target, followed string) (string, error)
	// Owner, if set, must own every file that is read, apart from the files that a store has linked there.
	Owner *Owner
	// IsUpperLayer keeps the deletions and the attributes of an overlay's upper layer.
	IsUpperLayer bool
}

type walker struct {
	WalkOptions
	*Listing
	ctx       context.Context
	source    *source
	ancestors []Stat
	pathBytes int64
}

// Walk lists the file or directory top of root as content with the given name. It follows top if that is a link.
func Walk(ctx context.Context, root chunk.Root, top, name string, o WalkOptions) (*Listing, error) {
	w := &walker{WalkOptions: o, Listing: &Listing{Name: name, startedAt: time.Now()}, ctx: ctx, source: &source{root: root, top: top}}
	w.source.owner = o.Owner
	info, err := root.Stat(top)
	if err != nil {
		return nil, err
	}
	e := w.newEntry(".", info)
	if !info.IsDir() && !info.Mode().IsRegular() {
		return nil, &EntryError{name, ErrSpecialFile}
	}
	w.Entries = []*ListedEntry{e}
	if !info.IsDir() {
		return w.Listing, nil
	}
	return w.Listing, w.walkDir(e, w.startReading("."), ".")
}

func (w *walker) newEntry(name string, info fs.FileInfo) *ListedEntry {
	e := &ListedEntry{Path: name, Modified: EncodeTime(info.ModTime()), source: w.source}
	e.Mode = StoredMode(info.Mode())
	if info.Mode().IsRegular() {
		e.Size = info.Size()
	}
	if e.IsSymlink() {
		e.Modified = 0 // the extractor does not set it
	}
	e.describe(info)
	return e
}

// walkDir adds the entries of dir, and closes its reader.
func (w *walker) walkDir(dir *ListedEntry, reader *dirReader, followed string) error {
	infos, err := reader.finish(dir.Stat)
	if len(w.ancestors) == maxDepth {
		err = fmt.Errorf("the directory is nested more than %d directories deep", maxDepth)
	}
	if err != nil && dir.Path == "." {
		return w.entryError(dir.Path, err)
	}
	if err != nil {
		w.omit(w.entryError(dir.Path, err))
		return nil
	}
	w.ancestors = append(w.ancestors, dir.Stat)
	defer func() { w.ancestors = w.ancestors[:len(w.ancestors)-1] }()
	ahead := map[string]*dirReader{}
	defer func() {
		for _, unused := range ahead {
			unused.close()
		}
	}()
	next := 0
	for i, info := range infos {
		for next = max(next, i); next < len(infos) && len(ahead) < listAhead && len(w.ancestors) < maxListAheadDepth; next++ {
			if infos[next].IsDir() {
				ahead[infos[next].Name()] = w.startReading(joinPath(dir.Path, infos[next].Name()))
			}
		}
		if failed, _ := info.(namedInfo); failed.err != nil {
			w.omitUnlessSkipped(joinPath(dir.Path, failed.name), failed.err)
			continue
		}
		reader := ahead[info.Name()]
		delete(ahead, info.Name())
		if err := w.walkEntry(w.newEntry(joinPath(dir.Path, info.Name()), info), reader, followed); err != nil {
			return err
		}
	}
	return w.ctx.Err()
}

func (w *walker) omitUnlessSkipped(name string, err error) {
	if w.Skip == nil || !w.Skip(&ListedEntry{Path: name, source: w.source}) {
		w.omit(w.entryError(name, err))
	}
}

// walkEntry adds an entry and everything below it. It closes reader, which can be nil.
func (w *walker) walkEntry(e *ListedEntry, reader *dirReader, followed string) (err error) {
	defer reader.close()
	if w.Skip != nil && w.Skip(e) {
		return nil
	}
	name := e.Path
	if e.IsSymlink() {
		e, err = w.readLink(e, followed)
		if e != nil && e.Mode.IsDir() {
			followed = name
		}
	}
	if e != nil {
		err = w.completeEntry(e)
	}
	if err != nil {
		w.omit(w.entryError(name, err))
	}
	if err != nil || e == nil {
		return nil
	}
	w.Entries = append(w.Entries, e)
	if w.pathBytes += int64(len(e.Path) + len(e.Link)); len(w.Entries) > MaxEntries || w.pathBytes > maxPathBytes {
		return &EntryError{w.Name, fmt.Errorf("the directory has more than %d entries; store its subdirectories separately", MaxEntries)}
	}
	if !e.Mode.IsDir() {
		return nil
	}
	if reader == nil {
		reader = w.startReading(name)
	}
	return w.walkDir(e, reader, followed)
}

// completeEntry adds the properties of an overlay, and rejects a special file.
func (w *walker) completeEntry(e *ListedEntry) (err error) {
	switch {
	case e.IsSymlink():
	case w.IsUpperLayer && e.Stat.IsWhiteout:
		e.Mode = ModeDeleted
	case e.Mode&fs.ModeIrregular != 0:
		err = errors.New("the type of the file is unknown")
	case !e.Mode.IsDir() && !e.Mode.IsRegular():
		err = ErrSpecialFile
	case w.IsUpperLayer:
		e.Xattrs, err = readOverlayXattrs(e)
	}
	return err
}

// readLink returns the link with its target, or the entry that replaces the link. The result is nil if Skip
// rejects that entry.
func (w *walker) readLink(link *ListedEntry, followed string) (_ *ListedEntry, err error) {
	target, err := w.source.root.Readlink(link.SourcePath())
	if link.Link = target; err == nil && w.ResolveLink != nil {
		link.Link, err = w.ResolveLink(link.Path, target, followed)
	}
	if err != nil {
		return nil, err
	}
	if link.Link != "" {
		return link, nil
	}
	info, err := w.source.root.Stat(link.SourcePath())
	if err != nil {
		return nil, err
	}
	e := w.newEntry(link.Path, info)
	if slices.ContainsFunc(w.ancestors, e.Stat.isSameFile) && e.Stat.Inode != 0 { // a copy would never end
		link.Link = target
		return link, nil
	}
	if info.IsDir() && w.Skip != nil && w.Skip(e) {
		return nil, nil
	}
	return e, nil
}

func (s Stat) isSameFile(other Stat) bool { return s.Device == other.Device && s.Inode == other.Inode }

// dirReader reads a directory in the background. Its other fields are valid once done is closed.
type dirReader struct {
	done  chan struct{}
	root  chunk.Root
	name  string
	dir   *os.File
	infos []fs.FileInfo
	err   error // io.EOF after the last entry
}

func (w *walker) startReading(name string) *dirReader {
	r := &dirReader{done: make(chan struct{}), root: w.source.root, name: joinPath(w.source.top, name)}
	go func() {
		defer close(r.done)
		if r.dir, r.err = r.root.OpenFile(r.name, os.O_RDONLY|syscall.O_NONBLOCK, 0); r.err == nil {
			r.readBatch()
		}
	}()
	return r
}

func (r *dirReader) readBatch() {
	var infos []fs.FileInfo
	switch root := r.root.(type) {
	case *os.Root, Local: // the process's own rights apply
		infos, r.err = r.dir.Readdir(listAheadEntries)
	case interface {
		Readdir(*os.File, int) ([]fs.FileInfo, error)
	}:
		infos, r.err = root.Readdir(r.dir, listAheadEntries)
	default:
		r.statBatch()
	}
	r.infos = append(r.infos, infos...)
}

func (r *dirReader) statBatch() {
	var names []string
	names, r.err = r.dir.Readdirnames(listAheadEntries)
	for _, name := range names {
		info, err := r.root.Lstat(path.Join(r.name, name))
		if !errors.Is(err, fs.ErrNotExist) {
			r.infos = append(r.infos, namedInfo{info, name, err})
		}
	}
}

// finish returns all entries, sorted by name, if the directory is the listed one.
func (r *dirReader) finish(listed Stat) ([]fs.FileInfo, error) {
	defer r.close()
	<-r.done
	for r.err == nil && len(r.infos) <= MaxEntries {
		r.readBatch()
	}
	if r.err != nil && r.err != io.EOF {
		return nil, r.err
	}
	if info, err := r.dir.Stat(); err != nil || !isListedFile(info, listed) {
		return nil, cmp.Or(err, chunk.ErrSourceChanged)
	}
	slices.SortFunc(r.infos, func(a, b fs.FileInfo) int { return strings.Compare(a.Name(), b.Name()) })
	return r.infos, nil
}

func (r *dirReader) close() {
	if r != nil {
		<-r.done
		_ = r.dir.Close() // the file can be nil or closed
	}
}

// namedInfo is the result of Root.Lstat, which can describe the target of a link that has another name.
type namedInfo struct {
	fs.FileInfo
	name string
	err  error
}

func (i namedInfo) Name() string { return i.name }
func (i namedInfo) IsDir() bool  { return i.err == nil && i.FileInfo.IsDir() }

// NewListing returns the listing of an empty directory.
func NewListing(name string) *Listing {
	return &Listing{Name: name, Entries: []*ListedEntry{{Path: ".", Mode: fs.ModeDir | 0o755}}}
}

// CheckHardLinks returns an error if a private file of another user than uid has a second link. The user could have
// linked that file without being able to read it.
func (l *Listing) CheckHardLinks(uid int) error {
	for _, e := range l.Entries {
		if uid > 0 && e.Mode.IsRegular() && e.Stat.Links > 1 && int(e.Stat.UID) != uid && e.Mode&0o004 == 0 {
			return fmt.Errorf("%q is a hard link to a private file of another user", e.Path)
		}
	}
	return nil
}

// Keep removes the entries that fail keep. A directory that fails keep stays if one of its entries does.
func (l *Listing) Keep(keep func(*ListedEntry) bool) {
	needed := map[string]bool{".": true}
	var kept []*ListedEntry
	for _, e := range slices.Backward(l.Entries) {
		if keep(e) || needed[e.Path] {
			needed[parentOf(e.Path)] = true
			kept = append(kept, e)
		}
	}
	slices.Reverse(kept)
	l.Entries = kept
}

// Graft adds the entries of other below the path prefix. They replace the entries with the same paths, except that
// two directories merge. Graft creates the missing parents, and consumes other.
func (l *Listing) Graft(prefix string, other *Listing) {
	moved := map[*source]bool{nil: true}
	for _, e := range other.Entries {
		e.Path = joinPath(prefix, e.Path)
		if !moved[e.source] && prefix != "." {
			moved[e.source] = true
			e.source.prefix = path.Join(prefix, e.source.prefix)
		}
	}
	l.Omitted = append(l.Omitted, other.Omitted...)
	if other.change != nil {
		l.omit(other.change)
	}
	l.add(other.Entries)
}

// AddDeletions records the deletion of each of the paths that is missing from a listed directory.
func (l *Listing) AddDeletions(paths iter.Seq[string]) {
	var deletions []*ListedEntry
	for name := range paths {
		if parent := l.Find(parentOf(name)); parent != nil && parent.Mode.IsDir() && l.Find(name) == nil {
			deletions = append(deletions, &ListedEntry{Path: name, Mode: ModeDeleted})
		}
	}
	l.add(deletions)
}

func (l *Listing) add(entries []*ListedEntry) {
	byPath := make(map[string]*ListedEntry, len(l.Entries))
	for _, e := range l.Entries {
		byPath[e.Path] = e
	}
	var put func(e *ListedEntry)
	put = func(e *ListedEntry) {
		if old := byPath[e.Path]; old == nil || !old.Mode.IsDir() || !e.Mode.IsDir() {
			byPath[e.Path] = e
			put(&ListedEntry{Path: parentOf(e.Path), Mode: fs.ModeDir | 0o755})
		}
	}
	for _, e := range entries {
		put(e)
	}
	l.Entries = l.Entries[:0]
	for _, e := range byPath {
		l.Entries = append(l.Entries, e)
	}
	slices.SortFunc(l.Entries, func(a, b *ListedEntry) int { return comparePaths(a.Path, b.Path) })
	replaced := "" // the latest entry that is no directory
	l.Entries = slices.DeleteFunc(l.Entries, func(e *ListedEntry) bool {
		isOrphan := replaced != "" && isWithin(e.Path, replaced)
		if !isOrphan && !e.Mode.IsDir() {
			replaced = e.Path
		}
		return isOrphan
	})
}
