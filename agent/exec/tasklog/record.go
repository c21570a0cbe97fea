package tasklog

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// A log is a single ordered stream of stdout and stderr bytes, split into records. Each segment
// file is named after the stream offset of the segment's first byte. Stream offsets count only the
// task's output and exclude record headers, so offsets do not depend on the framing.

const (
	recordHeaderBytes = 16
	maxRecordBytes    = 64 << 10
	recordMagic       = 0x4c // 'L'
	flagStderr        = 1
	segmentsPerLog    = 8 // a segment holds this fraction (1/n) of the size limit
	segmentSuffix     = ".log"
)

// record is one timestamped piece of output.
type record struct {
	stderr bool
	timeMS int64
	data   []byte
}

// appendRecord appends the encoded record to buf.
func appendRecord(buf []byte, r record) []byte {
	var header [recordHeaderBytes]byte
	header[0] = recordMagic
	if r.stderr {
		header[1] = flagStderr
	}
	binary.LittleEndian.PutUint32(header[4:], uint32(len(r.data)))
	binary.LittleEndian.PutUint64(header[8:], uint64(r.timeMS))
	return append(append(buf, header[:]...), r.data...)
}

// errTruncatedRecord means that the data ends in the middle of a record. Either the record is still
// being written, or the writer died.
var errTruncatedRecord = errors.New("the log record is truncated")

// decodeRecordHeader parses a record header. It returns the record without data, and the length of
// the data.
func decodeRecordHeader(b []byte) (r record, length int, err error) {
	if len(b) < recordHeaderBytes {
		return record{}, 0, errTruncatedRecord
	}
	n := binary.LittleEndian.Uint32(b[4:])
	if b[0] != recordMagic || b[1] > flagStderr || n == 0 || n > maxRecordBytes {
		return record{}, 0, fmt.Errorf("the log is corrupt: invalid record header % x", b[:8])
	}
	return record{stderr: b[1] == flagStderr, timeMS: int64(binary.LittleEndian.Uint64(b[8:]))}, int(n), nil
}
