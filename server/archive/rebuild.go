package archive

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
)

const rebuildBatchBytes = 4 << 20 // bytes of blocks written per transaction

// rebuild replaces the archive file with a new file. The new file has the received blocks and every
// intact block of the old file. If cause is not nil or jobs were lost, rebuild keeps the old file
// and reports the damage. After an error the old file is still in place. a.writeMu must be held.
func (a *Archive) rebuild(received []blockRef, cause error) error {
	var own []blockRef
	var before *pb.ArchiveHeader
	old, err := os.Open(a.path)
	if err == nil {
		defer old.Close()
		own, before, err = salvage(old)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cannot read the job archive: %w", err)
	}
	blocks := slices.Concat(received, own)
	slices.SortStableFunc(blocks, func(x, y blockRef) int { return cmp.Compare(x.entry, y.entry) })

	part := a.path + partialSuffix
	db, after, err := createFile(part, blocks, a.limits)
	if err != nil {
		return errors.Join(fmt.Errorf("cannot write the job archive %s: %w", part, err), removeIfExists(part))
	}
	lost := before.GetJobs() - after.Jobs
	if cause == nil && received == nil && lost > 0 {
		cause = damagef("a block is unreadable")
	}
	if cause != nil && old != nil {
		if err = removeIfExists(a.path + corruptSuffix); err == nil {
			err = os.Link(a.path, a.path+corruptSuffix)
		}
	}
	if err == nil {
		err = os.Rename(part, a.path)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("cannot replace the job archive: %w", err), db.Close(), removeIfExists(part))
	}
	if replaced := a.db.Swap(db); replaced != nil {
		// Close waits for readers, and blocks forever if bbolt panicked while it held a lock.
		go replaced.Close()
	}
	if cause != nil {
		outcome := "the number of lost jobs is unknown"
		if before != nil {
			outcome = fmt.Sprintf("%d jobs were lost", max(lost, 0))
		}
		a.report(fmt.Errorf("%w; the archive was rebuilt with %d jobs, and %s; the corrupt file was saved as %s", cause, after.Jobs, outcome, a.path+corruptSuffix))
	}
	return atomicfile.SyncDir(filepath.Dir(a.path))
}

// salvage returns the blocks of a file in their original order. The header is nil if it is damaged.
func salvage(f *os.File) (blocks []blockRef, h *pb.ArchiveHeader, err error) {
	info, err := f.Stat()
	if err != nil {
		return nil, nil, err
	}
	if blocks, err = findBlocks(f, info.Size()); err != nil {
		return nil, nil, err
	}
	slices.SortStableFunc(blocks, func(x, y blockRef) int { return cmp.Compare(x.number, y.number) })
	if h = salvageHeader(f); h != nil {
		limitEntries(blocks, h.Index)
	}
	return blocks, h, nil
}

func salvageHeader(f *os.File) *pb.ArchiveHeader {
	m, err := readMeta(f)
	if err != nil {
		return nil
	}
	v, _ := walkFile(f, m) // the header is usable even if other pages are damaged
	h := &pb.ArchiveHeader{}
	if _, ok := parseSeal(v.sealed, v.header); !ok && !v.isUnsealed() || v.header == nil || proto.Unmarshal(v.header, h) != nil {
		return nil
	}
	return h
}

// limitEntries lowers log indexes to at most last. A damaged index that is too high would make the
// archive ignore future log entries.
func limitEntries(blocks []blockRef, last uint64) {
	for i := range blocks {
		blocks[i].entry = min(blocks[i].entry, last)
	}
}

// createFile writes and syncs a new archive file. createFile omits damaged and duplicate blocks.
func createFile(path string, blocks []blockRef, limits RetentionLimits) (db *bbolt.DB, h *pb.ArchiveHeader, err error) {
	if err := removeIfExists(path); err != nil {
		return nil, nil, err
	}
	if db, err = openDB(path); err != nil {
		return nil, nil, err
	}
	db.NoSync = true // synced once at the end
	h = &pb.ArchiveHeader{}
	err = db.Update(func(tx *bbolt.Tx) error {
		for _, name := range buckets {
			if _, err := tx.CreateBucket(name); err != nil {
				return err
			}
		}
		return (&writeTx{tx: tx, header: h}).writeHeader()
	})
	c := blockCopier{seenData: map[[sha256.Size]byte]bool{}, seenJobs: map[blockID]bool{}}
	for len(blocks) > 0 && err == nil {
		err = update(db, func(w *writeTx) error {
			h = w.header
			for size := int64(0); len(blocks) > 0 && size < rebuildBatchBytes; blocks = blocks[1:] {
				if err := c.copyBlock(w, blocks[0]); err != nil {
					return err
				}
				size += blocks[0].size
			}
			return w.enforceRetention(limits)
		})
	}
	if db.NoSync = false; err == nil {
		err = db.Sync()
	}
	if err != nil {
		return nil, nil, errors.Join(err, db.Close())
	}
	return db, h, nil
}

// blockID identifies a block by its first job and its tombstones. The compressed bytes can differ
// between releases.
type blockID struct {
	job         string
	submitIndex uint64
	deleted     string
}

// blockCopier copies each intact block once.
type blockCopier struct {
	seenData map[[sha256.Size]byte]bool // avoids decoding identical copies
	seenJobs map[blockID]bool
}

func (c blockCopier) copyBlock(w *writeTx, ref blockRef) error {
	data := make([]byte, ref.size)
	if _, err := ref.file.ReadAt(data, ref.offset); err != nil {
		return err
	}
	digest := sha256.Sum256(data)
	if c.seenData[digest] {
		return nil
	}
	c.seenData[digest] = true
	b, err := decodeBlock(data)
	if err != nil {
		return nil
	}
	l, err := b.summarize()
	if err != nil || l.jobs == 0 && len(l.deleted) == 0 {
		return nil
	}
	id := blockID{deleted: strings.Join(l.deleted, " ")}
	if l.jobs > 0 {
		id.job = l.runs[0].first.Id
		id.submitIndex = l.runs[0].first.SubmitIndex
	}
	if c.seenJobs[id] {
		return nil
	}
	c.seenJobs[id] = true
	return w.appendBlock(ref.entry, data, l)
}

func removeIfExists(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
