package archive

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/fnv"
	"io"
	"syscall"
)

// This file verifies an archive file without bbolt. bbolt trusts every page, so a damaged page can
// make bbolt recurse forever, exhaust memory or overwrite pages that are in use.

// The constants of version 2 of bbolt's file format.
const (
	boltMagic       = 0xED0CDAED
	pageHeaderBytes = 16 // page ID, type, element count, number of overflow pages
	elementBytes    = 16
	metaBytes       = 64
	bucketBytes     = 16 // root page, sequence number
	branchPage      = 0x01
	leafPage        = 0x02
	freelistPage    = 0x10
	bucketElement   = 0x01
	longFreelist    = 0xFFFF // element count that means "the first element holds the count"
	minPageBytes    = 4 << 10
	maxPageBytes    = 64 << 10
)

var native = binary.NativeEndian

// fileMeta is the content of a meta page.
type fileMeta struct{ pageBytes, root, freelist, pages, txID uint64 }

// readAt fills b. A short file and an unreadable sector count as damage.
func readAt(f io.ReaderAt, b []byte, offset uint64) error {
	_, err := f.ReadAt(b, int64(offset))
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.EIO) {
		return damagef("cannot read byte %d: %w", offset, err)
	}
	return err
}

func readMetaAt(f io.ReaderAt, offset uint64) (fileMeta, error) {
	b := make([]byte, metaBytes)
	if err := readAt(f, b, offset+pageHeaderBytes); err != nil {
		return fileMeta{}, err
	}
	sum := fnv.New64a()
	sum.Write(b[:56])
	m := fileMeta{uint64(native.Uint32(b[8:])), native.Uint64(b[16:]), native.Uint64(b[32:]), native.Uint64(b[40:]), native.Uint64(b[48:])}
	if native.Uint32(b) != boltMagic || sum.Sum64() != native.Uint64(b[56:]) || m.pageBytes < minPageBytes || m.pageBytes > maxPageBytes {
		return fileMeta{}, damagef("the meta page at byte %d is invalid", offset)
	}
	return m, nil
}

// readMeta returns the newer of the two meta pages. No write may be in progress.
func readMeta(f io.ReaderAt) (fileMeta, error) {
	first, err := readMetaAt(f, 0)
	if err != nil {
		return first, err
	}
	second, err := readMetaAt(f, first.pageBytes)
	if err != nil || second.txID > first.txID {
		return second, err
	}
	return first, nil
}

// verifier walks the pages of one transaction.
type verifier struct {
	file           io.ReaderAt
	meta           fileMeta
	claimed        map[uint64]bool // pages that are in use or free
	buckets        int
	sum            uint64 // see entryChecksum
	header, sealed []byte
}

// errUnsealed means that a release without checksums wrote the file last.
var errUnsealed = errors.New("the job archive has no up-to-date checksum")

// verifyFile checks the structure and the checksum of the transaction that m describes.
func verifyFile(f io.ReaderAt, m fileMeta) error {
	v, err := walkFile(f, m)
	if err != nil {
		return err
	}
	s, ok := parseSeal(v.sealed, v.header)
	switch {
	case v.isUnsealed():
		return errUnsealed
	case !ok:
		return damagef("the header does not match its checksum")
	case s.sum != v.sum:
		return damagef("the content does not match its checksum")
	}
	return nil
}

func (v *verifier) isUnsealed() bool {
	return v.sealed == nil || len(v.sealed) == sealBytes && binary.BigEndian.Uint64(v.sealed) != v.meta.txID
}

// walkFile visits every page. The result holds the data that was read before an error.
func walkFile(f io.ReaderAt, m fileMeta) (*verifier, error) {
	v := &verifier{file: f, meta: m, claimed: map[uint64]bool{}}
	if _, err := v.walkTree(m.root, nil); err != nil {
		return v, err
	}
	if err := v.claimFreePages(); err != nil {
		return v, err
	}
	if v.buckets != len(buckets) || uint64(len(v.claimed))+2 != m.pages {
		return v, damagef("a database bucket or page is missing")
	}
	return v, nil
}

func (v *verifier) claim(id uint64) error {
	if id < 2 || id >= v.meta.pages || v.claimed[id] {
		return damagef("page %d is out of range or is referenced twice", id)
	}
	v.claimed[id] = true
	return nil
}

// readPage claims and returns a page with its overflow pages.
func (v *verifier) readPage(id uint64) ([]byte, error) {
	if err := v.claim(id); err != nil {
		return nil, err
	}
	page := make([]byte, v.meta.pageBytes)
	if err := readAt(v.file, page, id*v.meta.pageBytes); err != nil {
		return nil, err
	}
	overflow := uint64(native.Uint32(page[12:]))
	if native.Uint64(page) != id || overflow*v.meta.pageBytes > maxDecodedBlockBytes {
		return nil, damagef("page %d has an invalid header", id)
	}
	for i := range overflow {
		if err := v.claim(id + 1 + i); err != nil {
			return nil, err
		}
	}
	page = append(page, make([]byte, overflow*v.meta.pageBytes)...)
	return page, readAt(v.file, page[v.meta.pageBytes:], (id+1)*v.meta.pageBytes)
}

func (v *verifier) claimFreePages() error {
	page, err := v.readPage(v.meta.freelist)
	if err != nil {
		return err
	}
	count, ids := uint64(native.Uint16(page[10:])), page[pageHeaderBytes:]
	if count == longFreelist {
		count, ids = native.Uint64(ids), ids[8:]
	}
	if native.Uint16(page[8:]) != freelistPage || count > uint64(len(ids)/8) {
		return damagef("the list of free pages is invalid")
	}
	for i := range count {
		if err := v.claim(native.Uint64(ids[8*i:])); err != nil {
			return err
		}
	}
	return nil
}

// walkTree visits the tree below a page and returns the tree's first key. bucket is nil for the
// root tree, which lists the buckets.
func (v *verifier) walkTree(id uint64, bucket []byte) (firstKey []byte, err error) {
	page, err := v.readPage(id)
	if err != nil {
		return nil, err
	}
	return v.walkPage(page, bucket)
}

func (v *verifier) walkPage(page, bucket []byte) (firstKey []byte, err error) {
	if len(page) < pageHeaderBytes {
		return nil, damagef("bucket %q is truncated", bucket)
	}
	id, kind, count := native.Uint64(page), native.Uint16(page[8:]), int(native.Uint16(page[10:]))
	if kind != leafPage && (kind != branchPage || count == 0) || pageHeaderBytes+count*elementBytes > len(page) {
		return nil, damagef("page %d has an invalid header", id)
	}
	for i := range count {
		e := page[pageHeaderBytes+i*elementBytes:]
		field := func(n int) uint64 { return uint64(native.Uint32(e[4*n:])) }
		start, keyBytes, valueBytes := field(0), field(1), uint64(0)
		if kind == leafPage {
			start, keyBytes, valueBytes = field(1), field(2), field(3)
		}
		if keyBytes == 0 || start+keyBytes+valueBytes > uint64(len(e)) {
			return nil, damagef("element %d of page %d is out of range", i, id)
		}
		key, value := e[start:][:keyBytes], e[start+keyBytes:][:valueBytes]
		if i == 0 {
			firstKey = key
		}
		if kind == leafPage {
			err = v.visitEntry(bucket, field(0), key, value)
		} else {
			err = v.walkChild(native.Uint64(e[8:]), bucket, key)
		}
		if err != nil {
			return nil, err
		}
	}
	return firstKey, nil
}

func (v *verifier) walkChild(id uint64, bucket, key []byte) error {
	first, err := v.walkTree(id, bucket)
	if err == nil && !bytes.Equal(first, key) {
		return damagef("page %d does not start with the key that its parent lists", id)
	}
	return err
}

func (v *verifier) visitEntry(bucket []byte, flags uint64, key, value []byte) (err error) {
	switch {
	case bucket == nil && flags == bucketElement && len(value) >= bucketBytes && isBucket(key):
		v.buckets++
		if root := native.Uint64(value); root != 0 {
			_, err = v.walkTree(root, key)
		} else {
			_, err = v.walkPage(value[bucketBytes:], key)
		}
	case bucket == nil || flags != 0:
		err = damagef("the entry %.40q is invalid", key)
	case bytes.Equal(bucket, bucketHeader) && bytes.Equal(key, bucketHeader):
		v.header = value
	case bytes.Equal(bucket, bucketHeader) && bytes.Equal(key, sealKey):
		v.sealed = value
	default:
		v.sum += entryChecksum(bucket, key, value)
	}
	return err
}
