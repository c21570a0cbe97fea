// Command goodput measures the fraction of a training job's time that is spent on useful steps. The
// benchmark has these parts:
//
//   - real: injects a recorded list of failures into a training job on a local cluster of real
//     processes. The time between failures is shortened, but recoveries run in real time. With
//     -base, the binary of another commit is measured too.
//   - large: kills ranks and hosts of a training job with 1 GiB of state.
//   - loss: checks that a model has the same losses when trained with and without failures.
//   - slow: checks that a training job moves off a host that has become slow.
//   - simulated: uses package model to simulate 54 days on thousands of devices, based on the
//     measurements that real and large wrote to parts.txt.
//
// Run it with `make bench-goodput`.
package main

import (
	"context"
	_ "embed" // the list of failures
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"llmos/test/bench/goodput/model"
	"llmos/test/bench/training"
)

//go:embed failures.txt
var recordedFailures string

type options struct {
	bin, base, failures, parts, setups, python string
	save                                       time.Duration
	times                                      int
	write                                      bool
}

func main() {
	var err error
	if len(os.Args) == 2 && os.Args[1] == "rank" {
		err = training.RunRank()
	} else {
		var o options
		flag.StringVar(&o.bin, "bin", "bin", "folder of the built programs")
		flag.StringVar(&o.parts, "parts", "real,simulated", "which of real, large, loss, slow and simulated")
		flag.StringVar(&o.base, "base", "", "a commit whose program goes through the same")
		flag.StringVar(&o.setups, "setups", "", "run only these setups: restart, replace, spare, path and, with -base, release, base-restart and base-path")
		flag.StringVar(&o.failures, "failures", "", "file with a failure on each line, in place of the recorded list")
		flag.IntVar(&o.times, "times", 0, "each kind of failure of the list so often, in place of the list")
		flag.DurationVar(&o.save, "save", 30*time.Second, "between two checkpoints; a failure comes after one or two such times")
		flag.StringVar(&o.python, "python", "", "a Python that has PyTorch, for the part loss")
		flag.BoolVar(&o.write, "write", false, "write what is measured to parts.txt")
		flag.Parse()
		err = run(o)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "goodput:", err)
		os.Exit(1)
	}
}

func run(o options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	failures, err := o.selectedFailures()
	if err != nil {
		return err
	}
	killings := repeatEachKind(slices.DeleteFunc(slices.Clone(failureKinds), func(f failure) bool { return !strings.HasSuffix(f.name, "killed") }), max(1, o.times))
	parts := map[string]func() error{
		"real":      func() error { return measure(ctx, o, failures, model.SmallState) },
		"large":     func() error { return measure(ctx, o, killings, model.LargeState) },
		"loss":      func() error { return compareLosses(ctx, o, failures) },
		"slow":      func() error { return checkSlowHostMigration(ctx, o) },
		"simulated": func() error { return runSimulation(ctx) },
	}
	names := strings.Split(o.parts, ",")
	if i := slices.IndexFunc(names, func(name string) bool { return parts[name] == nil }); i >= 0 {
		return fmt.Errorf("-parts: there is no %q; there are real, large, loss, slow and simulated", names[i])
	}
	if o.save < time.Second {
		return fmt.Errorf("-save: %v is too short; write 1s or more", o.save)
	}
	for _, name := range names {
		if err := parts[name](); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

// selectedFailures returns the failures that the options select.
func (o options) selectedFailures() ([]failure, error) {
	list := recordedFailures
	if o.failures != "" {
		text, err := os.ReadFile(o.failures)
		if err != nil {
			return nil, err
		}
		list = string(text)
	}
	failures, err := parseFailures(list)
	if o.times > 0 {
		failures = repeatEachKind(failures, o.times)
	}
	return failures, err
}

// measure injects the failures into a training job with stateMiB of state, once per setup, and
// prints the results.
func measure(ctx context.Context, o options, failures []failure, stateMiB int) error {
	setups, err := o.selectedSetups(ctx)
	if err != nil {
		return err
	}
	var stories []runResult
	for _, s := range setups {
		st, err := runWithFailures(ctx, s, o.save, stateMiB, failures)
		if err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		fmt.Println(st.report())
		stories = append(stories, st)
		if o.write {
			if err := recordMeasurements(st); err != nil {
				return err
			}
		}
	}
	if len(stories) > 1 {
		fmt.Println(comparisonTable(stories))
	}
	return nil
}
