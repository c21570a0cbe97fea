package collective

import (
	"bytes"
	"testing"

	"pgregory.net/rapid"
)

func FuzzFrame(f *testing.F) {
	f.Add(frameHeader{kind: kindPart, op: opAllReduce, slice: 3, chunk: 4, seq: 5, length: 8}.appendTo(nil))
	f.Add(frameHeader{kind: kindAbort}.appendTo(nil))
	f.Add(bytes.Repeat([]byte{0xff}, headerBytes))
	f.Fuzz(func(t *testing.T, b []byte) {
		h, err := decodeHeader(b)
		if err != nil {
			return
		}
		if h.length > maxPayloadBytes {
			t.Fatalf("decodeHeader() accepted a payload of %d bytes, want at most %d", h.length, maxPayloadBytes)
		}
		if again := h.appendTo(nil); !bytes.Equal(again, b) {
			t.Fatalf("decodeHeader(% x) = %+v, which encodes to % x, want the original bytes", b, h, again)
		}
	})
}

func TestRankSlicesPartitionVectorEvenly(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n, world := rapid.IntRange(0, 500_000).Draw(t, "n"), rapid.IntRange(1, 40).Draw(t, "world")
		at := 0
		for rank := range world {
			s := rankSlice(n, world, rank)
			if s.from != at || s.len() < n/world || s.len() > n/world+1 {
				t.Fatalf("rankSlice() for rank %d with %d elements and %d ranks = %+v, want an even share that starts at %d", rank, n, world, s, at)
			}
			x := exchangeState{chunkSize: chunkElements}
			for c := range x.numChunks(s) {
				chunk := x.chunkSpan(s, c)
				if chunk.from != at || chunk.len() < 1 || chunk.len() > chunkElements {
					t.Fatalf("chunkSpan() for chunk %d of %+v = %+v, want 1 to %d elements that start at %d", c, s, chunk, chunkElements, at)
				}
				at = chunk.to
			}
		}
		if at != n {
			t.Fatalf("the rank slices end at element %d, want %d", at, n)
		}
	})
}
