package chunk

import (
	"fmt"
	"hash/crc32"
)

// maxCachedPacks is the number of pack layouts to cache. Only a few packs are read at the same
// time.
const maxCachedPacks = 4

// plannedPack is a pack that is generated on demand instead of written to disk. The pack holds the
// listing entries [first, last) and their enclosing directories.
type plannedPack struct{ first, last int32 }

// Parameters of HashEditedListing.
const (
	maxUnpackedEditedEntries = 256
	editedPackBytes          = 512 << 10 // a larger file gets its own pack
	editedPackEntries        = 32        // average distance between the boundaries that depend only on a path
)

// startsEditedPack reports whether an entry starts a new pack after one of the given size. Some
// boundaries depend only on the entry's path, so an edit does not shift all later boundaries.
func startsEditedPack(at ListingEntry, size int64) bool {
	return size+at.Size > editedPackBytes || crc32.ChecksumIEEE([]byte(at.Path))%editedPackEntries == 0
}

// planPacks divides the listing into packs. Unless small is true, the division must match packWriter,
// so that the same files produce the same digest. detectLayout sets the sizes of the packs.
func (l *LocalFiles) planPacks(small bool) {
	name := l.listing.EntryAt(0).Path
	files, size, packs, limit := 0, int64(-1), []plannedPack{}, int64(smallPackBytes)
	for i := range l.listing.Len() {
		if len(packs) > maxSmallPacks {
			limit = largePackBytes
		}
		at := l.listing.EntryAt(i)
		if size < 0 || size >= limit || small && startsEditedPack(at, size) {
			packs = append(packs, plannedPack{first: int32(i)})
			size = 0
		}
		if size += tarBlockSize; at.Mode.IsRegular() {
			size += tarPaddedSize(at.Size)
			files++
		}
		packs[len(packs)-1].last = int32(i + 1)
	}
	within := fmt.Sprintf("%s/%s%d", name, packDirPrefix, files)
	l.manifest.Entries = []Entry{{Path: name, Dir: true, Mode: 0o755}, {Path: within, Dir: true, Mode: 0o755}}
	l.packs = make([]plannedPack, 2, 2+len(packs))
	l.packs = append(l.packs, packs...)
	for i := range packs {
		l.manifest.Entries = append(l.manifest.Entries, Entry{Path: fmt.Sprintf("%s/%06d%s", within, i+1, packSuffix), Mode: 0o644})
	}
}

// openPack returns a reader for the pack with the given manifest index.
func (l *LocalFiles) openPack(file int) (*VirtualTar, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if v, ok := l.recentPacks.Get(file); ok {
		return v, nil
	}
	v, err := l.listing.NewVirtualTar(int(l.packs[file].first), int(l.packs[file].last))
	if err != nil {
		return nil, err
	}
	l.recentPacks.Put(file, v, 1)
	l.recentPacks.Trim(maxCachedPacks, nil)
	return v, nil
}

// PathsInPack returns the paths of the entries in a pack. Each path starts with the content's name.
func (l *LocalFiles) PathsInPack(file int) (paths []string) {
	for i := l.packs[file].first; i < l.packs[file].last; i++ {
		paths = append(paths, l.listing.EntryAt(int(i)).Path)
	}
	return paths
}
