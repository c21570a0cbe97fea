package elastic

import (
	"testing"

	"pgregory.net/rapid"
)

// drawOffers generates a few job bids and a GPU total. The values of a bid need not be concave.
func drawOffers(t *rapid.T) ([]jobBid, int) {
	bids := make([]jobBid, rapid.IntRange(1, 5).Draw(t, "jobs"))
	for i := range bids {
		bids[i].options = []sizeOption{{value: rapid.SampledFrom([]float64{0, 0, -0.1}).Draw(t, "stop")}}
		v := 0.0
		for _, k := range []int{1, 2, 4, 8} {
			v += rapid.Float64Range(-0.2, 1).Draw(t, "more")
			bids[i].options = append(bids[i].options, sizeOption{CurvePoint{GPUs: k}, v})
		}
	}
	return bids, rapid.IntRange(0, 16).Draw(t, "gpus")
}

func worth(bids []jobBid) (value float64, gpus int) {
	for i := range bids {
		c := bids[i].options[bids[i].chosen]
		value, gpus = value+c.value, gpus+c.size.GPUs
	}
	return value, gpus
}

// try returns the highest total value, found by trying every combination of sizes.
func try(bids []jobBid, left int) float64 {
	if len(bids) == 0 {
		return 0
	}
	best := -1e9
	for _, c := range bids[0].options {
		if c.size.GPUs <= left {
			best = max(best, c.value+try(bids[1:], left-c.size.GPUs))
		}
	}
	return best
}

func TestKnapsackJobSizingMatchesBruteForce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		bids, total := drawOffers(t)
		chooseSizesByKnapsack(bids, total)
		got, gpus := worth(bids)
		if want := try(bids, total); got < want-1e-9 || gpus > total {
			t.Fatalf("value %v with %d of %d GPUs, best is %v", got, gpus, total, want)
		}
	})
}

// TestGreedyJobSizingIsCloseToOptimal bounds the loss of the greedy algorithm that large clusters use.
// Each step takes the best gain per GPU, so the algorithm loses at most the gain of the first step
// that does not fit. That gain is at most the largest value of one job.
func TestGreedyJobSizingIsCloseToOptimal(t *testing.T) {
	sum, all := 0.0, 0.0
	rapid.Check(t, func(t *rapid.T) {
		bids, total := drawOffers(t)
		chooseSizesGreedily(bids, total)
		got, gpus := worth(bids)
		largest := 0.0
		for i := range bids {
			for _, c := range bids[i].options {
				largest = max(largest, c.value-bids[i].options[0].value)
			}
		}
		want := try(bids, total)
		sum, all = sum+got, all+want
		if got < want-largest-1e-9 || gpus > total {
			t.Fatalf("value %v with %d of %d GPUs, best is %v, the largest of one job %v", got, gpus, total, want, largest)
		}
	})
	t.Logf("greedy reaches %.2f %% of the exact value over these cases", 100*sum/all)
	if sum < 0.95*all {
		t.Errorf("greedy reaches only %.1f %% of the exact value", 100*sum/all)
	}
}
