package chunk

import (
	"context"
	"errors"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
)

// This file lets a node send a file of a tree while it still stores the other files. An early file is incomplete
// content with one file. No node syncs an early file, and the last release deletes it.

// earlyFileDir is the name of an early file's content. The name keeps the digest apart from that of a version.
const earlyFileDir = ".llmos-early"

// EarlyFiles selects the files of a tree that other nodes can fetch before AddTree returns.
type EarlyFiles struct {
	// Select returns the files, with the names that they have in the receivers' version. m has no chunk hashes yet.
	Select func(m *Manifest) []Piece
	// OnStored is called for each selected file that is large. The store keeps the content d until release is called.
	OnStored func(d Digest, release func())
}

// selectNames returns the names of the early files by their positions in m. e may be nil.
func (e *EarlyFiles) selectNames(m *Manifest) map[int]string {
	if e == nil {
		return nil
	}
	names := map[int]string{}
	for _, p := range e.Select(m) {
		if m.isLargeFile(p.File) {
			names[p.File] = path.Base(p.Path)
		}
	}
	return names
}

// offerEarlyFile makes a copied file available under the given name. The receivers can do without the file, so the
// save does not depend on the result.
func (a *addOperation) offerEarlyFile(ctx context.Context, file int, name string, chunks []chunkHashes) {
	from := a.manifest.Entries[file]
	m := &Manifest{Entries: []Entry{
		{Path: earlyFileDir, Dir: true, Mode: 0o755},
		{Path: earlyFileDir + "/" + name, Mode: 0o644, Size: from.Size, spans: from.spans},
	}}
	early := &addOperation{store: a.store, manifest: m}
	if ctx.Err() != nil || early.finalizeManifest(chunks) != nil {
		return
	}
	release := a.store.beginUpdate(m.digest, "", true)
	if err := early.linkEarlyFile(filepath.Join(a.dir, dataFileName(file))); err != nil {
		release()
		return
	}
	a.early.OnStored(m.digest, release)
}

// linkEarlyFile creates the content of a pending early file from the data file at source.
func (a *addOperation) linkEarlyFile(source string) error {
	s := a.store
	m := a.manifest
	dir := s.contentDir(m.digest, false)
	s.spaceMu.Lock() // no fetch creates the same content meanwhile
	defer s.spaceMu.Unlock()
	// The directory exists if a recent save had the same file. The receivers then have that file already.
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	err := os.Link(source, filepath.Join(dir, dataFileName(1)))
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, manifestFile), m.Encode(), filePerm)
	}
	if err != nil {
		return errors.Join(err, os.RemoveAll(dir))
	}
	root, err := openRenamableRoot(dir)
	if err != nil {
		return errors.Join(err, os.RemoveAll(dir))
	}
	state := &openContentState{manifest: m, root: root, checksums: a.checksums, present: fullBitmap(m.numChunks), dirtyFiles: map[int]bool{}}
	state.loadOnce.Do(func() {})
	o := &contentRecord{digest: m.digest, checksums: a.checksums, state: state} // the tree accounts for the space
	s.mu.Lock()
	defer s.mu.Unlock()
	s.objects[m.digest] = o
	s.updates[m.digest].content = s.openLocked(o)
	return nil
}

// BeginEarlyFile is like BeginUpdate for an early file. Until release is called, the fetch of a version of the series
// takes over the chunks that have arrived.
func (s *Store) BeginEarlyFile(d Digest, series string) (release func()) {
	return s.beginUpdate(d, series, true)
}

// earlyFilesOf returns the pending early files of a series.
func (s *Store) earlyFilesOf(series string) []*pendingUpdate {
	s.mu.Lock()
	defer s.mu.Unlock()
	isOther := func(u *pendingUpdate) bool { return series == "" || u.series != series || !u.isEarly }
	return slices.DeleteFunc(slices.Collect(maps.Values(s.updates)), isOther)
}

// keepSpareFiles keeps the files in dir for the other early files of the series, if d is an early file. The caller
// must hold s.spaceMu.
func (s *Store) keepSpareFiles(d Digest, dir string) (isKept bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.updates[d]
	if u == nil || !u.isEarly || u.spareDir != "" {
		return false
	}
	u.spareDir = dir
	return true
}

// sharedEarlyFiles returns the files of m that are early files of its series.
func (s *Store) sharedEarlyFiles(m *Manifest, series string) sharedFiles {
	return func(fn func(int, *Content, int) bool) error {
		if m.version != manifestV3 {
			return nil
		}
		files := m.filesByFirstSum(nil)
		for _, u := range s.earlyFilesOf(series) {
			from := s.openEarlyFile(u)
			if from == nil {
				continue
			}
			isSingleFile := len(from.manifest.Entries) == 2 && from.manifest.Entries[1].Size > 0
			if isSingleFile && from.manifest.digest != m.digest {
				for _, file := range files[from.manifest.firstSumPrefix(1)] {
					if filesHaveSameSums(m, file, from.manifest, 1) {
						fn(file, from, 1)
					}
				}
			}
			if err := from.Close(); err != nil {
				return err
			}
		}
		return nil
	}
}

// openEarlyFile returns a new handle to an early file, or nil if its fetch has not begun.
func (s *Store) openEarlyFile(u *pendingUpdate) *Content {
	s.mu.Lock()
	defer s.mu.Unlock()
	if u.callers == 0 || u.content == nil {
		return nil
	}
	c := s.openLocked(u.content.object)
	c.defersSync = true
	return c
}

// discardEarlyFile deletes an early file and its spare files, and reports whether there were any. A version keeps the
// data through its own link. The caller must hold s.spaceMu.
func (s *Store) discardEarlyFile(u *pendingUpdate) (hadFiles bool) {
	spareDir := u.spareDir
	u.spareDir = ""
	_ = os.RemoveAll(spareDir) // OpenStore removes any leftovers
	s.mu.Lock()
	c := u.content
	u.content = nil
	if c != nil {
		successor := s.updates[c.object.digest]
		c.object.removed = successor == nil || successor == u
	}
	s.mu.Unlock()
	if c != nil {
		_ = c.Close() // the handle has written nothing
	}
	return c != nil || spareDir != ""
}

// evictEarlyFiles deletes the early files that the store offers, and optionally those that it has fetched. It reports
// whether there were any. The caller must hold s.spaceMu.
func (s *Store) evictEarlyFiles(includeFetched bool) (hadFiles bool) {
	s.mu.Lock()
	updates := slices.Collect(maps.Values(s.updates))
	s.mu.Unlock()
	for _, u := range updates {
		if u.isEarly && (includeFetched || u.series == "") && s.discardEarlyFile(u) {
			hadFiles = true
		}
	}
	return hadFiles
}

// isEarlyFileDir reports whether dir holds the early file d. Unlike other incomplete content, an early file never has a bitmap.
func isEarlyFileDir(dir string, d Digest) bool {
	entries, _ := os.ReadDir(dir) // an unreadable directory stays
	if len(entries) != 2 || entries[0].Name() != dataFileName(1) {
		return false
	}
	data, _ := os.ReadFile(filepath.Join(dir, manifestFile))
	m, err := DecodeManifest(d, data)
	return err == nil && m.Name() == earlyFileDir
}
