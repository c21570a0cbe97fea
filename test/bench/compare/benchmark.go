package main

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// benchmark is a code path that is checked for performance regressions.
type benchmark struct {
	name          string
	unit          string  // name of one unit of work
	unitsPerRound float64 // work units per round
	rounds        int
	shortRounds   int // number of rounds with -short
	start         func(context.Context, *side) (workload, error)
}

// workload is a benchmark that has been set up for one build and is ready to run rounds.
type workload interface {
	round(ctx context.Context, n int) error
	stop()
}

var benchmarks = []benchmark{
	{"control", "job", jobsPerRound, 24, 12, startControl},
	{"gateway", "request", requestsPerRound, 96, 64, startGateway}, // rounds are short and vary by 10%
	{"transport", "MiB", transferMiB, 10, 6, startTransport},
	{"scheduler", "simulated job", simulatedJobs, 10, 6, startScheduler},
}

// roundTimeout limits each round and the setup of each workload.
const roundTimeout = 3 * time.Minute

// comparer compares two builds. Index 0 of bins is the base, and index 1 is the current tree.
type comparer struct {
	event     cpuEvent
	bins      [2]string
	countsDir string
	short     bool
}

// measure runs all rounds of a benchmark with new processes.
func (cm *comparer) measure(ctx context.Context, p benchmark) ([]pair, error) {
	var sides [2]*side
	var stages [2]workload
	for i, name := range []string{"the base", "this tree"} {
		s, err := newSide(cm.event, name, cm.bins[i], cm.countsDir)
		if err != nil {
			return nil, err
		}
		defer s.close()
		starting, cancel := context.WithTimeout(ctx, roundTimeout)
		stages[i], err = p.start(starting, s)
		cancel()
		if err != nil {
			return nil, fmt.Errorf("start %s: %w", name, err)
		}
		defer stages[i].stop()
		sides[i] = s
	}
	rounds := p.rounds
	if cm.short {
		rounds = p.shortRounds
	}
	var pairs []pair
	for n := range rounds + 1 {
		costs, err := runRound(ctx, sides, stages, n)
		if err != nil {
			return nil, err
		}
		if n > 0 { // round 0 only warms caches
			pairs = append(pairs, pair{costs[0].perUnit(p.unitsPerRound), costs[1].perUnit(p.unitsPerRound)})
		}
	}
	return pairs, nil
}

// runRound runs round n on both builds concurrently. The builds alternate in starting first.
func runRound(ctx context.Context, sides [2]*side, stages [2]workload, n int) (costs [2]cost, err error) {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	var before [2]cost
	for i, s := range sides {
		if before[i], err = s.totalCost(); err != nil {
			return costs, err
		}
	}
	var working sync.WaitGroup
	var errs [2]error
	var seconds [2]float64
	for k := range sides {
		i := (k + n) % 2
		working.Go(func() {
			began := time.Now()
			errs[i] = stages[i].round(ctx, n)
			seconds[i] = time.Since(began).Seconds()
		})
	}
	working.Wait()
	for i, s := range sides {
		if errs[i] != nil {
			return costs, fmt.Errorf("%s: %w", s.name, errs[i])
		}
		after, err := s.totalCost()
		if err != nil {
			return costs, err
		}
		costs[i] = after.since(before[i])
		costs[i].seconds = seconds[i]
	}
	return costs, nil
}
