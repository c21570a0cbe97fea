package codec

import (
	"slices"
	"testing"
	"time"
)

// uniformCodecRates returns the codec rates of a machine on which Huff runs at 1 GB/s per core and
// every other codec at 5 GB/s.
func uniformCodecRates() Rates {
	var r Rates
	for c := range numCodecs {
		for t := range numDTypes {
			r.speeds[c][t] = Speed{Encode: 5e9, Decode: 5e9}
			if Codec(c) == Huff {
				r.speeds[c][t] = Speed{Encode: 1e9, Decode: 1e9}
			}
		}
	}
	return r
}

func mustSelectCodec(t *testing.T, c *Selector, l LinkStats, dtype DType, base, chunk []byte) Codec {
	t.Helper()
	got, err := c.Select(l, dtype, base, chunk)
	if err != nil {
		t.Fatal(err)
	}
	return got
}

func TestSelectorPicksCodecForLinkSpeed(t *testing.T) {
	weights := syntheticWeights(BF16, 200<<10, 1)
	next := perturbedCopy(weights, BF16)
	noise := make([]byte, 200<<10)
	for i := 0; i < len(noise); i += 4 {
		le.PutUint32(noise[i:], specialBitPatterns[5].bits(i/4))
	}
	slow, fast, local := LinkStats{Goodput: 118e6}, LinkStats{Goodput: 118e8}, LinkStats{SharedCores: true}
	for _, c := range []struct {
		link        LinkStats
		dtype       DType
		base, chunk []byte
		want        Codec
		explained   string
	}{
		{slow, BF16, nil, weights, Pack, "sending bf16 data as pack at 66% of its size: expected throughput is 178 MB/s, compared with 118 MB/s uncompressed (bottleneck: link)"},
		{slow, BF16, weights, next, Delta, "sending bf16 data as delta at 7% of its size: expected throughput is 1.7 GB/s, compared with 118 MB/s uncompressed (bottleneck: link)"},
		{slow, BF16, nil, noise, Plain, "sending bf16 data uncompressed: no codec reduces its size"},
		{fast, BF16, nil, weights, Plain, "sending bf16 data uncompressed: expected throughput is 6.2 GB/s, compared with 3.3 GB/s as pack (bottleneck: sender)"},
		{local, BF16, nil, weights, Plain, "sending bf16 data uncompressed: expected throughput is 3.1 GB/s, compared with 1.6 GB/s as pack (bottleneck: cores)"},
		{slow, Bytes, nil, syntheticWeights(Bytes, 200<<10, 1), Zstd, ""},
	} {
		chooser := &Selector{Rates: uniformCodecRates()}
		if got := mustSelectCodec(t, chooser, c.link, c.dtype, c.base, c.chunk); got != c.want {
			t.Errorf("Select() for link %+v = %v, want %v (%s)", c.link, got, c.want, chooser.Explain())
		}
		if got := chooser.Explain(); c.explained != "" && got != c.explained {
			t.Errorf("Explain() = %q\nwant %q", got, c.explained)
		}
	}
}

func TestSelectorKeepsSmallDeltaOnBusyNode(t *testing.T) {
	base := syntheticWeights(BF16, 200<<10, 1)
	next := perturbedCopy(base, BF16)
	c := &Selector{Rates: uniformCodecRates()}
	for i := range 2 * exploreInterval {
		if got := mustSelectCodec(t, c, LinkStats{Goodput: 118e6}, BF16, base, next); got != Delta {
			t.Fatalf("chunk %d: Select() = %v, want %v (%s)", i, got, Delta, c.Explain())
		}
		c.Rates.ObserveEncode(Delta, BF16, 1e6, time.Second)
	}
}

func TestSparseChunkIsDeltaAfterRewrittenChunks(t *testing.T) {
	base := syntheticWeights(BF16, 200<<10, 1)
	clear(base[90<<10 : 110<<10]) // the middle compresses better than any delta
	rewritten := syntheticWeights(BF16, 200<<10, 2)
	sparse := slices.Clone(base)
	for at := 0; at < 90<<10; at += 62 {
		sparse[at] ^= 1
	}
	for _, goodput := range []float64{0, 1e6, 1e11} {
		c := &Selector{Rates: uniformCodecRates()}
		link := LinkStats{Goodput: goodput}
		for i := range exploreInterval {
			mustSelectCodec(t, c, link, BF16, base, rewritten)
			if got := mustSelectCodec(t, c, link, BF16, base, sparse); got != Delta {
				t.Fatalf("goodput %g, chunk %d: Select() = %v, want %v", goodput, i, got, Delta)
			}
		}
	}
	if _, ok, err := new(Encoder).EncodeDelta(nil, BF16, base, sparse); !ok || err != nil {
		t.Errorf("EncodeDelta() = %t, %v, want a delta", ok, err)
	}
}

// TestSelectorIgnoresBriefLinkSpeedChanges changes a link's speed briefly and then permanently.
// Only the permanent change may switch the codec.
func TestSelectorIgnoresBriefLinkSpeedChanges(t *testing.T) {
	weights := syntheticWeights(BF16, 200<<10, 1)
	slow, fast := LinkStats{Goodput: 118e6}, LinkStats{Goodput: 118e8}
	c := &Selector{Rates: uniformCodecRates()}
	expect := func(l LinkStats, chunks int, want Codec) {
		t.Helper()
		for i := range chunks {
			if got := mustSelectCodec(t, c, l, BF16, nil, weights); got != want {
				t.Fatalf("Select() for chunk %d = %v, want %v", i, got, want)
			}
		}
	}
	expect(slow, 3, Pack)
	expect(fast, switchHysteresisChunks-1, Pack)
	expect(slow, 1, Pack)
	expect(fast, switchHysteresisChunks-1, Pack)
	expect(fast, 100, Plain)
}

// TestSelectorAdaptsToObservedCodecSpeed checks that the selector abandons a codec that is slower
// than expected, and never picks the delta codec without a base.
func TestSelectorAdaptsToObservedCodecSpeed(t *testing.T) {
	weights := syntheticWeights(BF16, 200<<10, 1)
	link := LinkStats{Goodput: 118e7}
	c := &Selector{Rates: uniformCodecRates()}
	if got := mustSelectCodec(t, c, link, BF16, nil, weights); got != Pack {
		t.Fatalf("the first Select() = %v, want pack", got)
	}
	for range 200 {
		c.ObserveEncode(Pack, BF16, 1e6, 66e4, 10*time.Millisecond)
		mustSelectCodec(t, c, link, BF16, nil, weights)
	}
	if got := mustSelectCodec(t, c, link, BF16, nil, weights); got != Plain {
		t.Errorf("Select() after pack ran at 0.1 GB/s = %v, want plain: %s", got, c.Explain())
	}
	if got := mustSelectCodec(t, c, link, BF16, weights, weights); got != Delta {
		t.Errorf("Select() with a base = %v, want delta", got)
	}
	if got := mustSelectCodec(t, c, link, BF16, nil, weights); got == Delta {
		t.Error("Select() without a base = delta, want another codec")
	}
}

// The cost model takes a codec without a speed to cost nothing.
func TestEveryCodecHasTypicalSpeed(t *testing.T) {
	rates := NewSelector().Rates
	for c := Zstd; c < numCodecs; c++ {
		for dtype := range DType(numDTypes) {
			if s := rates.Speed(c, dtype); s.Encode <= 0 || s.Decode <= 0 {
				t.Errorf("Speed(%v, %v) = %+v, want positive speeds", c, dtype, s)
			}
		}
	}
}
