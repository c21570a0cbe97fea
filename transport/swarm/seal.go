package swarm

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/subtle"
	"encoding/binary"
	"fmt"

	"github.com/zeebo/xxh3"

	"llmos/transport/chunk"
)

// frameSealer encrypts or checksums the frame payloads of one content.
type frameSealer struct {
	digest chunk.Digest
	block  cipher.Block // nil without encryption
	aead   cipher.AEAD  // nil without encryption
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
	s.block = block
	s.aead, err = cipher.NewGCM(block)
	return s, err
}

func (s *frameSealer) integrityMode(headerTag bool) integrityMode {
	switch {
	case s.aead == nil && headerTag:
		return integrityHeaderChecksum
	case s.aead == nil:
		return integrityChecksum
	case headerTag:
		return integrityHeaderAEAD
	}
	return integrityAEAD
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
	h.integrity, h.length = s.integrityMode(false), len(buf)-headerBytes+tagBytes
	if s.aead == nil {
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
	if h.integrity != s.integrityMode(h.integrity.hasHeaderTag()) {
		return nil, fmt.Errorf("%w: the frame does not use the negotiated integrity mode", errIntegrityCheck)
	}
	body := frame[headerBytes:]
	if h.integrity.hasHeaderTag() {
		body, tag := body[:h.size], body[h.size:]
		if subtle.ConstantTimeCompare(s.appendHeaderTag(nil, frame, &h), tag) != 1 {
			return nil, fmt.Errorf("%w: the header of chunk %d failed authentication", errIntegrityCheck, h.index)
		}
		if s.aead == nil {
			return body, nil
		}
		s.applyKeystream(dst[:h.size], body, &h)
		return dst[:h.size], nil
	}
	if s.aead == nil {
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

// sealHeader is like seal, but for a frame with a header tag. Without encryption, buf may omit the
// payload, and the result is then only the header followed by the tag.
func (s *frameSealer) sealHeader(buf []byte, h frameHeader) []byte {
	h.integrity, h.length = s.integrityMode(true), h.size+tagBytes
	if s.aead != nil {
		_, _ = rand.Read(h.nonce[:])
		s.applyKeystream(buf[headerBytes:], buf[headerBytes:], &h)
	}
	h.marshalTo(buf)
	return s.appendHeaderTag(buf, buf, &h)
}

// appendHeaderTag appends the tag of the encoded header head. The tag binds the nonce to the chunk,
// so an attacker cannot test whether one chunk's ciphertext decrypts to another chunk.
func (s *frameSealer) appendHeaderTag(dst, head []byte, h *frameHeader) []byte {
	covered := s.associatedData(head, chunk.Digest{})
	if s.aead != nil {
		return s.aead.Seal(dst, h.nonce[:], nil, covered)
	}
	sum := xxh3.Hash128(append(covered, h.nonce[:]...)).Bytes()
	return append(dst, sum[:]...)
}

// applyKeystream encrypts or decrypts src with the keystream that GCM would use for the header's
// nonce. GCM reserves the counter value 1 for the tag (NIST SP 800-38D, section 7.1).
func (s *frameSealer) applyKeystream(dst, src []byte, h *frameHeader) {
	counter := binary.BigEndian.AppendUint32(h.nonce[:nonceBytes:nonceBytes], 2)
	cipher.NewCTR(s.block, counter).XORKeyStream(dst, src)
}
