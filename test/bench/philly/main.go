// Command philly compares the job ordering of llmos with FIFO, FIFO with EASY backfill, and least
// attained service on the 82,247 jobs of the Philly trace. The command also measures how fast the
// control plane processes the workloads of Kueue's generator.
//
// The output is a set of tables followed by one line of JSON. No thresholds are enforced. Run the
// command with `make bench-philly`.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"llmos/server/simulate"
)

type options struct {
	bin, philly, only string
	jobs, product     int
	load              float64
	kueue             bool
}

func main() {
	var o options
	flag.StringVar(&o.bin, "bin", "bin", "directory of the built programs")
	flag.StringVar(&o.philly, "philly", "traces/philly", "directory of philly_sia.csv; an empty value omits the trace")
	flag.StringVar(&o.only, "only", "", "only these policies, separated by commas")
	flag.IntVar(&o.jobs, "jobs", 0, "only the first so many jobs; 0: all")
	flag.IntVar(&o.product, "product", -1, "so many first jobs also run through the real state machine and control loop; -1: all")
	flag.Float64Var(&o.load, "load", 0.9, "offered load to which the cluster is sized")
	flag.BoolVar(&o.kueue, "kueue", true, "run Kueue's generator")
	flag.Parse()
	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, "bench-philly:", err)
		os.Exit(1)
	}
}

// report is the JSON output of the benchmark.
type report struct {
	Jobs     int                `json:"jobs,omitempty"`
	GPUs     int                `json:"gpus,omitempty"`
	Policies []result           `json:"policies,omitempty"`
	Product  []*simulate.Result `json:"product,omitempty"`
	Kueue    *kueueResult       `json:"kueue,omitempty"`
}

// gcPercent is the heap growth between garbage collections, in percent. The value is high because
// most allocations live for only one scheduling pass and memory is plentiful.
const gcPercent = 400

func run(o options) error {
	debug.SetGCPercent(gcPercent)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var f report
	if o.philly != "" {
		if err := runPhilly(o, &f); err != nil {
			return err
		}
	}
	if o.kueue {
		r, err := runKueue(ctx, o.bin)
		if err != nil {
			return err
		}
		r.print()
		f.Kueue = &r
	}
	line, err := json.Marshal(f)
	if err != nil {
		return err
	}
	fmt.Println(string(line))
	return nil
}

// policies returns the policies to compare. Tiresias usually has two queues. Variants with more
// queues are included because they perform better on this trace.
func policies() []policy {
	by := func(label string, i ranking) policy { return &preemptivePolicy{label: label, margin: 1, ranking: i} }
	return []policy{
		fifo{}, &easy{},
		by("las 2 queues", &las{[]float64{16 * 3600}}),
		by("las 3 queues", &las{[]float64{3600, 16 * 3600}}),
		by("las x4", &las{geometric(60, 4, 1e8)}),
		by("las x2", &las{geometric(60, 2, 1e8)}),
		&preemptivePolicy{label: "llmos", minRun: 60, margin: 2, ranking: &llmosRanking{}},
	}
}

func runPhilly(o options, f *report) error {
	file, err := os.Open(filepath.Join(o.philly, "philly_sia.csv"))
	if err != nil {
		return fmt.Errorf("open the trace: %w", err)
	}
	defer file.Close()
	t, err := simulate.ReadTrace(file.Name(), file)
	if err != nil {
		return err
	}
	work, span := 0.0, 0.0
	for _, j := range t.Jobs {
		work += float64(j.Duration) / 1000 * float64(j.TotalGPUs())
		span = max(span, float64(j.Submit)/1000)
	}
	nodes := int(math.Round(work / span / o.load / nodeGPUs))
	jobs := t.Jobs
	if o.jobs > 0 {
		jobs = jobs[:min(o.jobs, len(jobs))]
	}
	f.Jobs, f.GPUs = len(jobs), nodes*nodeGPUs
	fmt.Printf("Philly: %d of %d jobs, %.0f GPU-seconds over %.0f s; %d nodes of %d for a load of %.2f\n", len(jobs), len(t.Jobs), work, span, nodes, nodeGPUs, o.load)
	fmt.Printf("a stop loses the work since the last checkpoint (one each %.0f s) and a restart costs %.0f s; no policy knows run times beforehand;\n", checkpointS, restartS)
	fmt.Printf("EASY predicts the mean of the last two runs of the same virtual cluster and width\n\n")
	f.Policies = compareAll(jobs, nodes, o.only)
	return runProduct(o, jobs, nodes, f)
}

// compareAll simulates the policies in parallel, one per CPU, and prints the results in order.
func compareAll(jobs []simulate.TraceJob, nodes int, only string) []result {
	var chosen []policy
	for _, p := range policies() {
		if only == "" || slices.Contains(strings.Split(only, ","), p.name()) {
			chosen = append(chosen, p)
		}
	}
	results := make([]result, len(chosen))
	slots := make(chan struct{}, runtime.GOMAXPROCS(0))
	var all sync.WaitGroup
	for i, p := range chosen {
		all.Go(func() {
			slots <- struct{}{}
			results[i] = replay(jobs, nodes, p)
			results[i].Policy = p.name()
			<-slots
		})
	}
	all.Wait()
	printHeader()
	for i := range results {
		results[i].print()
	}
	return results
}

// progressPrinter returns a callback that prints a simulation's progress to standard error in steps
// of 10%.
func progressPrinter() func(finished, all int) {
	said := 0
	return func(finished, all int) {
		if tenth := 10 * finished / all; tenth > said {
			said = tenth
			fmt.Fprintf(os.Stderr, "bench-philly: %d of %d jobs have run through the product\n", finished, all)
		}
	}
}

// runProduct runs the first o.product jobs through the production state machine and control loop. A
// negative count selects all jobs.
func runProduct(o options, jobs []simulate.TraceJob, nodes int, f *report) error {
	if o.product == 0 {
		return nil
	}
	if o.product > 0 {
		jobs = jobs[:min(o.product, len(jobs))]
	}
	shape, err := simulate.ParseClusterShape(fmt.Sprintf("%dx%d", nodes, nodeGPUs))
	if err != nil {
		return err
	}
	began := time.Now()
	r, err := simulate.Run(context.Background(), simulate.Options{Nodes: shape, Jobs: jobs, Policy: "las", Progress: progressPrinter()})
	if err != nil {
		return err
	}
	f.Product = append(f.Product, r)
	fmt.Printf("\nthe first %d jobs in %.0f s through the real state machine, scheduler and control loop (llmos simulate --policy las), beside the same jobs above:\n", len(jobs), time.Since(began).Seconds())
	fmt.Printf("  %-26s slowdown %.3f, p99 %.3f; JCT %.0f s; %d preemptions; worst user %s %.3f\n", "product", r.Slowdown.Mean, r.Slowdown.P99, r.JCT.Mean,
		r.Preemptions, r.Users[0].Name, r.Users[0].Slowdown)
	for _, p := range []policy{&preemptivePolicy{label: "las x2", margin: 1, ranking: &las{geometric(60, 2, 1e8)}}, &preemptivePolicy{label: "llmos", minRun: 60, margin: 2, ranking: &llmosRanking{}}} {
		e := replay(jobs, nodes, p)
		fmt.Printf("  %-26s slowdown %.3f, p99 %.3f; JCT %.0f s; %d preemptions; worst user %s %.3f\n", "event simulation, "+p.name(), e.SlowMean, e.SlowP99, e.JCTMean,
			e.Preemptions, e.Worst, e.WorstSlow)
	}
	return nil
}
