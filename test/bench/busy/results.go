package main

import (
	"fmt"
	"time"
)

const (
	maxGrowth   = 2 // of the cost per item, from the small to the large cluster
	maxStepTime = 100 * time.Millisecond
)

// result is the cost of one event in one cluster.
type result struct {
	usage
	event string
	nodes int
	items int
}

func (r result) costPerItem() float64  { return float64(r.cost) / float64(r.items) }
func (r result) bytesPerItem() float64 { return float64(r.sentBytes) / float64(r.items) }

// growth returns large/small, which is 1 if both are 0.
func growth(small, large float64) float64 {
	if small == large {
		return 1
	}
	return large / small
}

// checkGrowth returns one line for each cost per item that grows too much.
func checkGrowth(small, large []result, costName string, limit float64) []string {
	var violations []string
	for i, l := range large {
		s := small[i]
		check := func(name string, factor float64) {
			if factor > limit {
				violations = append(violations, fmt.Sprintf("%s: %s per item: %.1f times as much at %d nodes as at %d, want at most %g",
					l.event, name, factor, l.nodes, s.nodes, limit))
			}
		}
		check(costName, growth(s.costPerItem(), l.costPerItem()))
		check("sent bytes", growth(s.bytesPerItem(), l.bytesPerItem()))
	}
	return violations
}

// checkSteps returns one line for each event with a log entry or a controller step that took too long.
func checkSteps(results []result) []string {
	var violations []string
	for _, r := range results {
		check := func(name string, cost int64) {
			if time.Duration(cost) > maxStepTime {
				violations = append(violations, fmt.Sprintf("%s: one %s took %.0f ms at %d nodes, want at most %s",
					r.event, name, milliseconds(cost), r.nodes, maxStepTime))
			}
		}
		check("Apply", r.longestApply)
		check("controller step", r.longestStep)
	}
	return violations
}

func milliseconds(nanoseconds int64) float64 { return float64(nanoseconds) / 1e6 }

func printHeader() {
	fmt.Printf("%-16s %6s %7s %9s %10s %11s %10s %12s %11s %11s\n",
		"event", "items", "entries", "CPU ms", "sent kB", "CPU µs/item", "bytes/item", "max Apply ms", "max step ms", "exempt ms")
}

func printResult(r result) {
	exempt := "-"
	if r.longestPlan > 0 {
		exempt = fmt.Sprintf("%.1f", milliseconds(r.longestPlan))
	}
	fmt.Printf("%-16s %6d %7d %9.1f %10.1f %11.1f %10.0f %12.1f %11.1f %11s\n",
		r.event, r.items, r.entries, milliseconds(r.cost), float64(r.sentBytes)/1e3, r.costPerItem()/1e3, r.bytesPerItem(),
		milliseconds(r.longestApply), milliseconds(r.longestStep), exempt)
}

func printRatios(small, large []result) {
	fmt.Printf("Cost per item at %d nodes, relative to %d nodes\n", large[0].nodes, small[0].nodes)
	fmt.Printf("%-16s %6s %7s\n", "event", "CPU", "bytes")
	for i, l := range large {
		s := small[i]
		fmt.Printf("%-16s %6.2f %7.2f\n", l.event, growth(s.costPerItem(), l.costPerItem()), growth(s.bytesPerItem(), l.bytesPerItem()))
	}
}
