package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"llmos/test/bench/stats"
)

// link is a simulated network link, with the same send rate limit at both ends.
type link struct {
	name string
	mbit int // rate limit in Mbit/s; 0 means unlimited
	mib  int // size of the test file, which is smaller for slow links
}

var links = []link{{"100mbit", 100, 32}, {"1gbit", 1000, 256}, {"10gbit", 10000, 256}, {"unbounded", 0, 256}}

// timing is the measured transfer time of one method.
type timing struct {
	Seconds float64            `json:"s"`
	Spread  [2]float64         `json:"min_max_s"`
	Faster  map[string]float64 `json:"times_faster_than,omitempty"` // each other method's median time divided by Seconds; set only for llmos
}

// benchOneToOne copies one file from one host to another with every transfer method.
func benchOneToOne(ctx context.Context, l *testbed) (any, error) {
	peers := append(llmosMethods(), slices.DeleteFunc(append(baselineMethods(), externalMethods()...), func(p transferMethod) bool { return !isSelected(l.peers, p.name) })...)
	report := map[string]map[string]map[string]timing{}
	for _, kind := range []string{"bf16", "fp32", "noise"} {
		if !isSelected(l.contents, kind) {
			continue
		}
		report[kind] = map[string]map[string]timing{}
		for _, k := range links {
			if !isSelected(l.links, k.name) {
				continue
			}
			file, err := l.contentFile(kind, k.mib<<20)
			if err != nil {
				return nil, err
			}
			if err := l.setRateLimits(2, k.mbit); err != nil {
				return nil, err
			}
			figures, err := l.compare(ctx, peers, file)
			if err != nil {
				return nil, fmt.Errorf("%s over %s: %w", kind, k.name, err)
			}
			report[kind][k.name] = figures
			l.printTimings(fmt.Sprintf("%d MiB of %s over %s", k.mib, kind, k.name), peers, figures)
		}
	}
	return report, nil
}

// isSelected reports whether name is in the comma-separated list. An empty list selects every name.
func isSelected(list, name string) bool {
	return list == "" || slices.Contains(strings.Split(list, ","), name)
}

// compare transfers the file with each method in turn for the configured number of rounds, and
// returns the timings by method name.
func (ts *testbed) compare(ctx context.Context, peers []transferMethod, file string) (map[string]timing, error) {
	times := map[string][]float64{}
	for range ts.rounds {
		for _, p := range peers {
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			s, err := ts.transferOnce(ctx, p, file)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", p.name, err)
			}
			times[p.name] = append(times[p.name], s)
		}
	}
	figures := map[string]timing{}
	for name, t := range times {
		slices.Sort(t)
		figures[name] = timing{Seconds: stats.Median(t), Spread: [2]float64{t[0], t[len(t)-1]}}
	}
	for name, f := range figures {
		if !strings.HasPrefix(name, "llmos") {
			continue
		}
		f.Faster = map[string]float64{}
		for other, g := range figures {
			if other != name {
				f.Faster[other] = g.Seconds / f.Seconds
			}
		}
		figures[name] = f
	}
	return figures, nil
}

// transferOnce copies the file from host 0 to host 1, verifies the copy, and returns the transfer
// time in seconds.
func (ts *testbed) transferOnce(ctx context.Context, p transferMethod, file string) (float64, error) {
	into := ts.path("into")
	if err := errors.Join(os.RemoveAll(into), os.Mkdir(into, 0o755)); err != nil {
		return 0, err
	}
	stop, err := p.serve(ts, 0, file)
	if err != nil {
		return 0, err
	}
	defer stop()
	s, err := p.fetch(ctx, ts, 0, 1, file, into)
	if err != nil {
		return 0, err
	}
	if out, err := exec.Command("cmp", file, into+"/file").CombinedOutput(); err != nil {
		return 0, fmt.Errorf("what arrived is not what was sent: %s", out)
	}
	return s, os.RemoveAll(into)
}

// printTimings prints the timings for one link, fastest first.
func (ts *testbed) printTimings(title string, peers []transferMethod, figures map[string]timing) {
	fmt.Printf("  %s, median of %d\n", title, ts.rounds)
	order := slices.Clone(peers)
	slices.SortFunc(order, func(a, b transferMethod) int {
		if figures[a.name].Seconds < figures[b.name].Seconds {
			return -1
		}
		return 1
	})
	base := figures["tcp"].Seconds
	for _, p := range order {
		f := figures[p.name]
		fmt.Printf("    %-14s %8.3f s  (%.3f to %.3f)   %5.2f x plain TCP\n", p.name, f.Seconds, f.Spread[0], f.Spread[1], base/f.Seconds)
	}
}
