package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"llmos/test/bench/stats"
	"llmos/test/harness/rig"
)

const (
	inFlightSteps  = 10 // steps to ignore because they may have been in flight when the leader died
	killTimeSpread = 2 * time.Second
)

// measureFailover kills the leader while a page shows a training job's progress, and prints how
// long the page takes to update again.
func (e browserEnv) measureFailover(ctx context.Context, rounds int) error {
	c, end, err := rig.StartTemp(ctx, e.bin, rig.Config{Servers: 3, Agents: 2, Devices: "8xH100-80GB"})
	if err != nil {
		return err
	}
	defer end()
	if _, err := c.Run(ctx, "run", "--name", "steps", "--", "sh", "-c", "i=0; while sleep 0.1; do i=$((i+1)); echo @llmos step=$i steps=100000; done"); err != nil {
		return err
	}
	var took []time.Duration
	for i := range rounds {
		leader, err := c.Leader(ctx)
		if err != nil {
			return err
		}
		said, err := e.runScript(ctx, c, "failover", fmt.Sprintf("LEADER=%d", leader.Pid()), fmt.Sprintf("STEPS=%d", inFlightSteps),
			fmt.Sprintf("AFTER=%d", killTimeSpread.Milliseconds()*int64(i)/int64(rounds)))
		if err != nil {
			return err
		}
		ms, err := strconv.Atoi(strings.TrimSpace(said))
		if err != nil {
			return fmt.Errorf("the browser said %q", said)
		}
		took = append(took, time.Duration(ms)*time.Millisecond)
		leader.Kill() // the script has already killed the leader; wait for the exit
		if err := leader.Start(); err != nil {
			return err
		}
		if err := c.WaitReady(ctx); err != nil {
			return err
		}
	}
	fmt.Printf("time from the leader kill until the page resumes: median %v, at most %v, n=%d\n", stats.Median(took), slices.Max(took), len(took))
	return nil
}
