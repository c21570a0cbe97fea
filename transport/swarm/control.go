package swarm

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"fmt"
	"io"

	"llmos/transport"
)

// controlStream writes or verifies the control frames of one direction of a connection. Each frame
// has an AES-GCM tag, with the header as associated data and the frame's sequence number as the
// nonce. The key belongs to one direction of one connection. A frame that is changed, replayed,
// reordered or reflected therefore fails verification, as does the frame after a dropped one.
//
// A controlStream is not safe for concurrent use.
type controlStream struct {
	aead     cipher.AEAD
	sequence uint64 // number of the next frame
}

// newControlStreams returns the streams for the frames that this end of conn sends and receives.
func newControlStreams(conn *transport.BulkConn) (send, receive controlStream) {
	keys := conn.Keys()
	return newControlStream(keys.Send), newControlStream(keys.Receive)
}

func newControlStream(key transport.BulkKey) controlStream {
	block, err := aes.NewCipher(key[:])
	if err != nil {
		panic(err) // only an invalid key size can fail
	}
	aead, err := cipher.NewGCM(block)
	if err != nil {
		panic(err) // only a block size other than that of AES can fail
	}
	return controlStream{aead: aead}
}

func (s *controlStream) nextNonce() []byte {
	nonce := binary.BigEndian.AppendUint64(make([]byte, nonceBytes-8, nonceBytes), s.sequence)
	s.sequence++
	return nonce
}

// appendFrame appends a control frame that refers to count chunks, starting at index. The caller
// must send the frames in the order of the calls.
func (s *controlStream) appendFrame(out []byte, k frameKind, index, count int) []byte {
	h := frameHeader{kind: k, integrity: integrityAEAD, index: index, size: count, length: tagBytes}
	var head [headerBytes]byte
	h.marshalTo(head[:])
	out = append(out, head[:]...)
	return s.aead.Seal(out, s.nextNonce(), nil, head[:])
}

// appendChunkRanges appends frames of kind k that name the given chunks, one frame per run of
// consecutive indices.
func (s *controlStream) appendChunkRanges(out []byte, k frameKind, chunks []int) []byte {
	for at := 0; at < len(chunks); {
		n := 1
		for at+n < len(chunks) && chunks[at+n] == chunks[at]+n && n < maxChunksPerRequest {
			n++
		}
		out = s.appendFrame(out, k, chunks[at], n)
		at += n
	}
	return out
}

// verify reads the tag of a control frame from r and checks the tag. head is the encoded form of h.
// After an error, the caller must close the connection.
func (s *controlStream) verify(r io.Reader, head []byte, h frameHeader) error {
	if h.kind.hasPayload() {
		return fmt.Errorf("%w: a frame of type %d is not a control frame", errInvalidFrame, h.kind)
	}
	var tag [tagBytes]byte
	if _, err := io.ReadFull(r, tag[:]); err != nil {
		return err
	}
	if _, err := s.aead.Open(nil, s.nextNonce(), tag[:], head); err != nil {
		return fmt.Errorf("%w: a control frame of type %d failed authentication", errInvalidFrame, h.kind)
	}
	return nil
}
