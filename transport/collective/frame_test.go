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
			t.Fatalf("a frame of %d bytes passes", h.length)
		}
		if again := h.appendTo(nil); !bytes.Equal(again, b) {
			t.Fatalf("% x decodes to %+v, which encodes to % x", b, h, again)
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
				t.Fatalf("slice %d of %d elements in %d is %+v, want it to begin at %d", rank, n, world, s, at)
			}
			x := exchangeState{chunkSize: chunkElements}
			for c := range x.numChunks(s) {
				chunk := x.chunkSpan(s, c)
				if chunk.from != at || chunk.len() < 1 || chunk.len() > chunkElements {
					t.Fatalf("chunk %d of %+v is %+v", c, s, chunk)
				}
				at = chunk.to
			}
		}
		if at != n {
			t.Fatalf("the slices end at %d of %d", at, n)
		}
	})
}
