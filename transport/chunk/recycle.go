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

// recycledFiles holds the files of content that the store has evicted.
type recycledFiles struct {
	dir   string         // the caller must delete this directory; can be empty
	files map[int]string // the path of the file for an entry of the new manifest
}

// recycleFiles assigns the files of an idle version of m's series to the files of m that satisfy needsSpace, and
// evicts that version. The result is empty if no version has such a file. The caller must hold s.spaceMu.
func (s *Store) recycleFiles(m *Manifest, needsSpace func(file int) bool) (recycledFiles, error) {
	series := s.updateSeries(m.digest)
	for _, u := range s.earlyFilesOf(series) {
		if files := matchUnusedFiles(u.spareDir, series, m, needsSpace); len(files) > 0 {
			return recycledFiles{files: files}, nil
		}
	}
	for _, o := range s.idleVersions(series) {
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
		files := matchUnusedFiles(dir, series, m, needsSpace)
		if s.keepSpareFiles(m.digest, dir) {
			return recycledFiles{files: files}, nil
		}
		return recycledFiles{dir, files}, nil
	}
	return recycledFiles{}, nil
}

func (s *Store) idleVersions(series string) (idle []*contentRecord) {
	if series == "" {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.objects {
		if o.series == series && o.complete && o.isIdle() {
			idle = append(idle, o)
		}
	}
	return idle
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

// matchUnusedFiles assigns the unused data files in dir to the files of m that have the same size.
func matchUnusedFiles(dir, series string, m *Manifest, needsSpace func(file int) bool) map[int]string {
	entries, _ := os.ReadDir(dir) // without the directory, the caller allocates new files
	bySize := map[int64][]string{}
	for _, e := range entries {
		info, err := e.Info()
		if err == nil && e.Name() != manifestFile && info.Size() >= minRecycledBytes && allocatedBytes(info) == info.Size() {
			bySize[info.Size()] = append(bySize[info.Size()], filepath.Join(dir, e.Name()))
		}
	}
	matches := map[int]string{}
	for i, e := range m.Entries {
		hasHoles := m.fileDiskUsage(i) < e.Size // old bytes would remain in place of the zeros
		if hasHoles || !needsSpace(i) {
			continue
		}
		for matches[i] == "" && len(bySize[e.Size]) > 0 {
			path := bySize[e.Size][0]
			bySize[e.Size] = bySize[e.Size][1:]
			if isUnusedFile(path, series) {
				matches[i] = path
			}
		}
	}
	return matches
}

// moveTo replaces the empty data files in dir with the recycled files.
func (r recycledFiles) moveTo(dir string) error {
	for file, path := range r.files {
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
