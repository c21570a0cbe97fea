package codec

import (
	"bytes"
	"fmt"
	"time"
)

const (
	// The Selector switches codecs only after another codec has been predicted to be minSwitchGain
	// times as fast for switchHysteresisChunks consecutive chunks. Flapping between codecs is worse
	// than staying with the second best.
	minSwitchGain          = 1.03
	switchHysteresisChunks = 8
	// Once every sampleInterval chunks, a sample of sampleBytes is encoded with every codec.
	sampleBytes    = 64 << 10
	sampleInterval = 256
	// One in exploreInterval chunks uses a runner-up codec that is predicted to reach at least
	// minExploreRateRatio of the current rate. Otherwise an underestimated codec would never be
	// measured.
	exploreInterval     = 64
	minExploreRateRatio = 0.8
)

// Selector picks the codec for each chunk of one transfer. It samples the data and keeps its choice
// until another codec is clearly better. A Selector is not safe for concurrent use.
type Selector struct {
	// Rates is updated by ObserveEncode.
	Rates Rates

	enc       Encoder
	buf       []byte
	states    [numDTypes]selectionState
	lastDType DType
}

// selectionState is a Selector's state for one DType.
type selectionState struct {
	codec             Codec
	chosen            bool
	hasBase           bool // the last sampled chunk had a delta base
	betterStreak      int  // consecutive chunks for which another codec was clearly better
	chunksSinceSample int
	ratios            CompressionRatios
	expected          Predictions
}

// NewSelector returns a Selector that starts from the typical speeds of the codecs.
func NewSelector() *Selector { return &Selector{Rates: typicalRates()} }

// Select returns the codec for chunk, which holds elements of type t. base is the receiver's
// earlier version of the chunk, or nil. Delta is selected only if there is a base. A sparse update
// is always sent as Delta, whatever the link, the measured speeds and the earlier chunks.
func (sl *Selector) Select(l LinkStats, t DType, base, chunk []byte) (Codec, error) {
	if t >= numDTypes {
		t = Bytes
	}
	sl.lastDType = t
	s := &sl.states[t]
	hasBase := len(base) == len(chunk) && base != nil
	if sl.NeedsSample(t, hasBase) {
		sizes, err := sl.measureSampleRatios(t, base, chunk, hasBase)
		if err != nil {
			return Plain, fmt.Errorf("sample a chunk of %v: %w", t, err)
		}
		// Gaining or losing the base changes the available codecs, so the choice starts over.
		s.ratios, s.chunksSinceSample, s.chosen, s.hasBase = sizes, 0, s.chosen && s.hasBase == hasBase, hasBase
	}
	s.chunksSinceSample++
	s.expected = PredictThroughput(l, &sl.Rates, t, s.ratios)
	s.updateSelection(s.expected.Best())
	if hasBase && isSparseUpdate(t, base, chunk) {
		return Delta, nil
	}
	if s.chunksSinceSample%exploreInterval == 0 && !s.expected.hasSmallDelta() {
		return s.codecToExplore(), nil
	}
	return s.codec, nil
}

// isSparseUpdate reports whether at most an eighth of a sample of chunk's elements differ from base.
func isSparseUpdate(t DType, base, chunk []byte) bool {
	const maxSamples = 512
	width := t.Width()
	elements := len(chunk) / width
	samples := min(elements, maxSamples)
	changed := 0
	for i := range samples {
		at := jitteredSampleIndex(i, elements/samples) * width
		if !bytes.Equal(base[at:at+width], chunk[at:at+width]) {
			changed++
		}
	}
	return samples > 0 && changed <= samples/8
}

// NeedsSample reports whether the next call to Select reads its chunk. Otherwise, the chunk may be
// nil if there is no base.
func (sl *Selector) NeedsSample(t DType, hasBase bool) bool {
	if t >= numDTypes {
		t = Bytes
	}
	s := &sl.states[t]
	return !s.chosen || s.hasBase != hasBase || s.chunksSinceSample >= sampleInterval
}

// codecToExplore returns the fastest runner-up that is limited by CPU rather than by the link, so
// that its speed gets measured. Without such a runner-up, the result is the current codec.
func (s *selectionState) codecToExplore() Codec {
	candidate, best := s.codec, minExploreRateRatio*s.expected[s.codec].Rate
	for c, p := range s.expected {
		if Codec(c) != s.codec && Codec(c) != Plain && p.Ratio <= maxUsefulRatio && p.Bottleneck != "link" && p.Rate >= best {
			candidate, best = Codec(c), p.Rate
		}
	}
	return candidate
}

// updateSelection adopts best immediately on the first call or if best is a small delta, and otherwise
// with hysteresis.
func (s *selectionState) updateSelection(best Codec) {
	switch {
	case !s.chosen, best == Delta && s.expected.hasSmallDelta():
		s.codec, s.chosen, s.betterStreak = best, true, 0
	case s.expected[best].Rate < minSwitchGain*s.expected[s.codec].Rate:
		s.betterStreak = 0
	default:
		if s.betterStreak++; s.betterStreak >= switchHysteresisChunks {
			s.codec, s.betterStreak = best, 0
		}
	}
}

// measureSampleRatios encodes a sample from the middle of chunk with every codec and returns the
// compression ratios.
func (sl *Selector) measureSampleRatios(t DType, base, chunk []byte, hasBase bool) (CompressionRatios, error) {
	at := max(len(chunk)-sampleBytes, 0) / 2 &^ 7
	sample := chunk[at:min(at+sampleBytes, len(chunk))]
	var sizes CompressionRatios
	for i := range sizes {
		sizes[i] = 1
		var basePiece []byte
		switch {
		case Codec(i) == Plain || len(sample) == 0 || Codec(i) == Delta && !hasBase:
			continue
		case hasBase:
			basePiece = base[at : at+len(sample)]
		}
		out, _, err := encodeWithOptionalBase(&sl.enc, sl.buf[:0], Codec(i), t, basePiece, sample)
		if err != nil {
			return sizes, err
		}
		sl.buf = out
		sizes[i] = float64(len(out)) / float64(len(sample))
	}
	return sizes, nil
}

// ObserveEncode records the result of encoding a chunk: the codec that Encode used, the size before
// and after, and the time that one core took.
func (sl *Selector) ObserveEncode(used Codec, t DType, before, after int, took time.Duration) {
	sl.Rates.ObserveEncode(used, t, before, took)
	if t < numDTypes && used < numCodecs && used != Plain && before > 0 && sl.states[t].chosen {
		size := &sl.states[t].ratios[used]
		*size += ewmaWeight * (float64(after)/float64(before) - *size)
	}
}

// Explain returns a one-sentence explanation of the most recent choice.
func (sl *Selector) Explain() string {
	s := &sl.states[sl.lastDType]
	if !s.chosen {
		return "nothing has been sent yet"
	}
	chosen, plain := s.expected[s.codec], s.expected[Plain]
	if s.codec != Plain {
		return fmt.Sprintf("sending %v data as %v at %.0f%% of its size: expected throughput is %s, compared with %s uncompressed (bottleneck: %s)",
			sl.lastDType, s.codec, 100*chosen.Ratio, formatRate(chosen.Rate), formatRate(plain.Rate), chosen.Bottleneck)
	}
	second := Plain
	for i, p := range s.expected {
		if p.Ratio <= maxUsefulRatio && (second == Plain || p.Rate > s.expected[second].Rate) {
			second = Codec(i)
		}
	}
	if second == Plain {
		return fmt.Sprintf("sending %v data uncompressed: no codec reduces its size", sl.lastDType)
	}
	return fmt.Sprintf("sending %v data uncompressed: expected throughput is %s, compared with %s as %v (bottleneck: %s)",
		sl.lastDType, formatRate(plain.Rate), formatRate(s.expected[second].Rate), second, s.expected[second].Bottleneck)
}

// formatRate formats a rate in bytes per second for display.
func formatRate(perSecond float64) string {
	switch {
	case perSecond >= 1e9:
		return fmt.Sprintf("%.1f GB/s", perSecond/1e9)
	case perSecond >= 1e6:
		return fmt.Sprintf("%.0f MB/s", perSecond/1e6)
	}
	return fmt.Sprintf("%.0f kB/s", perSecond/1e3)
}
