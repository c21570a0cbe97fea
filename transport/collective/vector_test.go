package collective

import (
	"context"
	"errors"
	"math"
	"strings"
	"testing"

	"llmos/transport/codec/gradient"
)

// TestCompressedAllReduceIsIdenticalAcrossRanksAndRuns checks that all ranks get the same bits even
// with a lossy codec, so that model replicas do not diverge. A repeated run must give the same bits
// too.
func TestCompressedAllReduceIsIdenticalAcrossRanksAndRuns(t *testing.T) {
	const world, n = 3, 7*chunkElements + 11
	groups := joinAllRanks(t, newGroupConfigs(t, world))
	for _, codec := range []gradient.Codec{gradient.Exact, gradient.BF16, gradient.Int8, gradient.TopK} {
		var before []float32
		for range 2 {
			data := randomVectors(uint64(codec), world, n)
			want := serialSum(data)
			residuals, errs := make([][]float32, world), make([]error, world)
			runConcurrently(world, func(i int) {
				residuals[i] = make([]float32, n)
				errs[i] = groups[i].AllReduceCoded(context.Background(), data[i], codec, residuals[i])
			})
			if err := errors.Join(errs...); err != nil {
				t.Fatalf("AllReduceCoded() with codec %s failed: %v", codec, err)
			}
			for i := range data {
				if err := compareBits(data[i], data[0]); err != nil {
					t.Fatalf("codec %s: the result on rank %d differs from rank 0: %v", codec, i, err)
				}
			}
			if before != nil {
				if err := compareBits(data[0], before); err != nil {
					t.Fatalf("codec %s: the second run differs from the first: %v", codec, err)
				}
			}
			before = data[0]
			if codec == gradient.BF16 {
				continue // This codec keeps no residual.
			}
			for i, w := range want { // The residuals must account for the codec's error.
				got := float64(before[i])
				for _, r := range residuals {
					got += float64(r[i])
				}
				if math.Abs(got-float64(w)) > 1e-3*math.Abs(float64(w))+1e-1 {
					t.Fatalf("codec %s: element %d plus its residuals = %v, want %v", codec, i, got, w)
				}
			}
		}
	}
}

// TestCollectiveWorksWithOneRepresentativeRankPerHost joins only one rank per host. Ranks 0, 2 and
// 3 are on one host, and ranks 1 and 4 are on another.
func TestCollectiveWorksWithOneRepresentativeRankPerHost(t *testing.T) {
	all := newGroupConfigs(t, 5)
	all[0].Also, all[1].Also = []int{2, 3}, []int{4}
	groups := joinAllRanks(t, all[:2])
	data := randomVectors(9, 2, 100_000)
	want := serialSum(data)
	errs := make([]error, 2)
	runConcurrently(2, func(i int) {
		if errs[i] = groups[i].AllReduce(context.Background(), data[i]); errs[i] == nil {
			errs[i] = compareBits(data[i], want)
		}
	})
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}

	// Rank 0's host owns three fifths of a reduce-scatter, and of the all-gather after it.
	data, owned := randomVectors(10, 2, 100_000), []int{60_000, 40_000, 0, 0, 0}
	want = serialSum(data)
	runConcurrently(2, func(i int) {
		x := Exchange{Vector: sliceVector(data[i]), Length: len(want), Owned: owned, Reduce: true}
		errs[i] = groups[i].Exchange(context.Background(), x)
		local := [][2]int{{0, 60_000}, {60_000, 100_000}}[i]
		if errs[i] == nil {
			errs[i] = compareBits(data[i][local[0]:local[1]], want[local[0]:local[1]])
		}
		if errs[i] == nil {
			x.Reduce, x.Spread = false, true
			errs[i] = groups[i].Exchange(context.Background(), x)
		}
		if errs[i] == nil {
			errs[i] = compareBits(data[i], want)
		}
	})
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func TestCollectiveCallWithInvalidArgumentsIsRejected(t *testing.T) {
	groups := joinAllRanks(t, newGroupConfigs(t, 2))
	for _, c := range []struct {
		x    Exchange
		want string
	}{
		{Exchange{Length: -1}, "invalid vector length -1"},
		{Exchange{Length: 3, Residual: make([]float32, 2)}, "the residual has 2 elements, but the vector has 3"},
		{Exchange{Length: 3, Codec: 9}, "unknown gradient codec 9"},
		{Exchange{Length: 3, Owned: []int{1, 1}}, "the partition has 2 ranks and 2 elements, expected 2 ranks and 3 elements"},
		{Exchange{Length: 3, Owned: []int{0, 0, 3}}, "rank 2 cannot own 3 elements"},
	} {
		if err := groups[0].Exchange(context.Background(), c.x); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("Exchange(%+v) returned %v, want an error that contains %q", c.x, err, c.want)
		}
	}
	errs := make([]error, 2)
	runConcurrently(2, func(i int) {
		errs[i] = groups[i].AllReduceCoded(context.Background(), make([]float32, 1000), gradient.Codec(i), nil)
	})
	for i, err := range errs {
		for _, want := range []string{"rank 0 uses the codec none", "rank 1 uses the codec bf16"} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("AllReduceCoded() with mismatched codecs on rank %d returned %v, want an error that contains %q", i, err, want)
			}
		}
	}
}
