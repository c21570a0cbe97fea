package collective

import (
	"context"
	"errors"
	"math"
	"testing"

	"llmos/transport/codec/gradient"
)

func TestChooseCodecCompressesMoreOnSlowerLinks(t *testing.T) {
	const mbit = 1e6 / 8
	for _, c := range []struct {
		goodput float64
		want    gradient.Codec
	}{{100 * mbit, gradient.Int8}, {1000 * mbit, gradient.Int8}, {4500 * mbit, gradient.BF16}, {10_000 * mbit, gradient.Exact}, {math.Inf(1), gradient.Exact}} {
		if got := ChooseCodec(c.goodput); got != c.want {
			t.Errorf("ChooseCodec(%.0f Mbit/s) = %s, want %s", c.goodput/mbit, got, c.want)
		}
	}
}

func TestAllRanksMeasureSameGoodput(t *testing.T) {
	groups := joinAllRanks(t, newGroupConfigs(t, 3))
	rates, errs := make([]float64, 3), make([]error, 3)
	runConcurrently(3, func(i int) { rates[i], errs[i] = groups[i].Goodput(context.Background()) })
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	if rates[0] <= 0 || rates[0] != rates[1] || rates[1] != rates[2] {
		t.Errorf("Goodput() on the three ranks = %v, want equal positive values", rates)
	}
}
