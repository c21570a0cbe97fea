package main

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// These values keep the simulated cluster nearly full, because scheduling with a backlog is the
// most expensive case.
const (
	simulatedNodes = "24x8xH100-80GB"
	simulatedJobs  = 600
	maxSubmitGap   = 250 // maximum seconds between submissions
)

// schedulerWorkload replays a synthetic trace through the real state machine, controller and
// scheduler.
type schedulerWorkload struct {
	s     *side
	trace string
}

func startScheduler(_ context.Context, s *side) (workload, error) {
	trace := filepath.Join(s.dir, "trace.csv")
	return &schedulerWorkload{s, trace}, os.WriteFile(trace, syntheticTrace(simulatedJobs), 0o644)
}

// syntheticTrace returns a deterministic trace in the format of Microsoft's public Philly trace.
func syntheticTrace(jobs int) []byte {
	r := rand.New(rand.NewPCG(1, 2))
	widths := []int{1, 1, 1, 1, 2, 2, 4, 8, 8, 16, 32}
	at := time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)
	var b bytes.Buffer
	fmt.Fprintln(&b, "timestamp,duration,num_gpus,gpu_time,cluster")
	for range jobs {
		at = at.Add(time.Duration(r.IntN(maxSubmitGap)) * time.Second)
		duration, width := 60+r.IntN(7200), widths[r.IntN(len(widths))]
		fmt.Fprintf(&b, "%s,%d,%d,%d,vc%d\n", at.Format(time.DateTime), duration, width, duration*width, r.IntN(15))
	}
	return b.Bytes()
}

func (w *schedulerWorkload) round(ctx context.Context, _ int) error {
	return w.s.run(exec.CommandContext(ctx, w.s.program(), "simulate", "--nodes", simulatedNodes, "--trace", w.trace, "--policy", "fair"))
}

func (w *schedulerWorkload) stop() {}
