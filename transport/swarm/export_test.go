package swarm

import "llmos/transport/chunk"

// SetStripes overrides the stripe probe of a running fetch.
func (s *Swarm) SetStripes(d chunk.Digest, active bool) {
	s.mu.Lock()
	f := s.fetches[d]
	s.mu.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stripes.active = active
	f.wakeConnsLocked()
}

// NumStripes returns the number of stripes that s is serving.
func (s *Swarm) NumStripes() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.numStripes
}

// ConnsPerSource returns the number of connections of a striped transfer.
func ConnsPerSource() int { return connsPerSource() }

// NumConns returns the number of connections of a running fetch.
func (s *Swarm) NumConns(d chunk.Digest) int {
	s.mu.Lock()
	f := s.fetches[d]
	s.mu.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.conns)
}
