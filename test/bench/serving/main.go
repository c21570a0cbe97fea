// Command serving replays the Azure LLM conversation trace against simulated inference engines in
// virtual time. It compares routing policies: round robin, least outstanding requests, the policies
// of other routers, and the llmos balancer (server/gateway/balance). It then compares the llmos
// autoscaler (server/serving) with fixed-size fleets over a simulated day.
//
// The output ends with one line of JSON. Run the command with `make bench-serving TRACE=FILE`.
// DESIGN.md describes the simulation and the sources of the parameters.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
)

func main() {
	file := flag.String("trace", "traces/azure-llm/AzureLLMInferenceTrace_conv.csv", "the trace: TIMESTAMP, ContextTokens, GeneratedTokens")
	parts := flag.String("parts", "rules,gateways,unequal,cost,workloads,day", "what to compare")
	out := flag.String("out", "", "folder for drawings; empty: none")
	seed := flag.Uint64("seed", 1, "of conversations")
	tune := flag.Bool("tune", false, "measure on the part of the trace that rules were tuned on")
	flag.Parse()
	if err := run(*file, strings.Split(*parts, ","), *out, *seed, *tune); err != nil {
		fmt.Fprintln(os.Stderr, "bench-serving:", err)
		os.Exit(1)
	}
}

// Policies were tuned on the first part of the trace and are evaluated on the second part. Requests
// before a window warm up the caches.
var (
	tuningWindow     = window{from: 300, to: 1500}
	evaluationWindow = window{from: 1500, to: 3500}
)

// tuningSeedOffset separates the generated workloads for tuning from those for evaluation.
const tuningSeedOffset = 1000

// loadMultiple is the service's load as a multiple of the trace. The value suits a fleet of about
// 12 replicas.
const loadMultiple = 4

var sharingLevels = []prefixSharing{
	{name: "nothing"},
	{name: "half as much", turns: measuredFollowUpRate / 2, templates: 0.25},
	{name: "as measured elsewhere", turns: measuredFollowUpRate, templates: 0.5},
}

func run(file string, parts []string, out string, seed uint64, tune bool) error {
	lines, err := readTrace(file)
	if err != nil {
		return err
	}
	b := &bench{records: lines, out: out, seed: seed, workloadSeed: seed, window: evaluationWindow, replicas: 12, results: map[string]any{}}
	if tune {
		b.window, b.replicas = tuningWindow, 8
		b.workloadSeed += tuningSeedOffset
	}
	known := map[string]func() error{
		"rules": b.compareSharing, "gateways": b.compareGateways, "unequal": b.compareUnequalSpeeds, "cost": b.compareCost,
		"workloads": b.compareWorkloads, "day": b.compareAutoscaling, "hindsight": b.hindsight,
	}
	for _, p := range parts {
		part := known[p]
		if part == nil {
			return fmt.Errorf("there is no part %q; there are rules, gateways, unequal, cost, workloads, day and hindsight", p)
		}
		if err := part(); err != nil {
			return err
		}
	}
	text, err := json.Marshal(b.results)
	if err != nil {
		return err
	}
	fmt.Println(string(text))
	return nil
}

// bench holds the inputs and results shared by all comparisons.
type bench struct {
	records      []traceRecord
	out          string
	seed         uint64
	workloadSeed uint64
	window       window
	replicas     int
	results      map[string]any // keyed by benchmark part
}

func (b *bench) chartPath(name string) string { return filepath.Join(b.out, name) }

// routingPolicy is a named way to choose a replica.
type routingPolicy struct {
	name      string
	newRouter func(gateway int) router
}

var policies = []routingPolicy{
	{"round robin", func(g int) router { return &roundRobin{baseRouter: newBaseRouter(), turn: 7 * g} }},
	{"least outstanding", func(g int) router { return &leastOutstanding{baseRouter: newBaseRouter(), turn: 7 * g} }},
	{"SGLang's *", func(int) router { return &sglang{baseRouter: newBaseRouter(), sent: map[*engine]int{}} }},
	{"smg's", newSMG},
	{"Dynamo's *", func(int) router { return &dynamo{lmetric{baseRouter: newBaseRouter()}, map[*engine]int{}} }},
	{"LMetric *", func(int) router { return &lmetric{baseRouter: newBaseRouter()} }},
	{"llmos", func(g int) router { return newLlmosRouter(uint64(g + 1)) }},
}

// scenario configures one run of a fixed-size fleet.
type scenario struct {
	requests []request
	policy   routingPolicy
	replicas int
	gateways int
	slowdown float64 // step duration multiplier for every third replica; 0 means normal speed
	resizes  bool    // see fleet.resize
}

func (s scenario) run() *fleet {
	f := newFleet(&llama70B, s.requests, max(s.gateways, 1), s.policy.newRouter)
	for i := range s.replicas {
		slow := 1.0
		if i%3 == 2 && s.slowdown > 0 {
			slow = s.slowdown
		}
		f.addReplica(0, 0, slow)
	}
	if s.resizes {
		f.tick = f.resize
	}
	f.run()
	return f
}

// parallelFor calls do for each i in [0, n), with up to GOMAXPROCS calls at a time.
func parallelFor(n int, do func(i int)) {
	var wg sync.WaitGroup
	next := make(chan int)
	for range min(n, runtime.GOMAXPROCS(0)) {
		wg.Go(func() {
			for i := range next {
				do(i)
			}
		})
	}
	for i := range n {
		next <- i
	}
	close(next)
	wg.Wait()
}
