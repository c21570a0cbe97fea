package main

import (
	"fmt"
	"strings"

	"llmos/transport/codec"
)

// selectionReport evaluates codec selection on one link. It compares the cost model's predictions
// with the measured throughput of each codec, and with the throughput that a Selector achieved.
type selectionReport struct {
	Predicted codec.Predictions
	// Measured is the throughput in decoded bytes per second, indexed by Codec. Zero means not
	// measured.
	Measured [len(codec.Predictions{})]float64
	// Chosen is the codec that the Selector settled on, and ChosenRate is the throughput achieved.
	Chosen     codec.Codec
	ChosenRate float64
}

// Best returns the codec with the highest measured throughput.
func (r *selectionReport) Best() codec.Codec {
	best := codec.Plain
	for c, rate := range r.Measured {
		if rate > r.Measured[best] {
			best = codec.Codec(c)
		}
	}
	return best
}

// Regret returns the fraction of the best codec's throughput that the Selector lost. The result is
// negative if the Selector was faster.
func (r *selectionReport) Regret() float64 { return 1 - r.ChosenRate/r.Measured[r.Best()] }

// String formats the report as one line, with the predicted and measured rate of each codec.
func (r *selectionReport) String() string {
	var line strings.Builder
	for c, measured := range r.Measured {
		if measured > 0 {
			fmt.Fprintf(&line, "%v %.0f/%.0f MB/s, ", codec.Codec(c), r.Predicted[c].Rate/1e6, measured/1e6)
		}
	}
	fmt.Fprintf(&line, "chosen %v, best %v, throughput lost %.1f%%", r.Chosen, r.Best(), 100*r.Regret())
	return line.String()
}
