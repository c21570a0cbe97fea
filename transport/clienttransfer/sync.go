package clienttransfer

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
	"sync"
	"sync/atomic"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

// This file synchronizes a local directory with content. Only the differences are fetched, and
// existing files are replaced after the download is complete. Local files that the content does not
// have are kept unless Delete is set.
//
// The directory itself is never renamed or replaced, because it may be a shell's working directory
// or contain mount points. If the directory is given as a symbolic link, the link is resolved once.
// No write follows a link inside the directory: the link itself is replaced.

// syncOperation synchronizes an existing file or directory with the content described by Manifest.
type syncOperation struct {
	Manifest *chunk.Manifest
	Dest     string // existing file or directory to update
	Delete   bool   // remove local files that the content does not have
	// Fetch downloads the missing chunks of part into store. indexes maps each chunk of part to its
	// index in the full content.
	Fetch func(ctx context.Context, part *chunk.Manifest, indexes []int32, store *chunk.Store) error
	// OnCompared is called with the number of local bytes compared since the previous call.
	OnCompared func(bytes int64)

	// By entry index; the local file at the entry's path. An element is nil if the file is missing or
	// is reachable only through a symbolic link. For a packed manifest, only the first element is set.
	existing []fs.FileInfo
	// By chunk index; true if the local file has the chunk at the same offset.
	chunkMatches []atomic.Bool
	// Dest listed as content; set only for a packed manifest, if Dest can be listed.
	localFiles  *chunk.LocalFiles
	packMatches map[int]bool // by entry index; true if Dest already has all files of the pack
}

// Run performs the synchronization. After an error, no file is partially written.
func (o *syncOperation) Run(ctx context.Context) error {
	isDir := o.Manifest.Entries[0].Dir
	if resolved, err := filepath.EvalSymlinks(o.Dest); isDir && err == nil && isRealDir(resolved) {
		o.Dest = resolved
	}
	if err := o.inspectDest(); err != nil {
		return err
	}
	if err := o.findMatchingChunks(ctx); err != nil {
		return err
	}
	if !isDir || !isRealDir(o.Dest) {
		return o.update(ctx, filepath.Dir(o.Dest))
	}
	// Download inside Dest to stay on the same file system if Dest is a mount point.
	return withWritableDir(o.Dest, func() error { return o.update(ctx, o.Dest) })
}

// update downloads the differences to a staging directory in stagingParent and applies them.
func (o *syncOperation) update(ctx context.Context, stagingParent string) error {
	m := o.Manifest
	stagingPath := filepath.Join(stagingParent, stagingName(m.Digest()))
	upToDate := make([]bool, len(m.Entries))
	for i := range upToDate {
		upToDate[i] = o.isUpToDate(i)
	}
	if !slices.Contains(upToDate, false) {
		return errors.Join(o.applyChanges(ctx, "", upToDate), removeTree(stagingPath))
	}
	part, indexes, err := m.Subset(func(file int) bool { return !upToDate[file] })
	if err != nil {
		return err
	}
	staging, err := openStagingDir(stagingPath, o.Dest)
	if err != nil {
		return err
	}
	defer staging.removeIfEmpty()
	if err := o.copyMatchingChunks(ctx, part, indexes, staging.store); err != nil {
		return err
	}
	if err := o.Fetch(ctx, part, indexes, staging.store); err != nil {
		return err
	}
	return staging.extract(part.Digest(), func(dir string) error {
		return o.applyChanges(ctx, filepath.Join(dir, m.Name()), upToDate)
	})
}

// fileIndexes returns the indexes of the manifest entries that are files.
func (o *syncOperation) fileIndexes() (out []int) {
	for i, e := range o.Manifest.Entries {
		if !e.Dir {
			out = append(out, i)
		}
	}
	return out
}

// localPath returns the path under Dest for a manifest path.
func (o *syncOperation) localPath(path string) string {
	_, relPath, _ := strings.Cut(path, "/")
	return filepath.Join(o.Dest, filepath.FromSlash(relPath))
}

// inspectDest fills o.existing. It returns an error, before anything is fetched, if a file would
// replace a directory that may not be deleted.
func (o *syncOperation) inspectDest() error {
	m := o.Manifest
	o.existing = make([]fs.FileInfo, len(m.Entries))
	realDirs := map[string]bool{".": true}
	packed := m.IsPacked()
	for i, e := range m.Entries {
		if !realDirs[path.Dir(e.Path)] || packed && i > 0 {
			continue
		}
		at := o.localPath(e.Path)
		info, err := os.Lstat(at)
		if err != nil {
			continue
		}
		o.existing[i] = info
		if info.IsDir() && e.Dir {
			realDirs[e.Path] = true
		} else if info.IsDir() {
			if err := o.checkDirReplaceable(at); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkDirReplaceable returns an error unless a file or symbolic link may replace the directory dir.
func (o *syncOperation) checkDirReplaceable(dir string) error {
	conflict := fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s is a directory, but the artifact has a file with the same name", dir)
	if dir == o.Dest {
		return conflict.Hint("move the directory, or pull into another directory")
	}
	if o.Delete {
		return nil
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) > 0 {
		return conflict.Hint("move the directory, or add --delete")
	}
	return nil
}

// findMatchingChunks determines which chunks Dest already has.
func (o *syncOperation) findMatchingChunks(ctx context.Context) error {
	m := o.Manifest
	o.chunkMatches = make([]atomic.Bool, m.NumChunks())
	if m.IsPacked() {
		return o.findMatchingPacks(ctx)
	}
	var next atomic.Int64
	var all sync.WaitGroup
	workers, release := reserveWorkers()
	defer release()
	for range workers {
		all.Go(func() {
			buf := make([]byte, chunk.MaxSize)
			for i := int(next.Add(1)) - 1; i < m.NumChunks() && ctx.Err() == nil; i = int(next.Add(1)) - 1 {
				k := m.Chunk(i)
				o.chunkMatches[i].Store(tryReadChunk(o.localPath(m.Entries[k.File].Path), k, buf) && m.MatchesChunk(i, buf[:k.Size]))
				o.OnCompared(int64(k.Size))
			}
		})
	}
	all.Wait()
	return ctx.Err()
}

// tryReadChunk reads chunk k from the file at path. It follows symbolic links, because a file that
// replaces a link often has the data of the link's target.
func tryReadChunk(path string, k chunk.Chunk, buf []byte) bool {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return false
	}
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	_, err = f.ReadAt(buf[:k.Size], k.Offset)
	return err == nil
}

// isUpToDate reports whether the manifest entry with the given index needs no replacement. Such a
// file may still need a change of permissions.
func (o *syncOperation) isUpToDate(index int) bool {
	e, info := o.Manifest.Entries[index], o.existing[index]
	switch {
	case index == 0 && e.Dir:
		return info != nil && info.IsDir()
	case o.packMatches != nil:
		return e.Dir || o.packMatches[index]
	case info == nil:
		return false
	case e.Dir:
		return info.IsDir() && permMatches(info, e.Mode)
	case !info.Mode().IsRegular() || info.Size() != e.Size:
		return false
	case !permMatches(info, e.Mode) && chunk.HasOtherLinks(info):
		return false // A chmod would also change the other hard links, which may be outside Dest.
	}
	for r := o.Manifest.FileChunks(index); r.From < r.To; r.From++ {
		if !o.chunkMatches[r.From].Load() {
			return false
		}
	}
	return true
}

// copyMatchingChunks copies the unchanged chunks of modified local files into store, so that they
// need not be downloaded.
func (o *syncOperation) copyMatchingChunks(ctx context.Context, part *chunk.Manifest, indexes []int32, store *chunk.Store) error {
	c, err := store.OpenForWrite(ctx, part)
	if err != nil {
		return err
	}
	if part.IsPacked() {
		return errors.Join(o.copyMatchingPackChunks(c), c.Close())
	}
	buf := make([]byte, chunk.MaxSize)
	for i, n := range indexes {
		k := part.Chunk(i)
		if err == nil && o.chunkMatches[n].Load() && !c.HasChunk(i) && tryReadChunk(o.localPath(part.Entries[k.File].Path), k, buf) {
			// The local file may have changed since the comparison.
			err = ignoreCorrupt(c.WriteChunk(i, buf[:k.Size]))
		}
	}
	return errors.Join(err, c.Close())
}

// findMatchingPacks is findMatchingChunks for packed content. It computes the packs that Dest would
// produce and compares them by position. Packs without changed files match up to the first added or
// removed file.
func (o *syncOperation) findMatchingPacks(ctx context.Context) error {
	m := o.Manifest
	o.packMatches = map[int]bool{}
	if !isRealDir(o.Dest) {
		return nil
	}
	staging := stagingName(m.Digest())
	list, err := chunk.ListTreeNoFollow(ctx, o.Dest, m.Name(), func(path string, _ bool) bool { return path == staging })
	if err != nil {
		return ctx.Err() // Dest cannot be listed as content, so everything is fetched.
	}
	if o.localFiles, err = chunk.HashListing(ctx, list, o.OnCompared); err != nil {
		o.localFiles = nil
		return ctx.Err()
	}
	local := o.localFiles.Manifest()
	for _, i := range o.fileIndexes() {
		if !local.IsPacked() || i >= len(local.Entries) || local.Entries[i].Size != m.Entries[i].Size {
			continue
		}
		a, b := m.FileChunks(i), local.FileChunks(i)
		same := a.To-a.From == b.To-b.From
		for k := 0; same && k < a.To-a.From; k++ {
			same = m.Chunk(a.From+k).Sum == local.Chunk(b.From+k).Sum
		}
		o.packMatches[i] = same
	}
	return nil
}

// copyMatchingPackChunks copies into c the chunks that also occur in the packs computed from Dest.
func (o *syncOperation) copyMatchingPackChunks(c *chunk.Content) error {
	if o.localFiles == nil {
		return nil
	}
	by := map[chunk.Sum]int{}
	for i := range o.localFiles.Manifest().NumChunks() {
		by[o.localFiles.Manifest().Chunk(i).Sum] = i
	}
	var buf []byte
	for i := range c.Manifest().NumChunks() {
		at, found := by[c.Manifest().Chunk(i).Sum]
		if !found || c.HasChunk(i) {
			continue
		}
		raw, err := o.localFiles.ReadChunk(at, buf)
		if errors.Is(err, chunk.ErrSourceChanged) {
			continue
		}
		if err == nil {
			buf = raw
			err = ignoreCorrupt(c.WriteChunk(i, raw))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func ignoreCorrupt(err error) error {
	if errors.Is(err, chunk.ErrCorrupt) {
		return nil
	}
	return err
}

// applyChanges moves the files fetched into from to Dest, sets permissions and, if Delete is set,
// removes extra files. from is empty if nothing was fetched.
func (o *syncOperation) applyChanges(ctx context.Context, from string, upToDate []bool) (err error) {
	var names map[string]bool
	if o.Delete && o.Manifest.Entries[0].Dir {
		if names, err = o.contentPaths(from); err != nil {
			return err
		}
	}
	if from != "" {
		if o.Manifest.IsPacked() { // The paths in packs are known only after extraction.
			if err := o.checkTreeConflicts(from, o.Dest); err != nil {
				return err
			}
		}
		if err := o.installTree(ctx, from, o.Dest); err != nil {
			return err
		}
	}
	for i, e := range o.Manifest.Entries {
		if info := o.existing[i]; upToDate[i] && !e.Dir && info != nil && !permMatches(info, e.Mode) {
			if err := os.Chmod(o.localPath(e.Path), e.Mode); err != nil {
				return fmt.Errorf("cannot set the permissions of %s: %w", o.localPath(e.Path), err)
			}
		}
	}
	if names == nil {
		return nil
	}
	return removeUnlisted(o.Dest, "", names)
}

// contentPaths returns the set of paths in the content, relative to Dest.
func (o *syncOperation) contentPaths(from string) (map[string]bool, error) {
	names := map[string]bool{}
	if !o.Manifest.IsPacked() {
		for _, e := range o.Manifest.Entries {
			_, relPath, _ := strings.Cut(e.Path, "/")
			names[chunk.LocalNameKey(relPath)] = true
		}
		return names, nil
	}
	for file, whole := range o.packMatches {
		if !whole {
			continue
		}
		for _, path := range o.localFiles.PathsInPack(file) {
			_, relPath, _ := strings.Cut(path, "/")
			names[chunk.LocalNameKey(relPath)] = true
		}
	}
	if from == "" {
		return names, nil
	}
	return names, filepath.WalkDir(from, func(path string, _ fs.DirEntry, err error) error {
		names[chunk.LocalNameKey(strings.TrimPrefix(filepath.ToSlash(strings.TrimPrefix(path, from)), "/"))] = true
		return err
	})
}
