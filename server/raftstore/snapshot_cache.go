package raftstore

import (
	"bufio"
	"bytes"
	"io"

	"llmos/fsm"
	"llmos/fsm/state"
)

// snapshotPrefixBytes is the length of the prefix that identifies a snapshot. The prefix includes
// the header, with the log index and the state hash.
const snapshotPrefixBytes = 8 << 10

// SnapshotCache avoids decoding a snapshot twice at startup, first when OpenSnapshots verifies the
// snapshot and again when Raft restores it. The zero value is ready to use.
type SnapshotCache struct {
	prefix []byte
	state  *state.State
}

// VerifyAndCache decodes a snapshot and caches the state for the next call to ReadState.
func (c *SnapshotCache) VerifyAndCache(r io.Reader) (err error) {
	in, prefix := peekSnapshotPrefix(r)
	c.prefix = prefix
	c.state, err = fsm.ReadSnapshotWith(in, decodeInBackground)
	return err
}

// ReadState returns the state in a snapshot, like fsm.ReadSnapshot. It uses the cached state if the
// snapshot matches, and always clears the cache.
func (c *SnapshotCache) ReadState(r io.Reader) (*state.State, error) {
	in, prefix := peekSnapshotPrefix(r)
	cached := *c
	if *c = (SnapshotCache{}); cached.state != nil && bytes.Equal(prefix, cached.prefix) {
		return cached.state, nil
	}
	return fsm.ReadSnapshotWith(in, decodeInBackground)
}

func peekSnapshotPrefix(r io.Reader) (all io.Reader, prefix []byte) {
	in := bufio.NewReaderSize(r, snapshotPrefixBytes)
	prefix, _ = in.Peek(snapshotPrefixBytes) // a later read returns the error
	return in, bytes.Clone(prefix)
}
