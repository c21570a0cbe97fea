package main

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
)

// This file generates workloads that the Azure trace lacks, and compares the policies on them.

const (
	workloadReplicas = 8
	workloadSeconds  = 1200
	workloadSeeds    = 3
)

var workloadWindow = window{from: 120, to: workloadSeconds}

// sessionMix describes sessions that arrive at random. Lengths are in tokens, and times are in seconds.
type sessionMix struct {
	rate         func(at float64) float64 // new sessions per second
	prompts      int                      // system prompts, whose popularity is proportional to 1/rank
	promptTokens int
	minTurns     int
	maxTurns     int
	minMessage   int
	meanMessage  int // mean of the exponential part of a message
	answer       int
	gap          float64 // mean time between two turns
}

func steadyRate(rate float64) func(float64) float64 { return func(float64) float64 { return rate } }

// burstRate is five times the base rate for 15 seconds of every two minutes.
func burstRate(base float64) func(float64) float64 {
	return func(at float64) float64 {
		if math.Mod(at, 120) < 15 {
			return 5 * base
		}
		return base
	}
}

func (s sessionMix) withRate(rate func(float64) float64) sessionMix {
	s.rate = rate
	return s
}

func (s sessionMix) generate(seed uint64) (all []request) {
	rng := rand.New(rand.NewPCG(seed, 2))
	var cumulative []float64
	total := 0.0
	for rank := 1; rank <= s.prompts; rank++ {
		total += 1 / float64(rank)
		cumulative = append(cumulative, total)
	}
	for start := 0.0; start < workloadSeconds; start += rng.ExpFloat64() / s.rate(start) {
		r := request{at: start, text: rng.Uint64() | 1}
		if s.prompts > 0 {
			rank, _ := slices.BinarySearch(cumulative, rng.Float64()*total)
			r.template = uint64(rank+1) << 1
			r.templateBlocks = s.promptTokens / blockTokens
			r.prompt = s.promptTokens
		}
		for range s.minTurns + rng.IntN(s.maxTurns-s.minTurns+1) {
			r.prompt += r.answer + s.minMessage + int(rng.ExpFloat64()*float64(s.meanMessage))
			r.answer = s.answer/2 + rng.IntN(s.answer)
			all = append(all, r)
			r.at += s.gap * (0.5 + rng.Float64())
			r.turn++
			r.history = r.prompt + r.answer
		}
	}
	sortByTime(all)
	return all
}

var (
	chats = sessionMix{
		rate: steadyRate(5), prompts: 8, promptTokens: 4000,
		minTurns: 3, maxTurns: 8, minMessage: 12, meanMessage: 250, answer: 100, gap: 12,
	}
	questions = sessionMix{
		rate: steadyRate(40), prompts: 2, promptTokens: 8000,
		minTurns: 1, maxTurns: 1, minMessage: 100, meanMessage: 100, answer: 30,
	}
	agents = sessionMix{
		rate: steadyRate(0.5), prompts: 3, promptTokens: 3000,
		minTurns: 8, maxTurns: 24, minMessage: 100, meanMessage: 900, answer: 120, gap: 14,
	}
	documents = sessionMix{rate: steadyRate(1.3), minTurns: 1, maxTurns: 1, minMessage: 6000, meanMessage: 6000, answer: 300}
)

// workload is a session mix on a fleet.
type workload struct {
	name     string
	sessions sessionMix
	fleet    scenario
}

var workloads = []workload{
	{name: "chats", sessions: chats},
	{name: "hot prompt", sessions: questions},
	{name: "agents", sessions: agents},
	{name: "documents", sessions: documents},
	{name: "bursts", sessions: chats.withRate(burstRate(2.5))},
	{name: "resizing", sessions: chats.withRate(steadyRate(4)), fleet: scenario{resizes: true}},
	{name: "unlike speed", sessions: chats.withRate(steadyRate(4)), fleet: scenario{slowdown: 2}},
}

// resize alternates between adding two replicas and removing the two oldest, once a minute.
func (f *fleet) resize(now float64) {
	switch int(now) % 120 {
	case 60:
		f.addReplica(now, now, 1)
		f.addReplica(now, now, 1)
	case 0:
		f.ready[0].draining = true
		f.ready[1].draining = true
	default:
		return
	}
	f.updateReady(now)
}

// measure returns the mean and the p99 of the time to first token, as averages over several seeds.
func (w workload) measure(policy routingPolicy, gateways int, firstSeed uint64) (mean, p99 float64) {
	s := w.fleet
	s.policy = policy
	s.replicas = workloadReplicas
	s.gateways = gateways
	for i := range uint64(workloadSeeds) {
		s.requests = w.sessions.generate(firstSeed + i)
		result := measure(policy.name, s.run(), workloadWindow)
		mean += result.TTFTMean / workloadSeeds
		p99 += result.TTFTP99 / workloadSeeds
	}
	return mean, p99
}

// workloadResult holds the times to first token on one workload, in seconds and by policy.
type workloadResult struct {
	Workload string             `json:"workload"`
	Gateways int                `json:"gateways"`
	Mean     map[string]float64 `json:"ttft_mean_s"`
	P99      map[string]float64 `json:"ttft_p99_s"`
}

func (b *bench) compareWorkloads() error {
	fmt.Printf("\nmean (p99) time to first token in ms, with %d replicas\n%-14s %8s", workloadReplicas, "workload", "gateways")
	for _, p := range policies {
		fmt.Printf(" %18s", p.name)
	}
	fmt.Println("  llmos / best other")
	var results []workloadResult
	for _, gateways := range []int{1, 4} {
		for _, w := range workloads {
			results = append(results, b.compareOnWorkload(w, gateways))
		}
	}
	b.results["workloads"] = results
	return nil
}

func (b *bench) compareOnWorkload(w workload, gateways int) workloadResult {
	means := make([]float64, len(policies))
	tails := make([]float64, len(policies))
	parallelFor(len(policies), func(i int) { means[i], tails[i] = w.measure(policies[i], gateways, b.workloadSeed) })

	result := workloadResult{Workload: w.name, Gateways: gateways, Mean: map[string]float64{}, P99: map[string]float64{}}
	fmt.Printf("%-14s %8d", w.name, gateways)
	for i, p := range policies {
		result.Mean[p.name] = means[i]
		result.P99[p.name] = tails[i]
		fmt.Printf(" %18s", fmt.Sprintf("%.0f (%.0f)", 1000*means[i], 1000*tails[i]))
	}
	llmos := len(policies) - 1
	fmt.Printf("  %.2f (%.2f)\n", means[llmos]/slices.Min(means[:llmos]), tails[llmos]/slices.Min(tails[:llmos]))
	return result
}
