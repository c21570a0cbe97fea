// Command gateway measures the overhead of the gateway between a client and a replica that responds
// immediately. It compares latency and throughput with direct calls, nginx, Go's
// httputil.ReverseProxy, and the routers smg and vllm-router if they are installed. The routers are the
// peers, and nginx is the floor for the cost. The targets alternate within one run on the local machine,
// and the results are medians of several rounds.
//
// The command then measures the gateway's memory with many short streams and with many idle
// streams, and the throughput with long prompts. It prints a table, a line of JSON and the missed targets, and fails
// after a regression. Run it with `make bench-gateway`.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime"
	"time"

	"llmos/test/bench/stats"
)

// The gateway's performance goals. Times and rates are relative to nginx in the same run.
const (
	maxP50Ratio      = 1.5 // latency as a multiple of the latency through nginx
	maxP99Ratio      = 5.0
	targetNginxShare = 0.8   // fraction of the nginx request rate
	minNginxShare    = 0.5   // a lower fraction is a regression
	maxMemoryGrowth  = 0.1   // relative memory growth during the stream test
	maxIdleMiB       = 100.0 // MiB with the idle streams open
)

// longPromptKB lists the sizes of the long prompts: about 10,000 and 50,000 tokens.
var longPromptKB = []int{40, 200}

type options struct {
	rounds, calls, conns, streams, idle int
	duration                            time.Duration
}

func main() {
	if len(os.Args) > 2 && os.Args[1] == "-role" { // a child process under measurement
		if err := runRole(os.Args[2], os.Args[3:]); err != nil {
			fmt.Fprintln(os.Stderr, "bench-gateway:", err)
			os.Exit(1)
		}
		return
	}
	var o options
	flag.IntVar(&o.rounds, "rounds", 5, "rounds, of which the medians count")
	flag.IntVar(&o.calls, "calls", 5000, "requests for a latency, one after the other")
	flag.IntVar(&o.conns, "conns", 64, "connections for a rate")
	flag.DurationVar(&o.duration, "long", 2*time.Second, "how long a rate is measured")
	flag.IntVar(&o.streams, "streams", 100_000, "streams that are passed")
	flag.IntVar(&o.idle, "idle", 1000, "streams that are open at a time")
	flag.Parse()
	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, "bench-gateway:", err)
		os.Exit(1)
	}
}

// target is an address that reaches the replica, with the measurements from each round.
type target struct {
	name, addr string
	pid        int
	p50, p99   []time.Duration
	rate       []float64 // requests per second
	cpu        []float64 // proxy CPU time per request, in microseconds

	rewritesResponses bool // the length of a response can vary
}

// results holds the measurements. The JSON names include the units.
type results struct {
	P50US     float64 `json:"overhead_p50_us"`
	P99US     float64 `json:"overhead_p99_us"`
	P50Ratio  float64 `json:"p50_over_nginx"`
	P99Ratio  float64 `json:"p99_over_nginx"`
	Rate      float64 `json:"requests_per_s"`
	NginxRate float64 `json:"nginx_requests_per_s"`
	Share     float64 `json:"share_of_nginx"`
	CPUUS     float64 `json:"cpu_us_per_request"`
	NginxCPU  float64 `json:"nginx_cpu_us_per_request"`
	Streams   int     `json:"streams"`
	BeforeMiB float64 `json:"rss_before_streams_mib"`
	AfterMiB  float64 `json:"rss_after_streams_mib"`
	Idle      int     `json:"idle_streams"`
	IdleMiB   float64 `json:"rss_idle_streams_mib"`

	LongPrompts []longPromptResult `json:"long_prompts"`
}

// longPromptResult holds the throughput for one size of prompt.
type longPromptResult struct {
	KB        int     `json:"prompt_kb"`
	Rate      float64 `json:"requests_per_s"`
	NginxRate float64 `json:"nginx_requests_per_s"`
	Share     float64 `json:"share_of_nginx"`
	CPUUS     float64 `json:"cpu_us_per_request"`
	NginxCPU  float64 `json:"nginx_cpu_us_per_request"`
}

func run(o options) error {
	runtime.LockOSThread() // Pdeathsig stops the children when the starting thread exits
	cast, err := startTestbed()
	defer cast.stop()
	if err != nil {
		return err
	}
	for round := range o.rounds {
		if err := measureLatency(cast.targets, o.calls); err != nil {
			return err
		}
		if err := measureRound(cast.targets, round, o, shortPrompt); err != nil {
			return err
		}
	}
	direct, ours, nginx := cast.targets[0], cast.targets[1], cast.targets[2]
	f := results{
		P50US: micros(stats.Median(ours.p50) - stats.Median(direct.p50)), P99US: micros(stats.Median(ours.p99) - stats.Median(direct.p99)),
		Rate: stats.Median(ours.rate), NginxRate: stats.Median(nginx.rate), Share: stats.Median(ours.rate) / stats.Median(nginx.rate),
		CPUUS: stats.Median(ours.cpu), NginxCPU: stats.Median(nginx.cpu), Streams: o.streams, Idle: o.idle,
		P50Ratio: micros(stats.Median(ours.p50)) / micros(stats.Median(nginx.p50)),
		P99Ratio: micros(stats.Median(ours.p99)) / micros(stats.Median(nginx.p99)),
	}
	printTable(cast.targets)
	if err := f.measureMemory(ours, o); err != nil {
		return err
	}
	for _, kB := range longPromptKB {
		long, err := measureLongPrompt(cast.targets, kB, o)
		if err != nil {
			return err
		}
		f.LongPrompts = append(f.LongPrompts, long)
	}
	line, err := json.Marshal(f)
	if err != nil {
		return err
	}
	fmt.Println(string(line))
	return f.checkGoals()
}

// measureRound measures the throughput of each target once. Each round starts with a different target.
func measureRound(targets []*target, round int, o options, messages string) error {
	for i := range targets {
		w := targets[(round+i)%len(targets)]
		if err := w.measureThroughput(o, buildRequest(messages, "")); err != nil {
			return fmt.Errorf("%s: %w", w.name, err)
		}
	}
	return nil
}

// measureLongPrompt measures and prints the throughput of the proxies with prompts of the given size.
func measureLongPrompt(targets []*target, kB int, o options) (longPromptResult, error) {
	var proxies []*target
	for _, w := range targets[1:] {
		proxies = append(proxies, &target{name: w.name, addr: w.addr, pid: w.pid, rewritesResponses: w.rewritesResponses})
	}
	for round := range o.rounds {
		if err := measureRound(proxies, round, o, agentPrompt(kB*1000)); err != nil {
			return longPromptResult{}, err
		}
	}
	for _, w := range proxies {
		fmt.Printf("%3d kB prompts: %-11s %6.0f requests/s %8.1fus of CPU per request\n", kB, w.name, stats.Median(w.rate), stats.Median(w.cpu))
	}
	ours, nginx := proxies[0], proxies[1]
	return longPromptResult{
		KB:        kB,
		Rate:      stats.Median(ours.rate),
		NginxRate: stats.Median(nginx.rate),
		Share:     stats.Median(ours.rate) / stats.Median(nginx.rate),
		CPUUS:     stats.Median(ours.cpu),
		NginxCPU:  stats.Median(nginx.cpu),
	}, nil
}

func printTable(ways []*target) {
	direct := ways[0]
	fmt.Printf("%-14s %10s %10s %10s %10s %12s %12s\n", "", "p50", "p99", "+p50", "+p99", "requests/s", "CPU/request")
	for _, w := range ways {
		fmt.Printf("%-14s %8.0fus %8.0fus %8.0fus %8.0fus %12.0f %10.1fus\n", w.name, micros(stats.Median(w.p50)), micros(stats.Median(w.p99)),
			micros(stats.Median(w.p50)-stats.Median(direct.p50)), micros(stats.Median(w.p99)-stats.Median(direct.p99)), stats.Median(w.rate), stats.Median(w.cpu))
	}
}

// measureMemory measures the gateway's memory over many short streams, and then with idle streams
// open.
func (r *results) measureMemory(ours *target, o options) error {
	warm := o.streams / 10 // warm up until the gateway has allocated its buffers
	if err := runStreams(ours.addr, warm, o.conns); err != nil {
		return err
	}
	r.BeforeMiB = rss(ours.pid)
	if err := runStreams(ours.addr, o.streams-warm, o.conns); err != nil {
		return err
	}
	r.AfterMiB = rss(ours.pid)
	fmt.Printf("%d streams: %.1f MiB after a tenth of them, %.1f MiB at the end\n", o.streams, r.BeforeMiB, r.AfterMiB)
	open, err := openIdleStreams(ours.addr, o.idle)
	if err != nil {
		return err
	}
	r.IdleMiB = rss(ours.pid)
	fmt.Printf("%d idle streams: %.1f MiB\n", o.idle, r.IdleMiB)
	for _, c := range open {
		_ = c.Close()
	}
	return nil
}

// checkGoals prints the missed targets, and returns an error for a regression.
func (r *results) checkGoals() error {
	for _, target := range []struct {
		isMet bool
		text  string
	}{
		{r.P50Ratio <= maxP50Ratio, "the median latency is too high compared with nginx"},
		{r.P99Ratio <= maxP99Ratio, "the p99 latency is too high compared with nginx"},
		{r.Share >= targetNginxShare, "the request rate is too low compared with nginx"},
		{r.LongPrompts[len(r.LongPrompts)-1].Share >= targetNginxShare, "the request rate with the longest prompts is too low"},
	} {
		if !target.isMet {
			fmt.Println("missed target:", target.text)
		}
	}
	switch {
	case r.Share < minNginxShare:
		return fmt.Errorf("the request rate is below %.1f times that of nginx", minNginxShare)
	case r.AfterMiB > r.BeforeMiB*(1+maxMemoryGrowth)+1:
		return errors.New("memory grows with the streams")
	case r.IdleMiB >= maxIdleMiB:
		return errors.New("idle streams take too much memory")
	}
	return nil
}

func micros(d time.Duration) float64 { return float64(d.Nanoseconds()) / 1000 }
