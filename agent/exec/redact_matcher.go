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
	blockBytes      = 4
	blockHashBits   = 16 // enough bits that few hashes belong to a secret
	maxIndexedBytes = 64 // of each secret
)

// secretMatcher searches text for secret values.
type secretMatcher struct {
	values      []redaction // longest first; each has at least blockBytes bytes
	stride      int
	blockFilter [1 << blockHashBits / 64]uint64 // the hashes of the keys of blocks
	blocks      map[uint32][]blockPosition
}

// blockPosition is the place of a block in a secret.
type blockPosition struct {
	value  []byte
	offset int
}

func hashBlock(block uint32) uint32 { return block * 0x9E3779B1 >> (32 - blockHashBits) }

func newSecretMatcher(values []redaction) *secretMatcher {
	indexed := min(len(values[len(values)-1].value), maxIndexedBytes)
	s := &secretMatcher{values: values, stride: indexed - blockBytes + 1, blocks: map[uint32][]blockPosition{}}
	for _, v := range values {
		for offset := len(v.value) - indexed; offset+blockBytes <= len(v.value); offset++ {
			block := binary.LittleEndian.Uint32(v.value[offset:])
			s.blocks[block] = append(s.blocks[block], blockPosition{v.value, offset})
			hash := hashBlock(block)
			s.blockFilter[hash/64] |= 1 << (hash % 64)
		}
	}
	return s
}

// findFirst returns the earliest secret in text and the offset of the match, or nil if there is no
// match.
func (s *secretMatcher) findFirst(text []byte) (found *redaction, at int) {
	for at = s.nextCandidate(text, 0); at < len(text); at = s.nextCandidate(text, at+s.stride) {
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
	filter, stride := &s.blockFilter, s.stride
	for at := from; at+blockBytes <= len(text); at += stride {
		hash := hashBlock(binary.LittleEndian.Uint32(text[at : at+blockBytes]))
		if filter[hash/64]&(1<<(hash%64)) != 0 {
			return at
		}
	}
	return len(text)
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
