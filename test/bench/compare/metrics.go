package main

import (
	"fmt"
	"slices"

	"llmos/test/bench/stats"
)

// maxRegression is the largest tolerated cost increase, as a fraction of the base cost.
const maxRegression = 0.10

// cost is the resource usage of some work, or the cumulative usage up to a point in time.
type cost struct{ cpu, objects, bytes, seconds float64 }

func (c cost) since(before cost) cost {
	return cost{c.cpu - before.cpu, c.objects - before.objects, c.bytes - before.bytes, c.seconds - before.seconds}
}

// perUnit divides the cost by the number of work units.
func (c cost) perUnit(pieces float64) cost {
	return cost{c.cpu / pieces, c.objects / pieces, c.bytes / pieces, c.seconds / pieces}
}

// pair holds the costs of both builds for the same work, measured at the same time.
type pair struct{ base, tree cost }

// metric is a quantity that is compared between the builds.
type metric struct {
	name, unit string
	size       float64 // raw counts per unit
	gated      bool
	// deterministic is set if other load on the machine does not affect the metric. Such a metric
	// is compared by lower quartile instead of by paired rounds, because a random number of rounds
	// include a snapshot or a once-a-minute full scan.
	deterministic bool
	minIncrease   float64 // smallest increase, in units, that counts as a regression
	value         func(cost) float64
}

// metrics returns the metrics to compare. A short run reports CPU cost but does not fail on it.
func metrics(e cpuEvent, short bool) []metric {
	return []metric{
		{name: e.name, unit: e.unit, size: e.size, gated: !short, value: func(c cost) float64 { return c.cpu }},
		{name: "allocations", size: 1, gated: true, deterministic: true, minIncrease: 1, value: func(c cost) float64 { return c.objects }},
		{name: "allocated memory", unit: "KiB", size: 1 << 10, deterministic: true, value: func(c cost) float64 { return c.bytes }},
		{name: "time by the clock", unit: "ms", size: 1e-3, value: func(c cost) float64 { return c.seconds }},
	}
}

// comparison summarizes a metric over all pairs.
type comparison struct {
	metric
	base, tree         float64 // typical values, in the metric's unit
	ratio              float64 // current tree divided by base
	minRatio, maxRatio float64 // range of the per-pair ratios
}

// compare summarizes the metric over pairs, which must not be empty.
func (m metric) compare(pairs []pair) comparison {
	var base, tree, ratios []float64
	for _, p := range pairs {
		b, t := m.value(p.base), m.value(p.tree)
		base, tree, ratios = append(base, b/m.size), append(tree, t/m.size), append(ratios, t/b)
	}
	c := comparison{metric: m, minRatio: slices.Min(ratios), maxRatio: slices.Max(ratios)}
	if m.deterministic {
		c.base, c.tree = stats.InterpolatedQuantile(base, 0.25), stats.InterpolatedQuantile(tree, 0.25)
		c.ratio = c.tree / c.base
		return c
	}
	c.base, c.tree, c.ratio = stats.InterpolatedQuantile(base, 0.5), stats.InterpolatedQuantile(tree, 0.5), stats.InterpolatedQuantile(ratios, 0.5)
	return c
}

// regressed reports whether the metric is gated and rose by more than the tolerance.
func (c comparison) regressed() bool {
	return c.gated && c.ratio > 1+maxRegression && c.tree-c.base >= c.minIncrease
}

// confirmedRegressions returns the metrics that regressed in both measurements of a benchmark.
func confirmedRegressions(first, second []comparison) (losses []comparison) {
	for i, c := range second {
		if c.regressed() && first[i].regressed() {
			losses = append(losses, c)
		}
	}
	return losses
}

// describe returns a message that describes a regression.
func (c comparison) describe(p benchmark, commit string) string {
	return fmt.Sprintf("%s: a %s takes %.0f %% more %s than at %s", p.name, p.unit, 100*(c.ratio-1), c.name, commit)
}

// row formats a line of the report.
func (c comparison) row(p benchmark) string {
	note := ""
	if !c.gated {
		note = "  not gated"
	}
	return fmt.Sprintf("%-10s %-18s %10.2f %10.2f %-3s %6.3f  %.3f to %.3f%s", p.name, c.name, c.base, c.tree, c.unit, c.ratio, c.minRatio, c.maxRatio, note)
}
