// Command openb measures placement quality on Alibaba's openb traces. It uses the protocol of FGD
// (Weng et al., ATC 2023) to run FGD, the baselines of that paper and llmos, and prints the
// published results and an upper bound for comparison. It also runs BestFit, FGD and llmos on
// workloads with departures.
//
// The llmos policy is the real scheduler, which learns the workload mix as pods arrive. The command
// has no pass criteria. Run it with `make bench-openb`. The last line of output is JSON.
package main

import (
	"flag"
	"fmt"
	"os"
	"strconv"
	"strings"
)

// defaultLists are the pod lists on which the prototype was tuned.
const defaultLists = "default,cpu100,gpushare40,gpushare100,gpuspec33,multigpu20"

// defaultDepartureSeeds is the default number of seeds for runs with departures. The policies are
// too close to distinguish with fewer seeds.
const defaultDepartureSeeds = 16

// maxSeeds is the maximum number of seeds in a run.
const maxSeeds = 1000

type options struct {
	dir   string
	lists []string
	seeds []int64

	departures int // number of seeds for runs with departures
}

func main() {
	var o options
	var lists, seeds string
	flag.StringVar(&o.dir, "openb", "traces/openb", "directory of the traces")
	flag.StringVar(&lists, "lists", "", "lists of pods: NAME stands for openb_pod_list_NAME.csv; empty: "+defaultLists)
	flag.StringVar(&seeds, "seeds", "10", "number of seeds, from 42 on")
	flag.IntVar(&o.departures, "departures", defaultDepartureSeeds, "number of seeds with departures, from 42 on; 0: none")
	flag.Parse()
	if strings.TrimSpace(lists) == "" {
		lists = defaultLists
	}
	o.lists = strings.FieldsFunc(lists, func(r rune) bool { return r == ',' || r == ' ' })
	n, err := strconv.Atoi(seeds)
	if err != nil || n < 1 || n > maxSeeds {
		fmt.Fprintf(os.Stderr, "bench-openb: seeds: %q is not a number from 1 to %d; 10 is the protocol's\n", seeds, maxSeeds)
		os.Exit(2)
	}
	if o.departures < 0 || o.departures > maxSeeds {
		fmt.Fprintf(os.Stderr, "bench-openb: departures: %d is not a number from 0 to %d; %d tells the policies apart\n", o.departures, maxSeeds, defaultDepartureSeeds)
		os.Exit(2)
	}
	for i := range n {
		o.seeds = append(o.seeds, firstSeed+int64(i))
	}
	all, err := measure(o)
	if err == nil {
		err = report(os.Stdout, o, all)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench-openb:", err)
		os.Exit(1)
	}
}
