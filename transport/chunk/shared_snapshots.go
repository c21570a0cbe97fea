package chunk

import (
	"os"
	"path/filepath"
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
		missing := m.filesByFirstSum(wanted)
		return searchOtherContent(s, m.digest, missing, func(from *Content) error {
			if from.manifest.isSnapshot() {
				offerSnapshotFiles(m, from, missing, fn)
			}
			return nil
		})
	}
}

// offerSnapshotFiles calls fn for the missing files of m that from has. The search for a file ends at
// the first file that starts with the same chunk, because deduplication finds any other match.
func offerSnapshotFiles(m *Manifest, from *Content, missing map[uint64][]int, fn func(int, *Content, int) bool) {
	for fromFile, e := range from.manifest.Entries {
		if e.Size == 0 {
			continue
		}
		prefix := from.manifest.firstSumPrefix(fromFile)
		for _, file := range missing[prefix] {
			if m.HasSameFile(file, from.manifest, fromFile) {
				fn(file, from, fromFile)
			}
		}
		delete(missing, prefix)
	}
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
