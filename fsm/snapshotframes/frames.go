// Package snapshotframes implements the framing of state snapshots. A frame is one kind byte, a four-byte
// big-endian length and the payload. Package fsm interprets the records.
package snapshotframes

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"google.golang.org/protobuf/proto"
)

// Frame kinds.
const (
	KindHeader  = 'H'
	KindRecord  = 'R'
	KindTrailer = 'T'
)

const (
	maxRecordBytes = 16 << 20 // the largest record is a job with its spec
	maxHeaderBytes = 4 << 10  // applies to the header and the trailer
	readChunkBytes = 64 << 10 // bytes per read
)

// CRCTable is the CRC-32C table for the snapshot checksum.
var CRCTable = crc32.MakeTable(crc32.Castagnoli)

// marshalOptions encodes equal messages to identical bytes.
var marshalOptions = proto.MarshalOptions{Deterministic: true}

// Writer writes frames to W.
type Writer struct {
	W   io.Writer
	buf []byte
}

// Write encodes m and writes one frame of the given kind.
func (w *Writer) Write(kind byte, m proto.Message) error {
	buf, err := marshalOptions.MarshalAppend(append(w.buf[:0], kind, 0, 0, 0, 0), m)
	if err != nil {
		return fmt.Errorf("cannot encode a snapshot record: %w", err)
	}
	w.buf = buf
	size := len(buf) - 5
	if size > maxRecordBytes {
		return fmt.Errorf("a snapshot record is %d bytes long; the limit is %d", size, maxRecordBytes)
	}
	binary.BigEndian.PutUint32(buf[1:5], uint32(size))
	if _, err := w.W.Write(buf); err != nil {
		return fmt.Errorf("cannot write the snapshot: %w", err)
	}
	return nil
}

// errTruncated is returned when a snapshot ends before its trailer is complete.
var errTruncated = errors.New("the snapshot is truncated")

// Reader reads frames from R.
type Reader struct {
	R        *bufio.Reader
	Checksum uint32 // CRC-32C of all bytes read so far
	buf      []byte
}

// ReadExactly reads exactly n bytes. The result is valid until the next read.
func (r *Reader) ReadExactly(n int) ([]byte, error) {
	r.buf = r.buf[:0]
	for len(r.buf) < n { // read in chunks, so that a corrupt length cannot cause a large allocation
		at, step := len(r.buf), min(n-len(r.buf), readChunkBytes)
		r.buf = append(r.buf, make([]byte, step)...)
		if _, err := io.ReadFull(r.R, r.buf[at:]); errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return nil, errTruncated
		} else if err != nil {
			return nil, err
		}
	}
	r.Checksum = crc32.Update(r.Checksum, CRCTable, r.buf)
	return r.buf, nil
}

// NextFrame reads the next frame. The payload is valid until the next read.
func (r *Reader) NextFrame() (kind byte, payload []byte, err error) {
	head, err := r.ReadExactly(5)
	if err != nil {
		return 0, nil, err
	}
	kind = head[0]
	size, limit := binary.BigEndian.Uint32(head[1:]), uint32(maxHeaderBytes)
	if kind == KindRecord {
		limit = maxRecordBytes
	}
	if size > limit {
		return 0, nil, fmt.Errorf("a snapshot frame of kind %q declares a size of %d bytes; the limit is %d", kind, size, limit)
	}
	payload, err = r.ReadExactly(int(size))
	return kind, payload, err
}
