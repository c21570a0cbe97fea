package swarm

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"llmos/transport/chunk"
	"llmos/transport/codec"
)

// frameEncoder builds frames for an uploadConn. Each goroutine needs its own frameEncoder.
type frameEncoder struct {
	upload *uploadConn
	codec  codec.Encoder
}

// minSendfileBytes is the smallest chunk that is sent directly from its file. Smaller chunks are
// cheaper to send in batches.
const minSendfileBytes = 128 << 10

// buildChunkFrame reads chunk i, encodes the chunk with the best codec for this connection, and
// seals the frame. The chunk is not verified here, because the receiver verifies it.
func (e *frameEncoder) buildChunkFrame(i int) (*frame, error) {
	o := e.upload
	k := o.content.Manifest().Chunk(i)
	h := frameHeader{kind: kindChunk, index: i, size: k.Size}
	h.setChunkChecksum(o.content.ChunkChecksum(i))
	hasBase, selected := o.base != nil && o.base.baseChunkIndex[i] >= 0, false
	if !hasBase {
		h.codec, selected = o.selector.selectWithoutSample(k.DType)
	}
	if selected && h.codec == codec.Plain && o.headerTags && k.Size >= minSendfileBytes {
		if file, err := o.content.OpenChunk(i); err == nil { // otherwise, the read below handles the error
			h.integrity = integrityHeaderChecksum
			f := newFrame(o.frameKeyFor(i), h, chunk.Digest{}, o.grant.sealer.sealHeader(make([]byte, headerBytes, headerBytes+tagBytes), h))
			f.file = file
			return f, nil
		}
	}
	buf := getBuffer(headerBytes + k.Size + tagBytes)
	raw, err := o.content.ReadChunkUnverified(i, buf[headerBytes:headerBytes:cap(buf)])
	var old []byte
	if err == nil && hasBase {
		scratch := getBuffer(k.Size)
		defer putBuffer(scratch)
		old = o.base.readBaseChunk(i, scratch, (*chunk.Content).ReadChunk)
	}
	if err == nil && !selected {
		h.codec, err = o.selector.selectCodec(k.DType, old, raw)
	}
	if err != nil {
		putBuffer(buf)
		return nil, err
	}
	return e.encodeAndSeal(buf, raw, h, k.DType, old)
}

// encodeAndSeal encodes raw with h.codec, unless that saves nothing, and returns the sealed frame.
// raw must be stored in buf, directly after headerBytes of space for the header. encodeAndSeal takes
// ownership of buf.
func (e *frameEncoder) encodeAndSeal(buf, raw []byte, h frameHeader, t codec.DType, old []byte) (*frame, error) {
	o := e.upload
	out := buf[:headerBytes+len(raw)]
	if h.codec != codec.Plain {
		coded := getBuffer(cap(buf))
		start := time.Now()
		var err error
		if out, h.codec, err = e.encodePayload(coded[:headerBytes], h.codec, t, old, raw); err != nil {
			putBuffer(coded)
			putBuffer(buf)
			return nil, fmt.Errorf("encode chunk %d of %s: %w", h.index, o.grant.content, err)
		}
		o.selector.observeEncode(h.codec, t, len(raw), time.Since(start))
		putBuffer(buf)
	}
	var baseDigest chunk.Digest
	if h.codec == codec.Delta {
		baseDigest = o.base.digestOrZero()
	}
	if o.headerTags && h.kind == kindChunk && h.codec == codec.Plain {
		h.integrity = integrityHeaderChecksum
		out = o.grant.sealer.sealHeader(out, h)
	} else {
		out = o.grant.sealer.seal(out, h, baseDigest)
	}
	return newFrame(o.frameKeyFor(h.index), h, o.base.digestOrZero(), out), nil
}

func (e *frameEncoder) encodePayload(dst []byte, c codec.Codec, t codec.DType, old, raw []byte) ([]byte, codec.Codec, error) {
	if c == codec.Delta {
		out, ok, err := e.codec.EncodeDelta(dst, t, old, raw)
		if ok || err != nil {
			return out, codec.Delta, err
		}
		c = codec.Pack
	}
	return e.codec.Encode(dst, c, t, raw)
}

// sendManifest queues the manifest as a sequence of frames. The frames are not cached, because few
// receivers request the manifest.
func (e *frameEncoder) sendManifest(ctx context.Context, ready chan<- *frame) error {
	rest := e.upload.manifest
	for i := 0; len(rest) > 0; i++ {
		piece := rest[:min(len(rest), chunk.MaxSize)]
		rest = rest[len(piece):]
		c, err := e.upload.selector.selectCodec(codec.Bytes, nil, piece)
		if err != nil {
			return err
		}
		buf := getBuffer(headerBytes + len(piece) + tagBytes)
		raw := append(buf[headerBytes:headerBytes], piece...)
		f, err := e.encodeAndSeal(buf, raw, frameHeader{kind: kindManifest, codec: c, index: i, size: len(piece)}, codec.Bytes, nil)
		if err == nil {
			err = enqueueFrame(ctx, ready, f)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// codecSelector chooses the codec for a connection from the measured goodput. It is safe for
// concurrent use.
type codecSelector struct {
	mu       sync.Mutex
	selector *codec.Selector
	link     codec.LinkStats
	limit    float64 // rate limit in bytes per second; 0 means none
}

func (c *codecSelector) initForConn(o *uploadConn) {
	c.selector = codec.NewSelector()
	c.link = codec.LinkStats{Goodput: defaultGoodput, IdleCores: numCodecWorkers(), Encrypted: o.grant.sealer.encrypts(), CheapPlain: o.headerTags}
	c.limit = float64(o.swarm.PeerBytesPerSecond)
	if from, to := tcpAddrIP(o.conn.LocalAddr()), tcpAddrIP(o.conn.RemoteAddr()); from != nil && from.Equal(to) {
		c.link.SharedCores, c.link.Goodput = true, 0
	}
	c.clampGoodput()
}

func tcpAddrIP(a net.Addr) net.IP {
	if t, ok := a.(*net.TCPAddr); ok {
		return t.IP
	}
	return nil
}

func (c *codecSelector) selectCodec(t codec.DType, old, raw []byte) (codec.Codec, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.selector.Select(c.link, t, old, raw)
}

// selectWithoutSample selects the codec for a chunk that has no base, without reading the chunk. ok
// is false if the selection needs the chunk's data.
func (c *codecSelector) selectWithoutSample(t codec.DType) (picked codec.Codec, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.selector.NeedsSample(t, false) {
		return codec.Plain, false
	}
	picked, _ = c.selector.Select(c.link, t, nil, nil) // only sampling can fail
	return picked, true
}

// observeEncode updates the speed estimate of a codec with one measurement.
func (c *codecSelector) observeEncode(used codec.Codec, t codec.DType, bytes int, took time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.selector.Rates.ObserveEncode(used, t, bytes, took)
}

// observeGoodput records the connection's recent goodput in bytes per second.
func (c *codecSelector) observeGoodput(goodput float64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.link.Goodput = goodput
	c.clampGoodput()
}

// clampGoodput caps the goodput estimate at the connection's rate limit.
func (c *codecSelector) clampGoodput() {
	if c.limit > 0 && (c.link.Goodput == 0 || c.link.Goodput > c.limit) {
		c.link.Goodput = c.limit
	}
}

// explainSelection returns a human-readable reason for the most recent selection.
func (c *codecSelector) explainSelection() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.selector.Explain()
}
