package chunk

import (
	"context"
	"path/filepath"
	"slices"
)

// This file links the files that new content is known to share with other content. The files of a tree
// are not verified, because every save would then read all earlier saves. The scrub, staging and the
// receivers of a transfer verify them.

// sharedFiles calls fn for the files of new content that other content in the store has, until fn has
// returned true for the file.
type sharedFiles func(fn func(file int, from *Content, fromFile int) bool) error

// sharedTreeFiles returns the wanted files of the tree m that another tree has at the same path.
func (s *Store) sharedTreeFiles(m *Manifest, wanted FileSet) sharedFiles {
	return func(fn func(int, *Content, int) bool) error {
		if !m.IsTree() || m.version != manifestV3 {
			return nil
		}
		missing := m.filesByFirstSum(wanted)
		return searchOtherContent(s, m.digest, missing, func(from *Content) error {
			if !from.manifest.IsTree() {
				return nil
			}
			for prefix, files := range missing {
				missing[prefix] = slices.DeleteFunc(files, func(file int) bool {
					other, found := from.manifest.FindFile(m.Entries[file].Path)
					return found && m.HasSameFile(file, from.manifest, other) && fn(file, from, other)
				})
				if len(missing[prefix]) == 0 {
					delete(missing, prefix)
				}
			}
			return nil
		})
	}
}

// filesByFirstSum groups the wanted files that are not empty by the hash prefix of their first chunk.
func (m *Manifest) filesByFirstSum(wanted FileSet) map[uint64][]int {
	files := map[uint64][]int{}
	for file, e := range m.Entries {
		if e.Size > 0 && wanted.Contains(file) {
			prefix := m.firstSumPrefix(file)
			files[prefix] = append(files[prefix], file)
		}
	}
	return files
}

// find returns the source path of each file that linkSharedFiles will link. Those files need no space.
func (f sharedFiles) find() (shared map[int]string, err error) {
	err = f(func(file int, from *Content, fromFile int) bool {
		if shared == nil {
			shared = map[int]string{}
		}
		shared[file] = filepath.Join(from.store.contentDir(from.object.digest, true), dataFileName(fromFile))
		return true
	})
	return shared, err
}

func (c *Content) linkSharedFiles(ctx context.Context, shared sharedFiles) error {
	var linked []int
	rejected := map[int]bool{}
	err := shared(func(file int, from *Content, fromFile int) bool {
		if c.HasChunk(c.manifest.FileChunks(file).From) {
			return false
		}
		if c.manifest.isSnapshot() && from.verifyFile(ctx, fromFile, c.store.snapshotTrustSince()) != nil {
			rejected[file] = true
			return true // earlier snapshots link the same file
		}
		if _, err := from.checkFileSize(fromFile); err != nil {
			return false
		}
		if replaceWithHardLink(from.root, dataFileName(fromFile), c.root, dataFileName(file)) != nil {
			return false
		}
		c.inheritVerification(file, from, fromFile)
		// With the checksums, later reads of the file need not compute the chunks' hashes.
		mine, other := c.manifest.FileChunks(file), from.manifest.FileChunks(fromFile)
		for i := range mine.To - mine.From {
			c.checksums.set(mine.From+i, from.ChunkChecksum(other.From+i))
		}
		linked = append(linked, file)
		return true
	})
	if err == nil {
		c.syncMu.Lock()
		err = c.resetFiles(rejected) // undoes linkSnapshotFiles
		c.syncMu.Unlock()
	}
	for _, file := range linked {
		if err == nil {
			err = c.markLinked(file)
		}
	}
	return err
}

// inheritVerification copies the last verification of a source file to its link.
func (c *Content) inheritVerification(file int, from *Content, fromFile int) {
	c.syncMu.Lock()
	defer c.syncMu.Unlock()
	if c.unreadFiles == nil {
		c.unreadFiles = map[int]bool{}
	}
	c.unreadFiles[file] = true
	last := c.store.lastVerification(from.object, fromFile)
	c.store.recordVerification(c.object, file, len(c.manifest.Entries), last)
}
