package chunk

import (
	"encoding/binary"
	"errors"
	"slices"
)

// This file finds the content that has given chunks, without parsing the manifests of other content.

func sumPrefix(sum *Sum) uint64 { return binary.LittleEndian.Uint64(sum[:]) }

// firstSumPrefix returns the hash prefix of the first chunk of a file that is not empty.
func (m *Manifest) firstSumPrefix(file int) uint64 {
	return sumPrefix(&m.sums[m.FileChunks(file).From])
}

// indexSums keeps the hash prefixes of c's chunks in memory for later searches.
func (c *Content) indexSums() {
	if c.object.sumPrefixes.Load() != nil {
		return
	}
	prefixes := make([]uint64, len(c.manifest.sums))
	for i := range prefixes {
		prefixes[i] = sumPrefix(&c.manifest.sums[i])
	}
	slices.Sort(prefixes)
	c.object.sumPrefixes.Store(&prefixes)
}

// mayHaveChunk reports whether o has a chunk whose hash prefix is a key of wanted, or is not yet indexed.
func mayHaveChunk[T any](o *contentRecord, wanted map[uint64]T) bool {
	prefixes := o.sumPrefixes.Load()
	if prefixes == nil {
		return true
	}
	if len(*prefixes) <= len(wanted) {
		return slices.ContainsFunc(*prefixes, func(prefix uint64) bool {
			_, found := wanted[prefix]
			return found
		})
	}
	for prefix := range wanted {
		if _, found := slices.BinarySearch(*prefixes, prefix); found {
			return true
		}
	}
	return false
}

// searchChunks calls fn for each candidate that may have a chunk whose hash prefix is a key of wanted.
// fn deletes the keys that it no longer needs. The search stops at the first error, and does not affect
// the eviction order.
func searchChunks[T any](s *Store, candidates []*contentRecord, wanted map[uint64]T, fn func(*Content) error) error {
	for _, o := range candidates {
		if len(wanted) == 0 {
			break
		}
		if !mayHaveChunk(o, wanted) {
			continue
		}
		c, err := s.open(o.digest, false)
		if err != nil {
			continue // the content has been evicted or is damaged
		}
		c.indexSums()
		if c.manifest.HasChunkHashes() {
			err = fn(c)
		}
		if err := errors.Join(err, c.Close()); err != nil {
			return err
		}
	}
	return nil
}

// searchOtherContent calls searchChunks for all complete content except exclude.
func searchOtherContent[T any](s *Store, exclude Digest, wanted map[uint64]T, fn func(*Content) error) error {
	candidates := s.listByLastUse(func(o *contentRecord) bool { return o.complete && o.digest != exclude })
	return searchChunks(s, candidates, wanted, func(c *Content) error {
		if !c.IsComplete() { // the content has changed since it was listed
			return nil
		}
		return fn(c)
	})
}

// listByLastUse returns the content that satisfies match, most recently used first.
func (s *Store) listByLastUse(match func(*contentRecord) bool) []*contentRecord {
	s.mu.Lock()
	defer s.mu.Unlock()
	var records []*contentRecord
	for _, o := range s.objects {
		if match(o) {
			records = append(records, o)
		}
	}
	slices.SortFunc(records, func(a, b *contentRecord) int { return b.lastUsed.Compare(a.lastUsed) })
	return records
}
