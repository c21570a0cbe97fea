package chunk

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"time"
)

// This file records the origins of imported files, and supplies those files to later imports.

// originsPrefix starts the name of the upload record with the origins that one queue has imported.
const originsPrefix = uploadRecordPrefix + "origins-"

// An entry of that record has these fields. The CRC-32 covers the other fields, so that a damaged
// entry cannot select other data.
const (
	originFileAt     = sha256.Size        // index in Manifest.Entries; follows the originKey
	originOffsetAt   = originFileAt + 4   // offset in a pack, or 0
	originCRCAt      = originOffsetAt + 8 // CRC-32
	originEntryBytes = originCRCAt + 4
)

// originKey is the hash of a file's origin and size.
type originKey [sha256.Size]byte

// originEntry locates the data of an origin in one content.
type originEntry struct {
	key    originKey
	file   int
	offset int64
}

func (e originEntry) appendTo(record []byte) []byte {
	start := len(record)
	record = append(record, e.key[:]...)
	record = binary.LittleEndian.AppendUint32(record, uint32(e.file))
	record = binary.LittleEndian.AppendUint64(record, uint64(e.offset))
	return binary.LittleEndian.AppendUint32(record, crc32.ChecksumIEEE(record[start:]))
}

func decodeOriginEntry(raw []byte) (e originEntry, intact bool) {
	e.key = originKey(raw)
	e.file = int(binary.LittleEndian.Uint32(raw[originFileAt:]))
	e.offset = int64(binary.LittleEndian.Uint64(raw[originOffsetAt:]))
	return e, binary.LittleEndian.Uint32(raw[originCRCAt:]) == crc32.ChecksumIEEE(raw[:originCRCAt])
}

// Reuse notes the origins of files, and creates each file that an earlier import has stored. The
// result tells which files were created. The earlier import must belong to the same queue, and the
// user must be allowed to read its content, because an origin is not secret. Reuse verifies the
// stored data, and skips a damaged file.
func (im *Import) Reuse(ctx context.Context, files []ImportFile) (reused []bool, err error) {
	search := &originSearch{into: im, files: files, wanted: im.noteOrigins(files), reused: make([]bool, len(files))}
	for d, dir := range im.store.contentDirs() {
		if len(search.wanted) == 0 {
			break
		}
		if err := search.searchContent(ctx, d, dir); err != nil {
			return nil, err
		}
	}
	return search.reused, nil
}

// noteOrigins remembers the origins for RecordOrigins, and returns the indices of the files by origin.
func (im *Import) noteOrigins(files []ImportFile) map[originKey][]int {
	im.mu.Lock()
	defer im.mu.Unlock()
	indices := map[originKey][]int{}
	for i, f := range files {
		if f.Origin == "" || im.queue == "" {
			delete(im.origins, f.Path)
			continue
		}
		key := originKey(sha256.Sum256(fmt.Appendf(nil, "%d %s", f.Size, f.Origin)))
		im.origins[f.Path] = key
		indices[key] = append(indices[key], i)
	}
	return indices
}

// contentDirs returns the directory of each content. Incomplete content is included, because the
// other files of damaged content are intact.
func (s *Store) contentDirs() map[Digest]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	dirs := make(map[Digest]string, len(s.objects))
	for d, o := range s.objects {
		dirs[d] = s.contentDir(d, o.complete)
	}
	return dirs
}

// originSearch is the state of one call to Reuse.
type originSearch struct {
	into   *Import
	files  []ImportFile
	wanted map[originKey][]int // indices of the files that are still missing
	reused []bool
}

// searchContent creates the wanted files that the content d has.
func (s *originSearch) searchContent(ctx context.Context, d Digest, dir string) error {
	im := s.into
	entries := s.readWantedEntries(filepath.Join(dir, uploadRecordName(originsPrefix, im.queue)))
	if len(entries) == 0 {
		return nil
	}
	c, err := im.store.open(d, false)
	if err != nil {
		return nil // the content has been evicted or is damaged
	}
	defer c.Close()
	if !im.by.CanRead(d) && !c.hasProof(im.by.ID) {
		return nil
	}
	packs := &packedFileCopier{content: c, cached: -1}
	for _, e := range entries {
		var missing []int
		for _, i := range s.wanted[e.key] {
			f := s.files[i]
			isPacked := e.file < len(c.manifest.Entries) && c.manifest.Entries[e.file].Size > f.Size
			if isPacked {
				err = im.createFile(f, func(to string) error { return packs.copyTo(ctx, to, e, f.Size) })
			} else {
				err = im.createFile(f, func(to string) error { return c.linkStoredFile(ctx, to, e.file, f.Size) })
			}
			if err != nil {
				missing = append(missing, i)
				continue
			}
			s.reused[i] = true
			if !isPacked {
				continue
			}
			if err := im.CountWritten(f.Size); err != nil {
				return err
			}
		}
		s.wanted[e.key] = missing
		if missing == nil {
			delete(s.wanted, e.key)
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	return nil
}

// readWantedEntries returns the intact entries of a record that match a missing file.
func (s *originSearch) readWantedEntries(name string) (entries []originEntry) {
	f, err := os.Open(name)
	if err != nil {
		return nil
	}
	defer f.Close()
	record := bufio.NewReader(f)
	raw := make([]byte, originEntryBytes)
	for {
		if _, err := io.ReadFull(record, raw); err != nil {
			return entries
		}
		if e, intact := decodeOriginEntry(raw); intact && s.wanted[e.key] != nil {
			entries = append(entries, e)
		}
	}
}

// createFile calls create with the location of f, and removes the file after a failure.
func (im *Import) createFile(f ImportFile, create func(to string) error) error {
	to := im.Path(f.Path)
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	err := create(to)
	if err != nil && !errors.Is(err, os.ErrExist) {
		_ = os.Remove(to)
	}
	return err
}

// linkStoredFile verifies a file of c, and creates to as a hard link to that file.
func (c *Content) linkStoredFile(ctx context.Context, to string, file int, size int64) error {
	if file >= len(c.manifest.Entries) || c.manifest.Entries[file].Size != size {
		return ErrNotFound
	}
	if err := c.verifyFile(ctx, file, time.Now().Add(-c.store.reuseTrustPeriod())); err != nil {
		return err
	}
	dir, err := c.root.Open(".")
	if err != nil {
		return err
	}
	defer dir.Close()
	return linkToPath(dir, dataFileName(file), to)
}

// packedFileCopier copies files out of packs. It keeps the last chunk, which holds many small files.
type packedFileCopier struct {
	content *Content
	cached  int // index of the chunk in data, or -1
	data    []byte
}

// copyTo creates the file to from size verified bytes of a pack.
func (p *packedFileCopier) copyTo(ctx context.Context, to string, e originEntry, size int64) error {
	m := p.content.manifest
	end := e.offset + size
	if e.file >= len(m.Entries) || e.offset < 0 || end > m.Entries[e.file].Size {
		return ErrNotFound
	}
	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, filePerm)
	if err != nil {
		return err
	}
	defer out.Close()
	for at := e.offset; at < end && ctx.Err() == nil; {
		i := m.ChunkAt(e.file, at)
		if err := p.load(i); err != nil {
			return err
		}
		data := p.data[at-m.Chunk(i).Offset:]
		n, err := out.Write(data[:min(int64(len(data)), end-at)])
		if err != nil {
			return err
		}
		at += int64(n)
	}
	return errors.Join(ctx.Err(), out.Close())
}

func (p *packedFileCopier) load(i int) (err error) {
	if i == p.cached {
		return nil
	}
	p.cached = -1
	if p.data, err = p.content.ReadChunk(i, p.data); err != nil {
		return err
	}
	p.cached = i
	return nil
}

// RecordOrigins records the origins of the import's files in the content d, for later imports. locate reports the
// place of each file in the content.
func (im *Import) RecordOrigins(d Digest, locate func(record func(path string, file int, offset int64))) error {
	if len(im.origins) == 0 {
		return nil
	}
	c, err := im.store.Open(d)
	if err != nil {
		return err
	}
	defer c.Close()
	var record []byte
	locate(func(name string, file int, offset int64) {
		if key, found := im.origins[name]; found {
			record = originEntry{key, file, offset}.appendTo(record)
		}
	})
	return c.writeUploadRecord(originsPrefix, im.queue, record)
}
