package elastic

import (
	"testing"

	"pgregory.net/rapid"
)

// drawBids generates a few job bids and a GPU total. The values of a bid need not be concave.
func drawBids(t *rapid.T) (_ []jobBid, gpus int) {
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

func chosenValueAndGPUs(bids []jobBid) (value float64, gpus int) {
	for i := range bids {
		c := bids[i].options[bids[i].chosen]
		value, gpus = value+c.value, gpus+c.size.GPUs
	}
	return value, gpus
}

// bruteForceBestValue returns the highest total value, found by trying every combination of sizes.
func bruteForceBestValue(bids []jobBid, left int) float64 {
	if len(bids) == 0 {
		return 0
	}
	best := -1e9
	for _, c := range bids[0].options {
		if c.size.GPUs <= left {
			best = max(best, c.value+bruteForceBestValue(bids[1:], left-c.size.GPUs))
		}
	}
	return best
}

func TestKnapsackJobSizingMatchesBruteForce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		bids, total := drawBids(t)
		chooseSizesByKnapsack(bids, total)
		got, gpus := chosenValueAndGPUs(bids)
		if want := bruteForceBestValue(bids, total); got < want-1e-9 || gpus > total {
			t.Fatalf("chooseSizesByKnapsack() reached value %v with %d of %d GPUs, want the optimum %v", got, gpus, total, want)
		}
	})
}

// TestGreedyJobSizingIsCloseToOptimal bounds the loss of the greedy algorithm that large clusters
// use. Each step takes the best gain per GPU, so the algorithm loses at most the gain of the first
// step that does not fit. That gain is at most the largest value of one job.
func TestGreedyJobSizingIsCloseToOptimal(t *testing.T) {
	sum, all := 0.0, 0.0
	rapid.Check(t, func(t *rapid.T) {
		bids, total := drawBids(t)
		chooseSizesGreedily(bids, total)
		got, gpus := chosenValueAndGPUs(bids)
		largest := 0.0
		for i := range bids {
			for _, c := range bids[i].options {
				largest = max(largest, c.value-bids[i].options[0].value)
			}
		}
		want := bruteForceBestValue(bids, total)
		sum, all = sum+got, all+want
		if got < want-largest-1e-9 || gpus > total {
			t.Fatalf("greedy sizing reached value %v with %d of %d GPUs, want the optimum %v minus at most %v", got, gpus, total, want, largest)
		}
	})
	t.Logf("greedy reaches %.2f %% of the exact value over these cases", 100*sum/all)
	if sum < 0.95*all {
		t.Errorf("greedy sizing reached %.1f%% of the optimal value, want at least 95%%", 100*sum/all)
	}
}
