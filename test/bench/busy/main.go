// Command busy measures how the server's cost of an event grows with a busy cluster. Run it with
// `make bench-busy`.
//
// The real state machine, controller and API handlers run in one process, on a simulated clock. The
// command fails if the cost per affected item grows faster than the cluster. It reports a missed target if
// that cost more than doubles, or if one log entry or controller step takes too long.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"time"
)

// gcPercent makes collections rare, because the simulated agents' garbage also triggers them.
const gcPercent = 300

type options struct {
	sizes    []int
	events   []event
	gang     gangOptions
	profiles string
}

func main() {
	var o options
	nodes := flag.String("nodes", "200,2000", "sizes of the small and the large cluster; with one size, no ratio is checked")
	only := flag.String("only", "", "comma-separated events to measure: "+strings.Join(eventNames(), ", "))
	flag.IntVar(&o.gang.ranksPerNode, "ranks-per-node", 1, "ranks on each node of the gang: 1, 2, 4 or 8")
	flag.BoolVar(&o.gang.replace, "replace", false, "give the gang the setting on_failure: replace")
	flag.StringVar(&o.profiles, "profiles", "", "directory for a CPU profile of each event")
	flag.Parse()
	debug.SetGCPercent(gcPercent)

	err := o.parse(*nodes, *only)
	if err == nil {
		err = run(o)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench-busy:", err)
		os.Exit(1)
	}
}

func (o *options) parse(nodes, only string) error {
	for text := range strings.SplitSeq(nodes, ",") {
		size, err := strconv.Atoi(text)
		if err != nil || size < minNodes {
			return fmt.Errorf("invalid cluster size %q: must be a number of at least %d", text, minNodes)
		}
		o.sizes = append(o.sizes, size)
	}
	if len(o.sizes) > 2 || !slices.IsSorted(o.sizes) {
		return fmt.Errorf("invalid cluster sizes %q: give one size, or a small and a large size", nodes)
	}
	if !slices.Contains([]int{1, 2, 4, 8}, o.gang.ranksPerNode) {
		return fmt.Errorf("invalid number of ranks per node %d: must be 1, 2, 4 or 8", o.gang.ranksPerNode)
	}
	o.events = slices.Clone(events)
	if only == "" {
		return nil
	}
	names := strings.Split(only, ",")
	for _, name := range names {
		if !slices.Contains(eventNames(), name) {
			return fmt.Errorf("unknown event %q; the events are %s", name, strings.Join(eventNames(), ", "))
		}
	}
	o.events = slices.DeleteFunc(o.events, func(e event) bool { return !slices.Contains(names, e.name) })
	return nil
}

func run(o options) error {
	var bySize [][]result
	for _, size := range o.sizes {
		results, err := measureSize(o, size)
		if err != nil {
			return fmt.Errorf("%d nodes: %w", size, err)
		}
		bySize = append(bySize, results)
		printMissedTargets(checkSteps(results))
	}
	if len(bySize) != 2 {
		return nil
	}
	printRatios(bySize[0], bySize[1])
	printMissedTargets(checkGrowth(bySize[0], bySize[1], "CPU time", maxGrowth))
	sizeRatio := float64(o.sizes[1]) / float64(o.sizes[0])
	if violations := checkGrowth(bySize[0], bySize[1], "CPU time", max(sizeRatio, maxGrowth)); len(violations) > 0 {
		return errors.New("the cost of an item grows faster than the cluster:\n  " + strings.Join(violations, "\n  "))
	}
	return nil
}

func printMissedTargets(lines []string) {
	for _, line := range lines {
		fmt.Println("missed target:", line)
	}
}

// measureSize builds a cluster, measures the selected events, and prints each result at once.
func measureSize(o options, nodes int) ([]result, error) {
	start := time.Now()
	w, err := newWorkload(nodes, o.gang)
	if err != nil {
		return nil, fmt.Errorf("setup: %w", err)
	}
	defer w.close()
	fmt.Printf("%d nodes, %d running tasks, %d artifact versions (setup took %s)\n",
		nodes, w.counts().Running, nodes*versionsPerNode, time.Since(start).Round(100*time.Millisecond))
	printHeader()
	var results []result
	for _, e := range o.events {
		if o.profiles != "" {
			e.run = withProfile(e.run, filepath.Join(o.profiles, fmt.Sprintf("%s-%d.pprof", e.name, nodes)))
		}
		r, err := w.measure(e, threadCPUTime)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", e.name, err)
		}
		printResult(r)
		results = append(results, r)
	}
	fmt.Println()
	return results, nil
}

// withProfile returns a function that calls run and writes its CPU profile to path.
func withProfile(run eventFunc, path string) eventFunc {
	return func(w *workload) (int, error) {
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return 0, err
		}
		file, err := os.Create(path)
		if err != nil {
			return 0, err
		}
		if err := pprof.StartCPUProfile(file); err != nil {
			return 0, errors.Join(err, file.Close())
		}
		items, err := run(w)
		pprof.StopCPUProfile()
		return items, errors.Join(err, file.Close())
	}
}
