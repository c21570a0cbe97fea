package swarm

import (
	"context"
	"errors"
	"fmt"
	"time"

	"llmos/transport/chunk"
	"llmos/transport/codec"
)

// receivedChunk is a chunk frame that has been read but not yet verified or decoded.
type receivedChunk struct {
	conn   *downloadConn
	header frameHeader
	frame  []byte
}

// receiveLoop reads frames from the source and passes chunks to the decode workers. Reading blocks
// while all workers are busy, which applies backpressure to the source.
func (d *downloadConn) receiveLoop(ctx context.Context) error {
	f := d.fetch
	for {
		h, frame, err := d.readFrame()
		if err != nil {
			return err
		}
		if h.kind == kindCodecExplanation {
			d.handleCodecExplanation(h, frame)
			continue
		}
		if h.kind != kindChunk || h.index >= f.manifest.NumChunks() || h.size != f.manifest.Chunk(h.index).Size {
			return fmt.Errorf("%w: the manifest has no chunk %d of %d bytes", errInvalidFrame, h.index, h.size)
		}
		if h.integrity.hasHeaderTag() && !(d.headerTags && f.manifest.HasChunkHashes()) {
			return fmt.Errorf("%w: the tag of chunk %d does not cover the payload", errInvalidFrame, h.index)
		}
		f.wireBytes.Add(int64(len(frame)))
		if f.foreground.Load() {
			f.swarm.throttle.recordForegroundBytes(len(frame))
		}
		f.mu.Lock()
		d.meter.add(h.size)
		d.lastActivity = time.Now()
		f.mu.Unlock()
		select {
		case f.arrivals <- receivedChunk{d, h, frame}:
		case <-ctx.Done():
			putBuffer(frame)
			return ctx.Err()
		}
	}
}

// handleCodecExplanation stores the source's explanation of its choice of codec.
func (d *downloadConn) handleCodecExplanation(h frameHeader, frame []byte) {
	if body, err := d.grant.sealer.open(make([]byte, 0, h.length), frame, h, chunk.Digest{}); err == nil {
		d.fetch.mu.Lock()
		d.fetch.codecExplanation = string(body)
		d.fetch.mu.Unlock()
	}
	putBuffer(frame)
}

// processReceivedChunks is a decode worker. It processes received chunks until ctx is done.
func (f *activeFetch) processReceivedChunks(ctx context.Context) {
	var dec codec.Decoder
	for {
		select {
		case a := <-f.arrivals:
			f.processChunk(&dec, a)
		case <-ctx.Done():
			return
		}
	}
}

// processChunk verifies a frame's tag, caches the unchanged frame for relaying, and writes the
// decoded chunk to the store. The tag of an encrypted frame covers the payload, so a chunk that was
// changed in transit is never relayed.
func (f *activeFetch) processChunk(dec *codec.Decoder, a receivedChunk) {
	var baseDigest chunk.Digest
	if a.header.codec == codec.Delta {
		baseDigest = f.base.digestOrZero()
	}
	var open []byte
	if a.header.integrity == integrityAEAD {
		open = getBuffer(a.header.length)
		defer putBuffer(open)
	}
	body, err := a.conn.grant.sealer.open(open, a.frame, a.header, baseDigest)
	if err != nil {
		putBuffer(a.frame)
		a.conn.cancel(err) // the chunk index is unreliable, so reconnect and repeat all pending requests
		return
	}
	key := frameKey{content: f.digest, key: a.conn.grant.key, index: a.header.index}
	frame := newFrame(key, a.header, baseDigest, a.frame)
	defer frame.release()
	if a.conn.welcome.GetBase() {
		frame.availableBase = f.base.digestOrZero()
	}
	if !f.claimReceivedChunk(a) {
		return
	}
	f.swarm.cache.put(frame)
	f.frameSignal.broadcast()
	err = f.decodeAndWrite(dec, a.header, body)
	switch {
	case err == nil:
		f.wakeIfComplete()
	case errors.Is(err, errBaseUnreadable):
		f.retryChunk(a, err)
		f.disableDeltas(err)
	case errors.Is(err, chunk.ErrCorrupt) && a.header.integrity.hasHeaderTag():
		f.swarm.cache.evictChunk(key, baseDigest)
		f.requireFullTags(fmt.Errorf("%w: chunk %d does not match its hash", errIntegrityCheck, a.header.index))
		f.retryChunk(a, err)
	case errors.Is(err, chunk.ErrCorrupt), errors.Is(err, codec.ErrCorrupt), errors.Is(err, codec.ErrBaseLength), errors.Is(err, codec.ErrUnknownCodec):
		f.swarm.cache.evictChunk(key, baseDigest)
		f.retryChunk(a, err)
		a.conn.reportCorruptChunk(a.header.index, fmt.Errorf("%w: %w", chunk.ErrCorrupt, err))
	default:
		f.fail(err)
	}
}

// decodeAndWrite decodes a payload and writes the chunk to the store.
func (f *activeFetch) decodeAndWrite(dec *codec.Decoder, h frameHeader, body []byte) error {
	if h.codec == codec.Plain && len(body) == h.size {
		return f.content.WriteChunkWithChecksum(h.index, body, h.chunkChecksum())
	}
	raw := getBuffer(h.size)[:h.size]
	defer putBuffer(raw)
	t := f.manifest.Chunk(h.index).DType
	if h.codec == codec.Delta {
		return f.applyDelta(dec, h, body, raw)
	}
	if err := dec.Decode(raw, h.codec, t, body); err != nil {
		return err
	}
	return f.content.WriteChunkWithChecksum(h.index, raw, h.chunkChecksum())
}

// applyDelta decodes a delta into raw and writes the chunk. The store verifies the result, so the base is
// verified only to find the cause of a failure.
func (f *activeFetch) applyDelta(dec *codec.Decoder, h frameHeader, body, raw []byte) error {
	read := (*chunk.Content).ReadChunkUnverified
	if !f.manifest.HasChunkHashes() {
		read = (*chunk.Content).ReadChunk
	}
	old := f.base.readBaseChunk(h.index, raw, read)
	if old == nil {
		return errBaseUnreadable
	}
	err := dec.DecodeDelta(raw, f.manifest.Chunk(h.index).DType, old, body)
	if err == nil {
		err = f.content.WriteChunkWithChecksum(h.index, raw, h.chunkChecksum())
	}
	if err != nil && f.base.readBaseChunk(h.index, raw, (*chunk.Content).ReadChunk) == nil {
		return errBaseUnreadable
	}
	return err
}

// claimReceivedChunk marks the chunk of a verified frame as received. The result is false for a
// duplicate, such as a chunk that another source has already sent.
func (f *activeFetch) claimReceivedChunk(a receivedChunk) bool {
	f.mu.Lock()
	fresh := f.picker.markReceived(a.header.index)
	if fresh {
		f.lastChunkAt = time.Now()
		f.meter.add(a.header.size)
	}
	f.mu.Unlock()
	if !fresh {
		f.duplicateBytes.Add(int64(a.header.size))
		if a.conn.duplicates.Add(1) > maxPendingPerSource {
			a.conn.cancel(fmt.Errorf("%w: the source node sent too many chunks that were not requested", errInvalidFrame))
		}
		return false
	}
	f.receivedBytes.Add(int64(a.header.size))
	a.conn.wake.broadcast()
	return true
}

// wakeIfComplete wakes the run loop if no chunk is missing.
func (f *activeFetch) wakeIfComplete() {
	f.mu.Lock()
	last := f.picker.remaining == 0
	f.mu.Unlock()
	if last {
		f.wake.broadcast()
	}
}

// errBaseUnreadable means that the base chunk needed to decode a delta cannot be read.
var errBaseUnreadable = errors.New("the base content for delta decoding is corrupt")

// reportCorruptChunk reports a corrupt chunk to the source, so that the source verifies its copy,
// and then ends the connection.
func (d *downloadConn) reportCorruptChunk(i int, reason error) {
	d.fetch.mu.Lock()
	d.corruptChunks, d.corruptErr = append(d.corruptChunks, i), reason
	d.fetch.mu.Unlock()
	d.wake.broadcast()
}

// retryChunk requests a chunk again after the received copy proved unusable.
func (f *activeFetch) retryChunk(a receivedChunk, err error) {
	f.swarm.Log.Warn("received chunk is unusable; fetching it again", "content", f.digest, "chunk", a.header.index, "from", a.conn.source.NodeID, "error", err)
	f.mu.Lock()
	f.picker.markMissing(a.header.index)
	f.wakeConnsLocked()
	f.mu.Unlock()
}

// disableDeltas drops the delta base and reconnects to all sources.
func (f *activeFetch) disableDeltas(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.request.Base = chunk.Digest{}
	f.reconnectAllLocked(err)
}

// requireFullTags reconnects to all sources and requests tags that cover the payload.
func (f *activeFetch) requireFullTags(reason error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fullTags = true
	for _, in := range f.conns {
		if in.headerTags {
			in.cancel(reason)
		}
	}
}

// reconnectAllLocked closes every connection, so that the workers reconnect with changed handshake
// parameters. f.mu must be held.
func (f *activeFetch) reconnectAllLocked(reason error) {
	for _, in := range f.conns {
		in.cancel(reason)
	}
}
