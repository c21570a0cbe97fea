package swarm

import (
	"bytes"
	"errors"
	"testing"

	"pgregory.net/rapid"

	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/codec"
)

func newSealersByMode(t testing.TB) map[string]*frameSealer {
	out := map[string]*frameSealer{}
	for name, key := range map[string][]byte{"sealed": []byte("0123456789abcdef"), "summed": nil} {
		s, err := newFrameSealer(chunk.Digest{1}, key)
		if err != nil {
			t.Fatal(err)
		}
		out[name] = s
	}
	return out
}

func sealFrame(s *frameSealer, h frameHeader, base chunk.Digest, body []byte) []byte {
	buf := append(getBuffer(headerBytes + len(body) + tagBytes)[:headerBytes], body...)
	return s.seal(buf, h, base)
}

// TestAuthenticatedFrameRoundTripsAndDetectsBitFlips checks that opening a frame returns the
// original payload without modifying the frame, and fails if any bit of the frame has changed.
func TestAuthenticatedFrameRoundTripsAndDetectsBitFlips(t *testing.T) {
	for name, s := range newSealersByMode(t) {
		t.Run(name, func(t *testing.T) {
			rapid.Check(t, func(t *rapid.T) {
				body := rapid.SliceOfN(rapid.Byte(), 0, 300).Draw(t, "body")
				h := frameHeader{kind: kindChunk, codec: codec.Codec(rapid.IntRange(0, 4).Draw(t, "codec")), index: rapid.IntRange(0, maxChunkIndex).Draw(t, "index"),
					size: len(body) + rapid.IntRange(0, 100).Draw(t, "saved")}
				frame := sealFrame(s, h, chunk.Digest{}, body)
				kept := bytes.Clone(frame)
				got, err := parseHeader(frame)
				if err != nil || got.index != h.index || got.size != h.size || got.codec != h.codec || got.length != len(frame)-headerBytes {
					t.Fatalf("parseHeader() = %+v, %v, want %+v", got, err, h)
				}
				open, err := s.open(make([]byte, 0, len(frame)), frame, got, chunk.Digest{})
				if err != nil || !bytes.Equal(open, body) || !bytes.Equal(frame, kept) {
					t.Fatalf("open() = %x, %v, want %x and the frame unmodified", open, err, body)
				}
				if _, err := s.open(make([]byte, 0, len(frame)), frame, got, chunk.Digest{2}); !errors.Is(err, errIntegrityCheck) {
					t.Fatalf("open() with another base returned %v, want errIntegrityCheck", err)
				}
				frame[rapid.IntRange(0, len(frame)-1).Draw(t, "byte")] ^= 1 << rapid.IntRange(0, 7).Draw(t, "bit")
				if got, err = parseHeader(frame); err == nil {
					_, err = s.open(make([]byte, 0, len(frame)), frame, got, chunk.Digest{})
				}
				if !errors.Is(err, errIntegrityCheck) && !errors.Is(err, errInvalidFrame) {
					t.Fatalf("open() with a flipped bit returned %v, want errIntegrityCheck or errInvalidFrame", err)
				}
			})
		})
	}
}

// FuzzHeader checks that no input parses as a frame header with out-of-range sizes, and that a
// valid header encodes to the same bytes.
func FuzzHeader(f *testing.F) {
	for _, s := range newSealersByMode(f) {
		f.Add(sealFrame(s, frameHeader{kind: kindChunk, index: 7, size: 9}, chunk.Digest{}, []byte("some text"))[:headerBytes])
	}
	control := newControlStream(transport.BulkKey{1})
	f.Add(control.appendChunkRanges(nil, kindRequestChunks, []int{3, 4, 5}))
	f.Fuzz(func(t *testing.T, data []byte) {
		h, err := parseHeader(data)
		if err != nil {
			return
		}
		if h.length > maxPayloadBytes || h.size > chunk.MaxSize || h.index > maxChunkIndex {
			t.Fatalf("parseHeader() accepted %+v, want an error for out-of-range sizes", h)
		}
		again := make([]byte, headerBytes)
		if h.marshalTo(again); !bytes.Equal(again, data[:headerBytes]) {
			t.Fatalf("marshalTo() of the header parsed from %x = %x, want the original bytes", data[:headerBytes], again)
		}
	})
}

func TestFrameCacheStaysWithinByteLimit(t *testing.T) {
	r := newFrameCache(40 << 10)
	for i := range 10 {
		f := newFrame(frameKey{index: i}, frameHeader{}, chunk.Digest{}, getBuffer(100))
		r.put(f)
		f.release()
	}
	for i := range 10 {
		if got, want := r.has(frameKey{index: i}, chunk.Digest{}), i >= 8; got != want {
			t.Errorf("has() for frame %d in the full cache = %v, want %v", i, got, want)
		}
	}
	if r.evictContent(chunk.Digest{}); r.frames.Cost() != 0 || r.frames.Len() != 0 {
		t.Errorf("the frame cache holds %d bytes after evictContent(), want it empty", r.frames.Cost())
	}
}

func TestHeaderTagBindsTheHeaderAndRequiresAnUnencryptedTransfer(t *testing.T) {
	body := bytes.Repeat([]byte("some text "), 50)
	s := newSealersByMode(t)["summed"]
	frame := s.sealHeader(append(make([]byte, headerBytes), body...), frameHeader{kind: kindChunk, index: 7, size: len(body)})
	h, err := parseHeader(frame)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := s.open(nil, frame, h, chunk.Digest{}); err != nil || !bytes.Equal(got, body) {
		t.Errorf("open() = %q, %v; want the payload", got, err)
	}
	if _, err := newSealersByMode(t)["sealed"].open(nil, frame, h, chunk.Digest{}); !errors.Is(err, errIntegrityCheck) {
		t.Errorf("open() with a key = %v, want %v", err, errIntegrityCheck)
	}
	for _, c := range []struct {
		field  string
		change func(*frameHeader)
		want   error
	}{
		{"index", func(h *frameHeader) { h.index++ }, errIntegrityCheck},
		{"checksum", func(h *frameHeader) { h.nonce[0]++ }, errIntegrityCheck},
		{"codec", func(h *frameHeader) { h.codec = codec.Zstd }, errInvalidFrame},
		{"integrity mode", func(h *frameHeader) { h.integrity = 4 }, errInvalidFrame},
	} {
		forged, changed := bytes.Clone(frame), h
		c.change(&changed)
		changed.marshalTo(forged)
		if _, err = parseHeader(forged); err == nil {
			_, err = s.open(nil, forged, changed, chunk.Digest{})
		}
		if !errors.Is(err, c.want) {
			t.Errorf("parseHeader() and open() with another %s = %v, want %v", c.field, err, c.want)
		}
	}
}

func TestFrameCacheHidesHeaderTagsFromReceiversThatRequireFullTags(t *testing.T) {
	r := newFrameCache(1 << 20)
	for i, mode := range []integrityMode{integrityChecksum, integrityHeaderChecksum} {
		f := newFrame(frameKey{index: i}, frameHeader{integrity: mode}, chunk.Digest{}, getBuffer(100))
		r.put(f)
		f.release()
		if !r.has(frameKey{index: i, headerTag: true}, chunk.Digest{}) {
			t.Errorf("integrity mode %d: has() for a receiver that accepts header tags = false, want true", mode)
		}
		if got, want := r.has(frameKey{index: i}, chunk.Digest{}), mode == integrityChecksum; got != want {
			t.Errorf("integrity mode %d: has() for a receiver that requires full tags = %v, want %v", mode, got, want)
		}
	}
}

func TestCachedWholeChunkDoesNotReplaceDelta(t *testing.T) {
	c := newFrameCache(1 << 20)
	base := chunk.Digest{1}
	for _, encoderBase := range []chunk.Digest{{}, {2}, base} {
		c.put(newFrame(frameKey{}, frameHeader{}, encoderBase, getBuffer(100)))
		if got, want := c.has(frameKey{}, base), encoderBase == base; got != want {
			t.Errorf("has() = %t for a whole chunk whose encoder had the base %s, want %t", got, encoderBase, want)
		}
		if !c.has(frameKey{}, chunk.Digest{}) {
			t.Error("has() = false for a receiver without a base, want true")
		}
	}
}
