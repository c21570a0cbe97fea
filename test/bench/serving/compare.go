package main

import (
	"fmt"
)

// comparePolicies runs scenario s under every routing policy and prints one row per policy.
func (b *bench) comparePolicies(title string, s scenario) []runResult {
	out := make([]runResult, len(policies))
	parallelFor(len(policies), func(i int) {
		mine := s
		mine.policy = policies[i]
		out[i] = measure(policies[i].name, mine.run(), b.window)
	})
	fmt.Printf("\n%s\n%-18s %9s %9s %9s %10s %10s %7s\n", title, "", "TTFT p50", "p90", "p99", "token p50", "p99", "cached")
	for _, f := range out {
		fmt.Printf("%-18s %7.3f s %7.3f s %7.3f s %7.1f ms %7.1f ms %5.0f %%\n", f.Rule, f.TTFTP50, f.TTFTP90, f.TTFTP99,
			f.TokenP50*1000, f.TokenP99*1000, f.Cached*100)
	}
	return out
}

func (b *bench) conversations(s prefixSharing) []request {
	return overlayTraces(b.records, loadMultiple, s, b.seed)
}

// compareSharing compares the routing policies at increasing levels of prefix sharing.
func (b *bench) compareSharing() error {
	fmt.Printf("%s, %d replicas, one gateway. * is told what the engines hold; llmos has to know by itself.\n", llama70B.name, b.replicas)
	results := map[string][]runResult{}
	for _, s := range sharingLevels {
		requests := b.conversations(s)
		share := reusableFraction(requests)
		got := b.comparePolicies(fmt.Sprintf("prompts share %s: %.0f %% of their tokens were there before", s.name, share*100), scenario{requests: requests, replicas: b.replicas})
		results[s.name] = got
	}
	b.results["rules"] = results
	return nil
}

// compareGateways compares the routing policies with four gateways. Each turn of a conversation can
// arrive at any gateway.
func (b *bench) compareGateways() error {
	s := sharingLevels[len(sharingLevels)-1]
	b.results["gateways"] = b.comparePolicies("four gateways that do not speak with each other", scenario{requests: b.conversations(s), replicas: b.replicas, gateways: 4})
	return nil
}

// compareUnequalSpeeds compares the routing policies when every third replica runs at half speed.
func (b *bench) compareUnequalSpeeds() error {
	s := sharingLevels[len(sharingLevels)-1]
	b.results["unequal"] = b.comparePolicies(fmt.Sprintf("%d replicas, every third half as fast", b.replicas+2),
		scenario{requests: b.conversations(s), replicas: b.replicas + 2, slowdown: 2})
	return nil
}

// ttftTarget is the p99 time to first token that a fleet must meet in the cost comparison.
const ttftTarget = 2.0 // seconds

// costResult describes the smallest fleet that meets ttftTarget under one routing policy.
type costResult struct {
	Rule     string  `json:"rule"`
	Replicas int     `json:"replicas"`
	DeviceS  float64 `json:"gpu_s_per_1000_tokens"`
}

func (b *bench) compareCost() error {
	requests := b.conversations(sharingLevels[len(sharingLevels)-1])
	out := make([]costResult, len(policies))
	parallelFor(len(policies), func(i int) {
		least := b.replicas / 2
		for n := 2 * b.replicas; n > least; n-- {
			f := measure("", scenario{requests: requests, policy: policies[i], replicas: n}.run(), b.window)
			if f.TTFTP99 > ttftTarget {
				break
			}
			out[i] = costResult{Rule: policies[i].name, Replicas: n, DeviceS: deviceSeconds(&llama70B, n, requests, b.window)}
		}
	})
	fmt.Printf("\nthe smallest fleet by which 99 of 100 requests get their first token within %.0f s\n", ttftTarget)
	for _, p := range out {
		fmt.Printf("%-18s %3d replicas %6.2f GPU-seconds for 1,000 tokens\n", p.Rule, p.Replicas, p.DeviceS)
	}
	b.results["cost"] = out
	return nil
}
