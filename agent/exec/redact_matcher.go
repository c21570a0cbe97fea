package exec

import (
	"bytes"
	"encoding/binary"
)

// All task output is searched for secrets, so the search must be cheap. The matcher samples one
// 4-byte block per stride. The stride is short enough that every occurrence of a secret contains a
// sampled block near its end. The matcher indexes the end, because secrets often start like ordinary
// text, for example with https://.

const (
	blockBytes    = 4
	blockStride   = minRedactedBytes - blockBytes + 1
	blockHashBits = 15 // few hashes belong to a secret, and the filter fits into the CPU's L1 cache
)

// secretMatcher searches text for secret values.
type secretMatcher struct {
	values      []redaction              // longest first; each has at least minRedactedBytes bytes
	blockFilter [1 << blockHashBits]byte // 1 for the hash of each key of blocks
	blocks      map[uint32][]blockPosition
}

// blockPosition is the place of a block in a secret.
type blockPosition struct {
	value  []byte
	offset int
}

func hashBlock(block uint32) uint32 { return block * 0x9E3779B1 >> (32 - blockHashBits) }

func newSecretMatcher(values []redaction) *secretMatcher {
	s := &secretMatcher{values: values, blocks: map[uint32][]blockPosition{}}
	for _, v := range values {
		for offset := len(v.value) - minRedactedBytes; offset+blockBytes <= len(v.value); offset++ {
			block := binary.LittleEndian.Uint32(v.value[offset:])
			s.blocks[block] = append(s.blocks[block], blockPosition{v.value, offset})
			s.blockFilter[hashBlock(block)] = 1
		}
	}
	return s
}

// findFirst returns the earliest secret in text and the offset of the match, or nil if there is no
// match.
func (s *secretMatcher) findFirst(text []byte) (found *redaction, at int) {
	for at = s.nextCandidate(text, 0); at < len(text); at = s.nextCandidate(text, at+blockStride) {
		for _, p := range s.blocks[binary.LittleEndian.Uint32(text[at:])] {
			if at >= p.offset && bytes.HasPrefix(text[at-p.offset:], p.value) {
				return s.findFirstAround(text, at)
			}
		}
	}
	return nil, 0
}

// nextCandidate returns the offset of the next sampled block that passes the filter, or len(text).
func (s *secretMatcher) nextCandidate(text []byte, from int) int {
	at := from
	// The constant offsets let the compiler omit the bounds checks, and eight blocks share one branch.
	for ; at+8*blockStride <= len(text); at += 8 * blockStride {
		group := (*[8 * blockStride]byte)(text[at:])
		hits := s.filter(group[0*blockStride:]) | s.filter(group[1*blockStride:])
		hits |= s.filter(group[2*blockStride:]) | s.filter(group[3*blockStride:])
		hits |= s.filter(group[4*blockStride:]) | s.filter(group[5*blockStride:])
		hits |= s.filter(group[6*blockStride:]) | s.filter(group[7*blockStride:])
		if hits != 0 {
			break
		}
	}
	for ; at+blockBytes <= len(text); at += blockStride {
		if s.filter(text[at:]) != 0 {
			return at
		}
	}
	return len(text)
}

// filter returns 0 if the block at the start of text belongs to no secret.
func (s *secretMatcher) filter(text []byte) byte {
	return s.blockFilter[hashBlock(binary.LittleEndian.Uint32(text))]
}

// findFirstAround returns the earliest secret, given the first sampled block that belongs to a secret.
// A longer secret can start earlier and end later than the secret of that block.
func (s *secretMatcher) findFirstAround(text []byte, sampled int) (found *redaction, at int) {
	for i := range s.values {
		value := s.values[i].value
		from := max(sampled-len(value), 0)
		offset := bytes.Index(text[from:min(sampled+len(value), len(text))], value)
		if offset >= 0 && (found == nil || from+offset < at) {
			found = &s.values[i]
			at = from + offset
		}
	}
	return found, at
}
