package journal

import (
	"encoding/binary"
	"hash/crc32"
)

// A record consists of a 4-byte length, a 4-byte CRC-32C, a kind and a body. The length and the
// checksum cover the kind and the body.
//
// A frame consists of a header and the records of one write. The header is an index record with
// index 0, followed by the fields of frameHeader. Releases without frames ignore the bytes after an
// index, so those releases can read the journal and append records without a header.
const (
	recordHeaderBytes = 8
	maxRecordBytes    = 4 << 20 // size limit for kind and body
	frameHeaderBytes  = recordHeaderBytes + 2 + 16
)

// Kinds of journal records.
const (
	kindAssigned = 1 // body: pb.Assignment
	kindRemoved  = 2 // body: task ID
	kindIndex    = 3 // body: index of the latest desired state, as a uvarint
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// frameHeader describes one write.
type frameHeader struct {
	length int // total size of the frame's records
	synced int // number of bytes of the file that were durable before the frame could be read
}

func appendRecord(buf []byte, kind byte, body []byte) []byte {
	record := append([]byte{kind}, body...)
	buf = binary.LittleEndian.AppendUint32(buf, uint32(len(record)))
	buf = binary.LittleEndian.AppendUint32(buf, crc32.Checksum(record, castagnoli))
	return append(buf, record...)
}

func encodeFrame(records []byte, synced int64) []byte {
	body := binary.LittleEndian.AppendUint64([]byte{0}, uint64(len(records)))
	body = binary.LittleEndian.AppendUint64(body, uint64(synced))
	return append(appendRecord(nil, kindIndex, body), records...)
}

// parseRecord parses the first record in data. If the record is invalid, n is its claimed size.
func parseRecord(data []byte) (n int, record []byte, ok bool) {
	if len(data) < recordHeaderBytes {
		return recordHeaderBytes, nil, false
	}
	length := binary.LittleEndian.Uint32(data)
	if length == 0 || length > maxRecordBytes {
		return recordHeaderBytes, nil, false
	}
	n = recordHeaderBytes + int(length)
	if n > len(data) {
		return n, nil, false
	}
	record = data[recordHeaderBytes:n]
	return n, record, matchesChecksum(data[:n])
}

// matchesChecksum reports whether data is exactly one record. It ignores the record's length field.
func matchesChecksum(data []byte) bool {
	return len(data) > recordHeaderBytes && crc32.Checksum(data[recordHeaderBytes:], castagnoli) == binary.LittleEndian.Uint32(data[4:])
}

// parseFrameHeader decodes a valid record if that record is a frame header.
func parseFrameHeader(record []byte) (h frameHeader, ok bool) {
	if len(record) != frameHeaderBytes-recordHeaderBytes || record[0] != kindIndex {
		return h, false
	}
	return frameHeader{int(binary.LittleEndian.Uint64(record[2:])), int(binary.LittleEndian.Uint64(record[10:]))}, true
}
