package journal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// sectorBytes is the unit that a disk writes atomically.
const sectorBytes = 512

// replay applies the complete writes in data and returns their total size.
func (j *Journal) replay(data []byte) (validBytes int64, err error) {
	var pending []*pb.Assignment // applied by the index record that ends their write
	frameEnd, synced := 0, 0
	for at := 0; at < len(data); {
		n, record, ok := parseRecord(data[at:])
		if !ok {
			if at < synced || !isTorn(data, at, n, frameEnd) {
				return 0, fmt.Errorf("checksum mismatch in the record at byte %d of %d", at, len(data))
			}
			break
		}
		switch h, isHeader := parseFrameHeader(record); {
		case isHeader:
			frameEnd, synced = at+n+h.length, h.synced
		case record[0] == kindAssigned:
			a := &pb.Assignment{}
			err = proto.Unmarshal(record[1:], a)
			pending = append(pending, a)
		default:
			for _, a := range pending {
				j.tasks[a.GetTask().GetId()] = a
			}
			pending, validBytes, err = nil, int64(at+n), j.applyFinalRecord(record)
		}
		if err != nil {
			return 0, fmt.Errorf("invalid record at byte %d: %w", at, err)
		}
		at += n
	}
	if validBytes < int64(synced) {
		return 0, fmt.Errorf("the file has %d valid bytes, but %d bytes were synced", validBytes, synced)
	}
	return validBytes, nil
}

// applyFinalRecord applies a record that can end a write.
func (j *Journal) applyFinalRecord(record []byte) error {
	switch body := record[1:]; record[0] {
	case kindRemoved:
		delete(j.tasks, string(body))
	case kindIndex:
		index, n := binary.Uvarint(body)
		if n <= 0 {
			return errors.New("the index record is truncated")
		}
		j.index = max(j.index, index)
	default:
		return fmt.Errorf("unknown record type %d: a newer version of llmos wrote the journal", record[0])
	}
	return nil
}

// isTorn reports whether a crash explains the invalid record at data[at:], whose claimed size is n.
// A crash affects only unsynced writes, and has two effects: the file ends early, or sectors read
// as zeros. frameEnd is the end of the latest frame that has a valid header.
func isTorn(data []byte, at, n, frameEnd int) bool {
	if frameEnd > len(data) {
		return true
	}
	anyRecord, synced := scanLaterRecords(data, at)
	switch {
	case synced:
		return false
	case hasUnwrittenBytes(data, at, min(at+n, len(data))):
		return true
	}
	// No header vouches for the record's length. A damaged length can also point past the end.
	return at >= frameEnd && at+n > len(data) && !anyRecord && !matchesChecksum(data[at:])
}

// scanLaterRecords searches for valid records after the invalid record at data[at:]. synced is true
// if one of those records proves that the invalid record was synced.
func scanLaterRecords(data []byte, at int) (anyRecord, synced bool) {
	afterSync := false
	for next := at + 1; next+recordHeaderBytes < len(data); next++ {
		if kind := data[next+recordHeaderBytes]; kind < kindAssigned || kind > kindIndex {
			continue
		}
		n, record, ok := parseRecord(data[next:])
		if !ok {
			continue
		}
		h, isHeader := parseFrameHeader(record)
		if afterSync || h.synced > at {
			return true, true
		}
		// An index record ends a write that is synced before the next write starts.
		anyRecord, afterSync = true, record[0] == kindIndex && !isHeader
		next += n - 1
	}
	return anyRecord, false
}

// hasUnwrittenBytes reports whether data[from:to] overlaps a sector of zeros or a run of zeros at
// the end of the file. The bytes before from do not count as part of a sector.
func hasUnwrittenBytes(data []byte, from, to int) bool {
	for start := from; start < to; {
		end := min(start-start%sectorBytes+sectorBytes, len(data))
		if len(bytes.TrimRight(data[start:end], "\x00")) == 0 {
			return true
		}
		start = end
	}
	written := len(bytes.TrimRight(data, "\x00"))
	return written < to && len(data)-written > 1 // one flipped bit can produce one zero byte
}
