package swarm

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/subtle"
	"fmt"

	"github.com/zeebo/xxh3"

	"llmos/transport/chunk"
)

// frameSealer encrypts or checksums the frame payloads of one content.
type frameSealer struct {
	digest chunk.Digest
	aead   cipher.AEAD // nil without encryption
}

// newFrameSealer returns a sealer that encrypts with key. An empty key selects checksums without
// encryption.
func newFrameSealer(d chunk.Digest, key []byte) (*frameSealer, error) {
	s := &frameSealer{digest: d}
	if len(key) == 0 {
		return s, nil
	}
	if len(key) != keyBytes {
		return nil, fmt.Errorf("the content key must be %d bytes long, not %d", keyBytes, len(key))
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	s.aead, err = cipher.NewGCM(block)
	return s, err
}

func (s *frameSealer) encrypts() bool { return s.aead != nil }

// integrityMode returns the mode of a frame whose tag covers the payload.
func (s *frameSealer) integrityMode() integrityMode {
	if s.encrypts() {
		return integrityAEAD
	}
	return integrityChecksum
}

// associatedData returns the data that the tag covers in addition to the payload. base is the
// digest of the delta base, or zero if the frame is not a delta.
func (s *frameSealer) associatedData(head []byte, base chunk.Digest) []byte {
	out := make([]byte, 0, authenticatedHeaderBytes+2*len(s.digest))
	out = append(out, head[:authenticatedHeaderBytes]...)
	out = append(out, s.digest[:]...)
	return append(out, base[:]...)
}

// seal completes a frame in place by writing the header, encrypting the payload if there is a key,
// and appending the tag. buf must hold headerBytes of space followed by the encoded chunk, with
// spare capacity for the tag.
func (s *frameSealer) seal(buf []byte, h frameHeader, base chunk.Digest) []byte {
	h.integrity, h.length = s.integrityMode(), len(buf)-headerBytes+tagBytes
	if !s.encrypts() {
		h.marshalTo(buf)
		sum := s.checksum(buf, base)
		return append(buf, sum[:]...)
	}
	_, _ = rand.Read(h.nonce[:]) // crypto/rand.Read never fails
	h.marshalTo(buf)
	body := buf[headerBytes:]
	return buf[:headerBytes+len(s.aead.Seal(body[:0], h.nonce[:], body, s.associatedData(buf, base)))]
}

// open verifies a frame and returns the payload without the tag. An encrypted payload is decrypted
// into dst, which must have enough capacity. An unencrypted payload is returned as a subslice of
// frame. frame is not modified, so it can be relayed. If the frame has a header tag, the caller must
// verify the payload before using it.
func (s *frameSealer) open(dst, frame []byte, h frameHeader, base chunk.Digest) ([]byte, error) {
	body := frame[headerBytes:]
	if h.integrity == integrityHeaderChecksum && !s.encrypts() {
		if sum := s.headerChecksum(frame, &h); subtle.ConstantTimeCompare(sum[:], body[h.size:]) != 1 {
			return nil, fmt.Errorf("%w: checksum mismatch in the header of chunk %d", errIntegrityCheck, h.index)
		}
		return body[:h.size], nil
	}
	if h.integrity != s.integrityMode() {
		return nil, fmt.Errorf("%w: the frame does not use the negotiated integrity mode", errIntegrityCheck)
	}
	if !s.encrypts() {
		at := len(frame) - tagBytes
		sum := s.checksum(frame[:at], base)
		if subtle.ConstantTimeCompare(sum[:], frame[at:]) != 1 {
			return nil, fmt.Errorf("%w: checksum mismatch in chunk %d", errIntegrityCheck, h.index)
		}
		return body[:len(body)-tagBytes], nil
	}
	out, err := s.aead.Open(dst[:0], h.nonce[:], body, s.associatedData(frame, base))
	if err != nil {
		return nil, fmt.Errorf("%w: chunk %d failed authentication", errIntegrityCheck, h.index)
	}
	return out, nil
}

// checksum computes the tag of an unencrypted frame. frame must not include the tag.
func (s *frameSealer) checksum(frame []byte, base chunk.Digest) [tagBytes]byte {
	return xxh3.Hash128Seed(frame[headerBytes:], xxh3.Hash(s.associatedData(frame, base))).Bytes()
}

// sealHeader is like seal, but for a frame with a header tag, which is only valid without
// encryption. buf may omit the payload, and the result is then only the header followed by the tag.
func (s *frameSealer) sealHeader(buf []byte, h frameHeader) []byte {
	h.integrity, h.length = integrityHeaderChecksum, h.size+tagBytes
	h.marshalTo(buf)
	sum := s.headerChecksum(buf, &h)
	return append(buf, sum[:]...)
}

// headerChecksum computes the header tag of the encoded header head.
func (s *frameSealer) headerChecksum(head []byte, h *frameHeader) [tagBytes]byte {
	return xxh3.Hash128(append(s.associatedData(head, chunk.Digest{}), h.nonce[:]...)).Bytes()
}
