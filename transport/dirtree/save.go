package dirtree

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"llmos/transport/chunk"
)

// This file turns a listing into content.

// SaveOptions configures Listing.Save.
type SaveOptions struct {
	// FewFiles is the argument of Divide. The default is the constant FewFiles.
	FewFiles int
	// IsLive stores the files of a program that may still run. A file that grows is stored up to its listed size.
	// The listing's Omitted gets the unreadable files. Otherwise, Save fails if it cannot store a file as listed.
	IsLive bool
	// HardLink links files into the store where possible. A later write to such a file corrupts the content.
	HardLink bool
	// IsScratch implies HardLink, and lets Save delete the files. The listing must be of a Local.
	IsScratch bool

	Verify   func() error      // see chunk.TreeSource
	OnCopied func(bytes int64) // see chunk.TreeSource
}

// Save adds the listed files to a store, atomically and durably, and pins the content for the caller. The error
// wraps chunk.ErrUnsupportedSource, chunk.ErrSourceChanged or chunk.ErrNoSpace where applicable.
func (l *Listing) Save(ctx context.Context, store *chunk.Store, o SaveOptions) (*chunk.Manifest, error) {
	if err := l.CheckComplete(); err != nil && !o.IsLive {
		return nil, err
	}
	scratch, err := store.TempDir()
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(scratch)
	s := &saver{SaveOptions: o, listing: l, store: store, scratch: scratch}
	pieces := l.Divide(cmp.Or(o.FewFiles, FewFiles))
	err = chunk.ForEachParallel(ctx, len(pieces), func(i int, _ []byte) error { return s.add(ctx, pieces[i], strconv.Itoa(i)) })
	if err != nil {
		return nil, chunk.WrapNoSpace(err)
	}
	if !l.Entries[0].Mode.IsDir() && len(s.files) == 0 { // the content is one file
		return nil, l.CheckComplete()
	}
	src := chunk.TreeSource{Name: l.Name, OwnerUID: -1, Files: append(s.files, l.IndexFiles()...), OnCopied: o.OnCopied}
	src.Verify = func() error { return s.verify(pieces) }
	if top := l.Entries[0].source; top != nil && top.owner != nil {
		src.OwnerUID = top.owner.UID
	}
	return store.AddTree(ctx, src)
}

// CheckComplete returns an error if the listing lacks an entry that may have data.
func (l *Listing) CheckComplete() error {
	if unreadable := l.Unreadable(); len(unreadable) > 0 {
		return chunk.DetailedError{Kind: chunk.ErrUnsupportedSource, Detail: unreadable[0]}
	}
	if l.change != nil {
		return l.change
	}
	return nil
}

// spaceCheckBytes is the amount of data that Save copies between two checks of the disk.
const spaceCheckBytes = 16 << 20

// saver is the state of one call to Save.
type saver struct {
	SaveOptions
	listing *Listing
	store   *chunk.Store
	scratch string
	copied  atomic.Int64

	mu    sync.Mutex // guards files and the listing's omissions
	files []chunk.TreeFile
}

// add writes a piece to the store. name is unique in the scratch directory.
func (s *saver) add(ctx context.Context, p *Piece, name string) (err error) {
	var f chunk.TreeFile
	var failures []*EntryError
	if e := p.Entries[0]; !p.IsPack() && !s.IsLive {
		f.Root = e.source.root
		f.SourcePath = e.SourcePath()
		f.HardLink = s.HardLink || s.IsScratch
		f.IsScratch = s.IsScratch && e.Stat.Links < 2
	} else if f, failures, err = s.copyToScratch(ctx, p, name); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(p.Entries) > 0 {
		s.files = append(s.files, p.Describe(f))
	}
	if s.listing.Omit(failures); len(failures) > 0 && !s.IsLive {
		return s.listing.CheckComplete()
	}
	return nil
}

// verify returns an error unless the files that the store has read itself are still as listed.
func (s *saver) verify(pieces []*Piece) error {
	for _, p := range pieces {
		if p.isPack || s.IsLive {
			continue
		}
		e := p.Entries[0]
		if info, err := e.source.root.Stat(e.SourcePath()); err != nil || !e.matches(info, s.listing.isImport) {
			return s.listing.entryError(e.Path, cmp.Or(err, chunk.ErrSourceChanged))
		}
	}
	if s.Verify == nil {
		return nil
	}
	return s.Verify()
}

func (s *saver) copyToScratch(ctx context.Context, p *Piece, name string) (f chunk.TreeFile, failures []*EntryError, err error) {
	need := min(p.size, p.DiskBytes())
	if total := s.copied.Add(need); total/spaceCheckBytes != (total-need)/spaceCheckBytes {
		if err := s.store.MakeRoom(need); err != nil {
			return f, nil, err
		}
	}
	o := ReadOptions{IsLive: s.IsLive}
	if failures, err = p.WriteFile(ctx, filepath.Join(s.scratch, name), o); err != nil || len(p.Entries) == 0 {
		return f, failures, err
	}
	for _, e := range p.Entries {
		if s.IsScratch { // the disk then holds the data only once
			_ = os.Remove(e.DiskPath())
		}
	}
	return chunk.TreeFile{Root: Local(s.scratch), SourcePath: name, HardLink: true, IsScratch: true}, failures, nil
}

// SaveGenerated stores the file or directory of about the given size that write creates at dest. The store takes
// the files without copying them. The content is pinned for the caller.
func SaveGenerated(
	ctx context.Context, store *chunk.Store, name string, size int64, write func(dest string) error,
) (*chunk.Manifest, error) {
	if err := store.MakeRoomForContent(size); err != nil {
		return nil, err
	}
	scratch, err := store.TempDir()
	if err != nil {
		return nil, err
	}
	defer func() { _ = removeTree(scratch) }()
	dest := filepath.Join(scratch, name)
	if err := write(dest); err != nil {
		return nil, chunk.WrapNoSpace(err)
	}
	return SavePath(ctx, store, dest, SaveOptions{IsScratch: true})
}

// SavePath is like Listing.Save for a file or directory that belongs to this process. Every link stays a link.
func SavePath(ctx context.Context, store *chunk.Store, path string, o SaveOptions) (*chunk.Manifest, error) {
	l, err := Walk(ctx, Local(path), ".", filepath.Base(path), WalkOptions{})
	if err != nil {
		return nil, err
	}
	return l.Save(ctx, store, o)
}

// SaveImport moves the file or directory name of an import into the store, and pins the content for the caller. The
// content depends only on the paths and the data.
func SaveImport(ctx context.Context, store *chunk.Store, im *chunk.Import, name string) (*chunk.Manifest, error) {
	l, err := Walk(ctx, Local(im.Path(name)), ".", name, WalkOptions{})
	if err != nil {
		return nil, err
	}
	for _, e := range l.Entries {
		e.Modified = 0
		e.Mode = e.Mode.Type() | 0o644
		if e.Mode.IsDir() {
			e.Mode |= 0o111
		}
	}
	l.isImport = true
	m, err := l.Save(ctx, store, SaveOptions{IsScratch: true})
	if err != nil {
		return nil, err
	}
	// Without the record, the next import downloads the files again.
	_ = im.RecordOrigins(m.Digest(), func(record func(path string, file int, offset int64)) {
		for _, e := range l.Entries {
			if e.piece != nil {
				file, _ := m.FindFile(joinPath(name, e.piece.Name))
				record(joinPath(name, e.Path), file, e.pieceOffset)
			}
		}
	})
	return m, nil
}

const (
	// hashSettleTime is an upper bound on the resolution of file times with fractions of a second.
	hashSettleTime = 50 * time.Millisecond
	// minCachedBytes is the size below which a listing is always read completely.
	minCachedBytes = 1 << 20
)

// Hash returns the listed files as content for an upload, without copying them. It reads only the files that have
// changed since this user last hashed the directory. The listing's Omitted gets the files that the user may not read.
// If onRead is not nil, it receives the size of each read.
func (l *Listing) Hash(ctx context.Context, onRead func(bytes int64)) (*chunk.LocalFiles, error) {
	if l.change != nil { // a replaced directory would be uploaded without its files
		return nil, l.change
	}
	files, err := l.hashOnce(ctx, onRead)
	if !errors.Is(err, os.ErrPermission) || len(l.Entries) == 1 {
		return files, err
	}
	l.Entries = slices.DeleteFunc(l.Entries, func(e *ListedEntry) bool {
		if !e.Mode.IsRegular() || e.Size == 0 {
			return false
		}
		failure := l.readFile(e, ReadOptions{}, func(*os.File) error { return nil })
		if failure == nil || !errors.Is(failure, os.ErrPermission) {
			return false
		}
		l.omit(failure)
		return true
	})
	return l.hashOnce(ctx, onRead)
}

func (l *Listing) hashOnce(ctx context.Context, onRead func(bytes int64)) (*chunk.LocalFiles, error) {
	var files []chunk.TreeFile
	var bytes int64
	for _, p := range l.Divide(FewFiles) {
		f := p.Describe(chunk.TreeFile{Reader: io.NewSectionReader(p, 0, p.size)})
		f.Stamp = StampOf(p.Entries, l.startedAt.Add(-hashSettleTime))
		files = append(files, f)
		bytes += f.Size
	}
	var cache *chunk.HashCache
	if dir, err := os.UserCacheDir(); err == nil && l.Entries[0].source != nil && bytes >= minCachedBytes {
		cache = chunk.LoadHashCache(filepath.Join(dir, "llmos", "hashes"), l.Entries[0].DiskPath())
	}
	return chunk.HashFiles(ctx, l.Name, append(files, l.IndexFiles()...), cache, onRead)
}

// Compose returns stored entries as new content for an upload. The files keep their hashes, so Compose reads no data
// unless the tree exceeds the limits of a manifest.
func (t *Tree) Compose(ctx context.Context) (*chunk.LocalFiles, error) {
	l := t.listing()
	var files []chunk.TreeFile
	for _, p := range l.Divide(MaxOwnFiles) {
		f := p.Describe(chunk.TreeFile{Reader: io.NewSectionReader(p, 0, p.size)})
		if e := p.Entries[0]; !p.isPack && e.IsWholeFile() {
			f.Hashes = e.Content.Manifest().HashesOf(int(e.File))
		}
		files = append(files, f)
	}
	return chunk.HashFiles(ctx, l.Name, append(files, l.IndexFiles()...), nil, nil)
}

// listing returns the entries in the order of a walk.
func (t *Tree) listing() *Listing {
	l := &Listing{Name: t.Name}
	inodes := map[[2]any]uint64{}
	for i, stored := range t.Entries {
		e := &ListedEntry{Entry: stored}
		if group := [2]any{e.Content, e.Link}; e.Mode.IsRegular() && e.Link != "" {
			inodes[group] = cmp.Or(inodes[group], uint64(i))
			e.Stat = Stat{Inode: inodes[group], Links: 2}
		}
		l.Entries = append(l.Entries, e)
	}
	slices.SortFunc(l.Entries, func(a, b *ListedEntry) int { return comparePaths(a.Path, b.Path) })
	return l
}
