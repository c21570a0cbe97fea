package chunk

import (
	"os"
	"path/filepath"
	"time"

	"llmos/proto/util/atomicfile"
)

// This file gives the files of an unused version of a series to the next version. An overwrite reuses the
// disk blocks and the page cache, so the kernel neither allocates nor zeroes pages.

const (
	// minRecycledBytes is the size of the smallest file that is worth reusing.
	minRecycledBytes = MaxSize
	// retiredRetention is how long a removed version waits for the next update of its series.
	retiredRetention = 15 * time.Minute
)

// recycledFiles holds the files of content that the store has just evicted.
type recycledFiles struct {
	dir   string       // the caller must delete this directory
	files map[int]bool // the entries of the new manifest that have a file in dir
}

// recycleFiles evicts an idle version of a series, and assigns its files to the files of m that satisfy
// needsSpace. The result is empty if no version has such a file. The caller must hold s.spaceMu.
func (s *Store) recycleFiles(series string, m *Manifest, needsSpace func(file int) bool) (recycledFiles, error) {
	isIdleVersion := func(o *contentRecord) bool { return series != "" && o.series == series && o.complete && o.isIdle() }
	for _, o := range s.listByLastUse(isIdleVersion) {
		if len(matchUnusedFiles(s.contentDir(o.digest, true), series, m, needsSpace)) == 0 {
			continue
		}
		dir := s.detachIfIdle(o)
		if dir == "" {
			continue
		}
		// A power cut must not bring the evicted content back with the bytes of the new version.
		if err := atomicfile.SyncDir(filepath.Join(s.dir, objectsDir)); err != nil {
			return recycledFiles{dir: dir}, err
		}
		// A task could link a file until the content was detached, so only this second result is final.
		return recycledFiles{dir, matchUnusedFiles(dir, series, m, needsSpace)}, nil
	}
	return recycledFiles{}, nil
}

// detachIfIdle removes idle content and returns the directory with its files, or "".
func (s *Store) detachIfIdle(o *contentRecord) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o.removed || !o.isIdle() {
		return ""
	}
	o.removed = true
	return s.detachLocked(o)
}

// matchUnusedFiles returns the unused data files in dir that have the position and the size of a file of m.
func matchUnusedFiles(dir, series string, m *Manifest, needsSpace func(file int) bool) map[int]bool {
	matches := map[int]bool{}
	for i, e := range m.Entries {
		hasHoles := m.fileDiskUsage(i) < e.Size // old bytes would remain in place of the zeros
		if e.Size < minRecycledBytes || hasHoles || !needsSpace(i) {
			continue
		}
		path := filepath.Join(dir, dataFileName(i))
		info, err := os.Lstat(path)
		if err != nil || allocatedBytes(info) != e.Size || info.Size() != e.Size {
			continue
		}
		if isUnusedFile(path, series) {
			matches[i] = true
		}
	}
	return matches
}

// moveTo replaces the empty data files in dir with the recycled files.
func (r recycledFiles) moveTo(dir string) error {
	for file := range r.files {
		path := filepath.Join(r.dir, dataFileName(file))
		if err := os.Chmod(path, filePerm); err != nil {
			return err
		}
		target := filepath.Join(dir, dataFileName(file))
		// ext4 flushes a file that replaces another file in a rename.
		if err := os.Remove(target); err != nil {
			return err
		}
		if err := os.Rename(path, target); err != nil {
			return err
		}
	}
	return nil
}
