package main

import (
	"context"
	"fmt"

	"llmos/test/bench/stats"
)

const lossHosts = 8

// benchHostLoss measures a one-to-many transfer under two failures. First a receiver is killed
// halfway and restarted. Then, in a separate transfer, the source is killed as soon as one receiver
// has the whole file.
func benchHostLoss(ctx context.Context, l *testbed) (any, error) {
	file, err := l.contentFile("bf16", fanoutMiB<<20)
	if err != nil {
		return nil, err
	}
	if err := l.setRateLimits(maxHosts, fanoutMbit); err != nil {
		return nil, err
	}
	var calm, struck []float64
	var again []relayProgress
	var had []int64
	for range l.rounds {
		s, err := l.runFanout(ctx, lossHosts, file, nil)
		if err != nil {
			return nil, err
		}
		calm = append(calm, s.completionSeconds())
		victim := nodeName(lossHosts / 2)
		var at int64
		s, err = l.runFanout(ctx, lossHosts, file, func(s *fanout) (bool, error) {
			if at = s.nodes[victim].progress.Done; at < fanoutMiB<<19 {
				return false, nil
			}
			if err := s.kill(victim); err != nil {
				return false, err
			}
			if err := s.startRelay(lossHosts / 2); err != nil {
				return false, err
			}
			return true, s.beginFetch(victim)
		})
		if err != nil {
			return nil, fmt.Errorf("a receiver is killed: %w", err)
		}
		again, had = append(again, s.nodes[victim].progress), append(had, at)
		delete(s.nodes, victim)
		struck = append(struck, s.completionSeconds())
	}
	cost := stats.Median(struck)/stats.Median(calm) - 1
	fmt.Printf("  a receiver of %d killed half way: the others need %.2f s, %.2f s without it: %+.1f %%\n", lossHosts, stats.Median(struck), stats.Median(calm), 100*cost)
	twice := int64(0)
	for i, t := range again {
		twice = max(twice, t.Moved+had[i]-fanoutMiB<<20)
	}
	fmt.Printf("  the receiver goes on with what it had: at most %.1f MiB came again, of what was on its way when it was killed\n", float64(max(twice, 0))/(1<<20))
	s, err := l.runFanout(ctx, lossHosts, file, func(s *fanout) (bool, error) {
		if len(s.complete) < 2 {
			return false, nil
		}
		s.stopSource()
		delete(s.complete, "source")
		return true, s.sendAssignments(s.tracker.RemoveNode("source"))
	})
	if err != nil {
		return nil, fmt.Errorf("the source is killed: %w", err)
	}
	fmt.Printf("  the source killed when one receiver had everything: all %d have it after %.2f s\n", lossHosts, s.completionSeconds())
	return map[string]any{"receiver_killed": map[string]float64{"others_s": stats.Median(struck), "without_s": stats.Median(calm), "cost": cost, "sent_again_mib": float64(max(twice, 0)) / (1 << 20)},
		"source_killed_s": s.completionSeconds()}, nil
}
