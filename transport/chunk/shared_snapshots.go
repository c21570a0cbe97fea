package chunk

import (
	"os"
	"path/filepath"
	"slices"
	"time"
)

// SnapshotName is the name of a code snapshot's root. It is fixed, so that the digest depends only on
// the files.
const SnapshotName = "code"

// snapshotTrustPeriod is how long new snapshots link a verified file without reading the file again.
const snapshotTrustPeriod = 10 * time.Minute

func (m *Manifest) isSnapshot() bool { return m.version == manifestV3 && m.Name() == SnapshotName }

// sharedSnapshotFiles returns the wanted files of the code snapshot m that another snapshot has. The
// files are matched by hash, because a new pack renumbers the later packs.
func (s *Store) sharedSnapshotFiles(m *Manifest, wanted FileSet) sharedFiles {
	return func(fn func(int, *Content, int) bool) error {
		missing := map[Sum]int{} // files by the hash of their first chunk
		for file, e := range m.Entries {
			if e.Size > 0 && wanted.Contains(file) {
				missing[m.sums[m.chunksOf(file).From]] = file
			}
		}
		// Loading a manifest is expensive, so the search ends with the previous version of the project.
		// Deduplication finds any other files.
		fewMissing := len(missing) / 4
		for _, d := range s.completeContentByLastUse() {
			if len(missing) <= fewMissing {
				break
			}
			from, err := s.open(d, false)
			if err != nil {
				continue
			}
			if d != m.digest && from.manifest.isSnapshot() {
				offerSnapshotFiles(m, from, missing, fn)
			}
			if err := from.Close(); err != nil {
				return err
			}
		}
		return nil
	}
}

// offerSnapshotFiles calls fn for the missing files of m that from has, and removes the accepted files
// from missing.
func offerSnapshotFiles(m *Manifest, from *Content, missing map[Sum]int, fn func(int, *Content, int) bool) {
	for _, run := range from.manifest.runs {
		sum := from.manifest.sums[run.firstChunk]
		file, found := missing[sum]
		if found && filesHaveSameSums(m, file, from.manifest, run.file) && fn(file, from, run.file) {
			delete(missing, sum)
		}
	}
}

// completeContentByLastUse returns the digests of all complete content, most recently used first.
func (s *Store) completeContentByLastUse() []Digest {
	s.mu.Lock()
	defer s.mu.Unlock()
	var digests []Digest
	for d, o := range s.objects {
		if o.complete {
			digests = append(digests, d)
		}
	}
	slices.SortFunc(digests, func(a, b Digest) int { return s.objects[b].lastUsed.Compare(s.objects[a].lastUsed) })
	return digests
}

// linkSnapshotFiles links the shared files into the new directory of a snapshot, which saves creating
// and replacing hundreds of empty files. linkSharedFiles retries a failed link, and marks the chunks.
func linkSnapshotFiles(dir string, m *Manifest, shared map[int]string) {
	if !m.isSnapshot() {
		return
	}
	for file, source := range shared {
		_ = os.Link(source, filepath.Join(dir, dataFileName(file)))
	}
}

// snapshotTrustSince returns the time of the oldest verification that lets a new snapshot link a file
// without reading it. Damage invalidates all earlier verifications, because many snapshots link one file.
func (s *Store) snapshotTrustSince() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	since := time.Now().Add(-snapshotTrustPeriod)
	if s.damageFoundAt.After(since) {
		return s.damageFoundAt
	}
	return since
}
