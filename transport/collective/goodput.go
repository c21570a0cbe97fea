package collective

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"llmos/transport/codec/gradient"
)

// Goodput runs all-reduces of increasing size until their total time reaches probeDuration.
const (
	minProbeElements = 1 << 14
	maxProbeElements = 1 << 22
	probeGrowth      = 4
	probeDuration    = 200 * time.Millisecond
)

// Goodput measures the rate in bytes per second at which a member can send encrypted data while
// receiving at the same rate. Each probe counts the slowest member. The result is the best probe,
// because a busy CPU can only make the network look slower. Goodput is a collective and returns the
// same value on every member.
func (g *Group) Goodput(ctx context.Context) (bytesPerSecond float64, err error) {
	members := float64(len(g.Members()))
	if members < 2 {
		return math.Inf(1), nil
	}
	best, total := 0.0, 0.0
	for n := minProbeElements; n <= maxProbeElements && total < probeDuration.Seconds(); n *= probeGrowth {
		from := time.Now()
		if err := g.AllReduce(ctx, make([]float32, n)); err != nil {
			return 0, fmt.Errorf("cannot measure the bandwidth between ranks: %w", err)
		}
		all, err := g.AllGather(ctx, binary.BigEndian.AppendUint64(nil, math.Float64bits(time.Since(from).Seconds())))
		if err != nil {
			return 0, fmt.Errorf("cannot measure the bandwidth between ranks: %w", err)
		}
		slowest := 0.0
		for _, b := range all {
			if len(b) == 8 {
				slowest = max(slowest, math.Float64frombits(binary.BigEndian.Uint64(b)))
			}
		}
		total += slowest
		best = max(best, 2*(members-1)/members*4*float64(n)/slowest)
	}
	return best, nil
}

// bf16Cost and int8Cost are the CPU seconds to encode and decode one byte of float32 data, measured
// on a 2.6 GHz core. minLossySpeedup is the speedup required to accept a less precise codec.
const (
	bf16Cost        = 0.25e-9
	int8Cost        = 0.35e-9
	minLossySpeedup = 1.5
)

// ChooseCodec returns the gradient codec to use for a goodput measured by Group.Goodput. It
// considers only codecs whose training curves match uncompressed training, and therefore never
// returns TopK.
func ChooseCodec(bytesPerSecond float64) gradient.Codec {
	exact := 1 / bytesPerSecond
	bf16 := exact/2 + bf16Cost
	int8 := exact*65/256 + int8Cost
	switch {
	case exact < minLossySpeedup*bf16 && exact < minLossySpeedup*minLossySpeedup*int8:
		return gradient.Exact
	case bf16 < minLossySpeedup*int8:
		return gradient.BF16
	}
	return gradient.Int8
}
