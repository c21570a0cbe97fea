package jobreport

import (
	"slices"
	"strings"
	"sync"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// maxStepSamples is the maximum number of step samples per task. At the limit, every other sample
// is dropped.
const maxStepSamples = 1 << 16

// ProgressCollector collects the times at which tasks reported steps and checkpoints. It is safe
// for concurrent use.
type ProgressCollector struct {
	mu    sync.Mutex
	tasks map[taskKey]*taskProgress
}

type taskKey struct {
	epoch uint64
	rank  int32
}

type taskProgress struct {
	steps           []StepSample
	checkpointTimes []int64
	sampleEvery     int // one in this many step reports is kept
	skipped         int // step reports since the last kept one
}

// NewProgressCollector returns an empty collector.
func NewProgressCollector() *ProgressCollector {
	return &ProgressCollector{tasks: map[taskKey]*taskProgress{}}
}

// Task returns a function that consumes a task's log chunk by chunk. It returns nil for a resource
// usage log, which has no steps.
func (c *ProgressCollector) Task(epoch uint64, rank int32, isResourceUsage bool) func(*pb.LogChunk) {
	if isResourceUsage {
		return nil
	}
	t := &taskProgress{sampleEvery: 1}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tasks[taskKey{epoch, rank}] = t
	var lines taskconventions.ProgressScanner
	return func(chunk *pb.LogChunk) {
		if !chunk.Stderr {
			lines.Scan(chunk.Data, func(line string, _ int) { t.parseLine(line, chunk.TimeMs) })
		}
	}
}

func (t *taskProgress) parseLine(line string, at int64) {
	if strings.HasPrefix(line, taskconventions.AutomaticPrefix+" ") { // the task may count its own steps differently
		return
	}
	if words := strings.Fields(line); len(words) > 1 && words[1] == taskconventions.CheckpointKeyword {
		if len(t.checkpointTimes) < maxStepSamples {
			t.checkpointTimes = append(t.checkpointTimes, at)
		}
		return
	}
	step := int64(0)
	taskconventions.ParseProgressLine(line, func(name string, count int64, _ float64) {
		if name == "step" {
			step = count
		}
	})
	if n := len(t.steps); step == 0 || n > 0 && (step <= t.steps[n-1].Number || at < t.steps[n-1].At) {
		return // ignore a step count or clock that went backward
	}
	if t.skipped++; t.skipped < t.sampleEvery {
		return
	}
	t.skipped = 0
	if t.steps = append(t.steps, StepSample{At: at, Number: step}); len(t.steps) < maxStepSamples {
		return
	}
	kept := t.steps[:0]
	for pair := range slices.Chunk(t.steps, 2) {
		kept = append(kept, pair[len(pair)-1])
	}
	t.steps, t.sampleEvery = kept, 2*t.sampleEvery
}

// longestForAttempt returns the progress of the attempt's task with the most step samples. The
// lowest rank wins a tie.
func (c *ProgressCollector) longestForAttempt(epoch uint64) (longest *taskProgress) {
	c.mu.Lock()
	defer c.mu.Unlock()
	longest = &taskProgress{}
	var rank int32
	for by, t := range c.tasks {
		if by.epoch == epoch && (len(t.steps) > len(longest.steps) || len(t.steps) == len(longest.steps) && by.rank < rank) {
			longest, rank = t, by.rank
		}
	}
	return longest
}
