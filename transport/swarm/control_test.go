package swarm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"slices"
	"testing"

	"llmos/transport"
)

// readControlFrames verifies the frames in data, and returns the number of valid frames before the
// first error.
func readControlFrames(s controlStream, data []byte) (valid int, err error) {
	head := make([]byte, headerBytes)
	for r := bytes.NewReader(data); r.Len() > 0; valid++ {
		if _, err := io.ReadFull(r, head); err != nil {
			return valid, err
		}
		h, err := parseHeader(head)
		if err == nil {
			err = s.verify(r, head, h)
		}
		if err != nil {
			return valid, err
		}
	}
	return valid, nil
}

func TestControlStreamRejectsEveryBitFlip(t *testing.T) {
	key := transport.BulkKey{1}
	for _, kind := range []frameKind{kindKeepalive, kindUnavailable, kindRequestChunks, kindCancelChunks, kindRequestManifest, kindReportCorrupt, kindOfferStripes} {
		sender := newControlStream(key)
		frame := sender.appendFrame(nil, kind, 5, 3)
		if valid, err := readControlFrames(newControlStream(key), frame); valid != 1 || err != nil {
			t.Fatalf("readControlFrames(kind %d) = %d, %v; want 1, nil", kind, valid, err)
		}
		for bit := range 8 * len(frame) {
			changed := bytes.Clone(frame)
			changed[bit/8] ^= 1 << (bit % 8)
			if bit/8 < crcOffset { // anyone can recompute the CRC
				binary.LittleEndian.PutUint32(changed[crcOffset:], crc32.Checksum(changed[:crcOffset], castagnoli))
			}
			if valid, err := readControlFrames(newControlStream(key), changed); valid != 0 || !errors.Is(err, errInvalidFrame) {
				t.Errorf("readControlFrames(kind %d with bit %d flipped) = %d, %v; want 0, %v", kind, bit, valid, err, errInvalidFrame)
			}
		}
	}
}

func TestControlStreamRejectsMisplacedFrames(t *testing.T) {
	key := transport.BulkKey{1}
	sender, other := newControlStream(key), newControlStream(transport.BulkKey{2})
	untagged := make([]byte, headerBytes)
	(&frameHeader{kind: kindRequestChunks, size: 1}).marshalTo(untagged)
	first := sender.appendFrame(nil, kindRequestChunks, 0, 1)
	second := sender.appendFrame(nil, kindCancelChunks, 0, 1)
	third := sender.appendFrame(nil, kindRequestChunks, 1, 1)
	for _, c := range []struct {
		name  string
		data  []byte
		valid int
		err   error
	}{
		{"in order", slices.Concat(first, second, third), 3, nil},
		{"replayed", slices.Concat(first, first), 1, errInvalidFrame},
		{"reordered", slices.Concat(second, first), 0, errInvalidFrame},
		{"dropped", slices.Concat(first, third), 1, errInvalidFrame},
		{"another key", other.appendFrame(nil, kindRequestChunks, 0, 1), 0, errInvalidFrame},
		{"no tag", untagged, 0, errInvalidFrame},
	} {
		if valid, err := readControlFrames(newControlStream(key), c.data); valid != c.valid || !errors.Is(err, c.err) {
			t.Errorf("readControlFrames(%s) = %d, %v; want %d, %v", c.name, valid, err, c.valid, c.err)
		}
	}
}
