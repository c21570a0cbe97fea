package jobreport

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestJobProgressComesFromRankWithMostTrainingSteps collects progress from two ranks, of which the
// second reports more training steps. Output that is not a progress report is ignored.
func TestJobProgressComesFromRankWithMostTrainingSteps(t *testing.T) {
	collector := NewProgressCollector()
	if collector.Task(1, 0, true) != nil {
		t.Error("Task() returned a collector for resource usage samples, want nil")
	}
	first, second := collector.Task(1, 0, false), collector.Task(1, 1, false)
	writeLog := func(to func(*pb.LogChunk), at int64, text string) { to(&pb.LogChunk{TimeMs: at, Data: []byte(text)}) }
	writeLog(first, 10, "@llmos step=1\n")
	writeLog(second, 10, "step=7\n@llmos step=1 loss=2\n@llmos st")
	writeLog(second, 20, "ep=2\n@llmos checkpoint step=2\n@llmos steps=9\n")
	second(&pb.LogChunk{TimeMs: 25, Data: []byte("@llmos step=3\n"), Stderr: true})
	writeLog(second, 30, "@llmos step=1\n@llmos step=4\n")
	if got, want := fmt.Sprint(collector.longestForAttempt(1).steps, collector.longestForAttempt(1).checkpointTimes), "[{10 1} {20 2} {30 4}] [20]"; got != want {
		t.Errorf("collected steps and checkpoint times = %s, want %s", got, want)
	}
	if got := collector.longestForAttempt(2).steps; got != nil {
		t.Errorf("steps of attempt 2 = %v, want none", got)
	}
}

// TestTrainingStepSamplesAreBoundedForLongRuns checks that downsampling keeps fewer than
// maxStepSamples samples, including a recent step.
func TestTrainingStepSamplesAreBoundedForLongRuns(t *testing.T) {
	one := &taskProgress{sampleEvery: 1}
	const steps = 5 * maxStepSamples
	for step := range steps {
		one.parseLine(fmt.Sprintf("@llmos step=%d", step+1), int64(step))
	}
	if n := len(one.steps); n >= maxStepSamples || n < maxStepSamples/4 {
		t.Errorf("the collector kept %d step samples, want at least %d and fewer than %d", n, maxStepSamples/4, maxStepSamples)
	}
	if last := one.steps[len(one.steps)-1].Number; last < steps-int64(one.sampleEvery) {
		t.Errorf("the last sample is step %d, want it within one sampling interval of step %d", last, steps)
	}
}
