// Command scheduler measures scheduling speed on one core and in memory. Nothing is committed, sent
// or started.
//
// The command simulates the leader. Before each pass, some jobs end and new jobs are submitted. The
// pass runs through a scheduler.PassCache, and the placements are applied. Only the pass is timed.
//
// The output is a table followed by one line of JSON. No thresholds are enforced. Run the command
// with `make bench-scheduler`.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/pprof"
	"strconv"
	"strings"
	"time"

	"llmos/server/scheduler"
	"llmos/test/bench/stats"
)

type options struct {
	rounds int
	passes int
	depth  int
	nodes  []int
	only   string
}

func main() {
	var o options
	nodes := flag.String("nodes", "1000,10000", "cluster sizes, of 8 GPUs each")
	flag.IntVar(&o.rounds, "rounds", 5, "rounds of each case, each on a cluster filled anew")
	flag.IntVar(&o.passes, "passes", 100, "timed passes a round, after the first and 10 more")
	flag.IntVar(&o.depth, "depth", 10_000, "pending jobs at the start of each pass")
	profile := flag.String("cpuprofile", "", "file for a CPU profile")
	flag.StringVar(&o.only, "only", "", "part of the names of the cases to run")
	flag.Parse()
	for _, word := range strings.Split(*nodes, ",") {
		n, err := strconv.Atoi(word)
		if err != nil || n < 64 || n > 100_000 {
			fmt.Fprintf(os.Stderr, "bench-scheduler: -nodes: %q is no number from 64 to 100000\n", word)
			os.Exit(2)
		}
		o.nodes = append(o.nodes, n)
	}
	if *profile != "" {
		f, err := os.Create(*profile)
		if err != nil {
			fmt.Fprintln(os.Stderr, "bench-scheduler:", err)
			os.Exit(2)
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err == nil {
			defer pprof.StopCPUProfile()
		}
	}
	runtime.GOMAXPROCS(1)
	run(o)
}

// report is the JSON output of the benchmark. The JSON names include the units. The first five
// fields use process CPU time, including garbage collection, which approximates wall-clock time on
// a dedicated machine. The Clock fields use wall-clock time and therefore depend on other load on
// the machine.
type report struct {
	Singles10k float64 `json:"singles_per_s_10k"`
	Gangs10k   float64 `json:"gangs_per_s_10k"`
	P99at10k   float64 `json:"pass_p99_ms_10k"`
	Singles1k  float64 `json:"singles_per_s_1k"`
	Gangs1k    float64 `json:"gangs_per_s_1k"`

	SinglesClock10k float64 `json:"singles_per_s_10k_clock"`
	GangsClock10k   float64 `json:"gangs_per_s_10k_clock"`
	P99Clock10k     float64 `json:"pass_p99_ms_10k_clock"`
}

// workload describes the jobs submitted in one benchmark case.
type workload struct {
	name    string
	roles   []scheduler.Role // each job uses one of these roles, chosen at random
	perPass int              // maximum number of jobs placed per pass
	metric  string           // report metric for this case: "singles", "gangs" or empty
	queues  int              // number of leaf queues; 0 means no queue tree
	blocked bool             // the cluster is full and no pending job fits
}

func workloads(nodes int) []workload {
	gangs := 32
	if nodes < 5000 {
		gangs = 16
	}
	return []workload{
		{name: "single jobs of 1, 2, 4 and 8 GPUs", roles: singleTaskRoles(), perPass: scheduler.DefaultMaxGangs, metric: "singles"},
		{name: "gangs of 8 tasks x 8 GPUs", roles: gangRoles(8, 8), perPass: gangs, metric: "gangs"},
		{name: "gangs of 64 tasks x 1 GPU", roles: gangRoles(64, 1), perPass: gangs},
		{name: "single jobs in 30 queues of 5", roles: singleTaskRoles(), perPass: scheduler.DefaultMaxGangs, queues: 30},
		{name: "nothing fits, 30 queues of 5", roles: singleTaskRoles(), perPass: scheduler.DefaultMaxGangs, queues: 30, blocked: true},
		{name: "mixed, 112 shapes", roles: mixedRoles(), perPass: scheduler.DefaultMaxGangs},
	}
}

func run(o options) {
	fmt.Printf("Decisions only, in memory, one core (GOMAXPROCS=1), %s %s/%s. Queue depth %d. Medians of %d rounds of %d passes;\n"+
		"before each pass as many jobs end as it may start, chosen at random, so that the cluster is as full again after it. A pass\n"+
		"starts as many jobs as the column says (Policy.MaxGangs). Only the pass is timed; cold is the first one of an empty cache.\n"+
		"Times on CPU are of this process alone, garbage collection included; by the clock others on the machine count as well.\n\n",
		runtime.Version(), runtime.GOOS, runtime.GOARCH, o.depth, o.rounds, o.passes)
	fmt.Printf("%13s  %-36s %6s | %9s %9s %8s %8s | %9s %8s %8s %8s\n", "", "", "", "on CPU", "", "", "", "by clock", "", "", "")
	fmt.Printf("%6s %6s  %-36s %6s | %9s %9s %8s %8s | %9s %8s %8s %8s\n", "nodes", "full", "jobs", "a pass", "jobs/s", "tasks/s", "p50 ms", "p99 ms",
		"jobs/s", "p50 ms", "p99 ms", "cold ms")
	onCPU, byClock := minByName{}, minByName{}
	var p99 timing
	for _, nodes := range o.nodes {
		for _, w := range workloads(nodes) {
			for _, full := range []int{50, 95} {
				if !strings.Contains(w.name, o.only) || (w.blocked && full < 95) {
					continue
				}
				res := measure(o, nodes, full, w)
				c, k := res.onCPU, res.byClock
				fmt.Printf("%6d %5d%%  %-36s %6.0f | %9.0f %9.0f %8.2f %8.2f | %9.0f %8.2f %8.2f %8.1f\n", nodes, full, w.name, res.perPass,
					c.jobs, c.tasks, c.p50, c.p99, k.jobs, k.p50, k.p99, res.cold)
				onCPU.record(fmt.Sprint(w.metric, nodes), c.jobs)
				byClock.record(fmt.Sprint(w.metric, nodes), k.jobs)
				if nodes == 10_000 && w.metric != "" {
					p99.onCPU, p99.byClock = max(p99.onCPU, c.p99), max(p99.byClock, k.p99)
				}
			}
		}
	}
	fmt.Println("\nJSON: of rates the lower of both fills; gangs are those of 8 x 8 GPUs; p99 is the highest of these rows.")
	line, _ := json.Marshal(report{Singles10k: round(onCPU["singles10000"], 0), Gangs10k: round(onCPU["gangs10000"], 0), P99at10k: round(p99.onCPU, 2),
		Singles1k: round(onCPU["singles1000"], 0), Gangs1k: round(onCPU["gangs1000"], 0),
		SinglesClock10k: round(byClock["singles10000"], 0), GangsClock10k: round(byClock["gangs10000"], 0), P99Clock10k: round(p99.byClock, 2)})
	fmt.Println(string(line))
}

// timing is one metric, measured in both CPU time and wall-clock time.
type timing struct{ onCPU, byClock float64 }

// minByName records the lowest value for each name.
type minByName map[string]float64

func (n minByName) record(name string, v float64) {
	if old, known := n[name]; !known || v < old {
		n[name] = v
	}
}

func round(v float64, digits int) float64 {
	f, _ := strconv.ParseFloat(strconv.FormatFloat(v, 'f', digits, 64), 64)
	return f
}

// result holds the measurements of one benchmark case.
type result struct {
	onCPU, byClock speed
	perPass        float64 // mean number of jobs placed per pass
	cold           float64 // wall-clock time of the first pass, in milliseconds
}

// speed holds throughput and latency in either CPU time or wall-clock time.
type speed struct {
	jobs, tasks float64 // placements per second of scheduling time
	p50, p99    float64 // pass duration in milliseconds
}

// passStats accumulates the pass durations of one benchmark case.
type passStats struct {
	spent       []float64 // duration of every pass in all rounds, in milliseconds
	round       float64   // total duration of the current round, in seconds
	jobs, tasks []float64 // placements per second, by round
}

func (s *passStats) recordPass(d time.Duration) {
	s.spent = append(s.spent, d.Seconds()*1e3)
	s.round += d.Seconds()
}

func (s *passStats) endRound(jobs, tasks int) {
	s.jobs = append(s.jobs, float64(jobs)/s.round)
	s.tasks = append(s.tasks, float64(tasks)/s.round)
	s.round = 0
}

func (s *passStats) speed() speed {
	return speed{jobs: stats.Median(s.jobs), tasks: stats.Median(s.tasks), p50: stats.Median(s.spent), p99: stats.Quantile(s.spent, 0.99)}
}

// warmUpPasses is the number of untimed passes after the first pass.
const warmUpPasses = 10

func measure(o options, nodes, full int, w workload) result {
	var onCPU, byClock passStats
	var perPass, cold []float64
	for seed := range o.rounds {
		l := newLeader(nodes, full, w, o.depth, int64(seed+1))
		l.pass()
		cold = append(cold, l.wallTime.Seconds()*1e3)
		for range warmUpPasses {
			l.churn()
			l.pass()
		}
		jobs, tasks := 0, 0
		for range o.passes {
			l.churn()
			j, t := l.pass()
			jobs, tasks = jobs+j, tasks+t
			onCPU.recordPass(l.cpuTime)
			byClock.recordPass(l.wallTime)
		}
		onCPU.endRound(jobs, tasks)
		byClock.endRound(jobs, tasks)
		perPass = append(perPass, float64(jobs)/float64(o.passes))
	}
	return result{onCPU: onCPU.speed(), byClock: byClock.speed(), perPass: stats.Median(perPass), cold: stats.Median(cold)}
}
