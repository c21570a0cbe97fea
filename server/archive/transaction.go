package archive

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"llmos/fsm/snapshotframes"
	pb "llmos/proto/llmos/v1"
)

// sealKey is the key of the seal in the header bucket.
var sealKey = []byte("seal")

const sealBytes = 20 // transaction ID, sum, CRC-32C of these two fields and the header

// seal holds the checksum of an archive. Every write transaction stores a new seal. Earlier releases
// ignore the seal, and the transaction ID reveals their writes.
type seal struct {
	txID uint64
	sum  uint64 // sum of entryChecksum over all blocks and index entries
}

func (s seal) encode(header []byte) []byte {
	b := binary.BigEndian.AppendUint64(uint64Key(s.txID), s.sum)
	return binary.BigEndian.AppendUint32(b, checksum(b, header))
}

// parseSeal decodes a seal. ok is false if the seal or the header is damaged.
func parseSeal(b, header []byte) (s seal, ok bool) {
	if len(b) != sealBytes {
		return s, false
	}
	return seal{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])}, binary.BigEndian.Uint32(b[16:]) == checksum(b[:16], header)
}

func checksum(parts ...[]byte) (sum uint32) {
	for _, p := range parts {
		sum = crc32.Update(sum, snapshotframes.CRCTable, p)
	}
	return sum
}

func entryChecksum(bucket, key, value []byte) uint64 {
	return uint64(checksum(bucket, uint64Key(uint64(len(key))), key, value))
}

// readHeader returns the verified header and the seal.
func readHeader(tx *bbolt.Tx) (*pb.ArchiveHeader, seal, error) {
	b, h := tx.Bucket(bucketHeader), &pb.ArchiveHeader{}
	text := b.Get(bucketHeader)
	s, ok := parseSeal(b.Get(sealKey), text)
	if !ok || proto.Unmarshal(text, h) != nil {
		return nil, s, damagef("the header does not match its checksum")
	}
	return h, s, nil
}

// writeTx is a write transaction that keeps the header and the seal current.
type writeTx struct {
	tx     *bbolt.Tx
	header *pb.ArchiveHeader
	sum    uint64
}

// update calls write in a write transaction and commits the transaction.
func update(db *bbolt.DB, write func(*writeTx) error) error {
	tx, err := db.Begin(true)
	if err != nil {
		return err
	}
	// DB.Update is not used, because its rollback after a panic reads the damaged file again.
	defer func() { _ = tx.Rollback() }() // fails only after a commit
	h, s, err := readHeader(tx)
	if err != nil {
		return err
	}
	w := &writeTx{tx, h, s.sum}
	if err := write(w); err != nil {
		return err
	}
	if err := w.writeHeader(); err != nil {
		return err
	}
	return tx.Commit()
}

func (w *writeTx) writeHeader() error {
	text, err := deterministicMarshal.Marshal(w.header)
	if err != nil {
		return fmt.Errorf("cannot encode the job archive header: %w", err)
	}
	b := w.tx.Bucket(bucketHeader)
	if err = b.Put(bucketHeader, text); err == nil {
		err = b.Put(sealKey, seal{uint64(w.tx.ID()), w.sum}.encode(text))
	}
	return asDamage(err)
}

// set stores an entry, or deletes the entry if value is nil. bbolt does no I/O before the commit, so
// an error means that the file is damaged.
func (w *writeTx) set(bucket, key, value []byte) error {
	b := w.tx.Bucket(bucket)
	if old := b.Get(key); old != nil {
		w.sum -= entryChecksum(bucket, key, old)
	}
	if value == nil {
		return asDamage(b.Delete(key))
	}
	w.sum += entryChecksum(bucket, key, value)
	return asDamage(b.Put(key, value))
}

// appendBlock appends a compressed block for the given log entry, and updates the indexes and the
// header.
func (w *writeTx) appendBlock(entry uint64, data []byte, l blockSummary) error {
	h := w.header
	if err := w.set(bucketBlocks, uint64Key(h.Next), append(uint64Key(entry), data...)); err != nil {
		return err
	}
	if err := w.updateIndexes(h.Next, l, false); err != nil {
		return err
	}
	h.Index, h.NewestMs = entry, max(h.NewestMs, l.newestMS)
	h.Next, h.RawBytes, h.Jobs = h.Next+1, h.RawBytes+int64(l.rawBytes), h.Jobs+int64(l.jobs)
	return nil
}

// enforceRetention deletes the oldest blocks until the archive is within the retention limits. The
// newest block is always kept.
func (w *writeTx) enforceRetention(limits RetentionLimits) error {
	for h := w.header; h.First+1 < h.Next; {
		b, err := readBlock(w.tx, h.First)
		if err != nil {
			return err
		}
		l, err := b.summarize()
		if err != nil {
			return asDamage(err)
		}
		if h.RawBytes <= limits.MaxBytes && l.newestMS >= h.NewestMs-limits.MaxAge.Milliseconds() {
			return nil
		}
		if err := w.updateIndexes(h.First, l, true); err != nil {
			return err
		}
		if err := w.set(bucketBlocks, uint64Key(h.First), nil); err != nil {
			return err
		}
		h.First, h.RawBytes, h.Jobs = h.First+1, h.RawBytes-int64(l.rawBytes), h.Jobs-int64(l.jobs)
	}
	return nil
}

// storedBlock returns a compressed block and the index of the log entry that produced the block.
// The data is valid until the transaction ends.
func storedBlock(tx *bbolt.Tx, number uint64) (entry uint64, data []byte, err error) {
	stored := tx.Bucket(bucketBlocks).Get(uint64Key(number))
	if len(stored) < 8 {
		return 0, nil, damagef("block %d is missing", number)
	}
	return binary.BigEndian.Uint64(stored), stored[8:], nil
}

func readBlock(tx *bbolt.Tx, number uint64) (*decodedBlock, error) {
	_, data, err := storedBlock(tx, number)
	if err != nil {
		return nil, err
	}
	b, err := decodeBlock(data)
	if err != nil {
		return nil, damagef("block %d: %w", number, err)
	}
	return b, nil
}
