// Command compare detects performance regressions. It builds llmos from an earlier commit and from
// this tree, runs the same workloads on both, and fails if CPU cost or allocations rose by more
// than 10%. With -short, only allocations can fail the run, because CPU cost varies too much on
// shared CI machines. It uses only the CLI and the API, so the base can be as old as the first
// release. Run it with `make bench-compare`.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"llmos/test/bench/compare/allocations"
	"llmos/test/bench/trivial"
	"llmos/test/harness/releases"
)

type options struct {
	base  string
	paths string
	short bool
}

var errRegression = errors.New("speed was lost")

func main() {
	trivial.MaybeRunReplica()
	var o options
	flag.StringVar(&o.base, "base", releases.Latest().Commit, "`COMMIT` to compare with")
	flag.StringVar(&o.paths, "paths", "", "paths to measure, separated by commas; empty: all")
	flag.BoolVar(&o.short, "short", false, "run fewer rounds and fail only on allocations")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, o)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench-compare:", err)
		if errors.Is(err, errRegression) {
			os.Exit(1)
		}
		os.Exit(2)
	}
}

func run(ctx context.Context, o options) error {
	chosen, err := selectBenchmarks(o.paths)
	if err != nil {
		return err
	}
	m := &comparer{short: o.short}
	if m.event, err = chooseCPUEvent(); err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "llmos-compare-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	var commit string
	if m.bins[0], commit, err = buildBoth(ctx, o.base, dir); err != nil {
		return err
	}
	m.bins[1], m.countsDir = dir, dir
	if err := os.Setenv(allocations.DirEnv, m.countsDir); err != nil {
		return err
	}
	return m.compareAll(ctx, chosen, commit[:7])
}

func selectBenchmarks(names string) ([]benchmark, error) {
	if names == "" {
		return benchmarks, nil
	}
	var chosen []benchmark
	for name := range strings.SplitSeq(names, ",") {
		i := slices.IndexFunc(benchmarks, func(p benchmark) bool { return p.name == name })
		if i < 0 {
			return nil, fmt.Errorf("there is no path %q; control, gateway, transport and scheduler are there", name)
		}
		chosen = append(chosen, benchmarks[i])
	}
	return chosen, nil
}

// compareAll runs the chosen benchmarks. A regression is reported only if a second measurement
// confirms it.
func (cm *comparer) compareAll(ctx context.Context, chosen []benchmark, commit string) error {
	fmt.Printf("Cost per unit of work at %s and in this tree. Both builds share one core.\n", commit)
	fmt.Printf("%-10s %-18s %10s %10s %-3s %6s  %s\n", "path", "", commit, "this tree", "", "ratio", "spread")
	var lost []string
	for _, p := range chosen {
		first, err := cm.compareOne(ctx, p)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(first, comparison.regressed) {
			continue
		}
		fmt.Printf("%s seems to have lost speed; once more:\n", p.name)
		second, err := cm.compareOne(ctx, p)
		if err != nil {
			return err
		}
		for _, c := range confirmedRegressions(first, second) {
			lost = append(lost, c.describe(p, commit))
		}
	}
	if len(lost) > 0 {
		return fmt.Errorf("%w: %s", errRegression, strings.Join(lost, "; "))
	}
	fmt.Println("No path has lost speed.")
	return nil
}

func (cm *comparer) compareOne(ctx context.Context, p benchmark) ([]comparison, error) {
	pairs, err := cm.measure(ctx, p)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", p.name, err)
	}
	var found []comparison
	for _, f := range metrics(cm.event, cm.short) {
		c := f.compare(pairs)
		fmt.Println(c.row(p))
		found = append(found, c)
	}
	return found, nil
}
