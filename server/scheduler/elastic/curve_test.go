package elastic

import (
	"math"
	"reflect"
	"testing"
)

// typicalModel models a job that scales well within a node and less well across nodes.
var typicalModel = ThroughputModel{GradBase: 0.02, GradSample: 0.0005, SyncBase: 0.02, SyncMore: 0.001, AcrossBase: 0.06, AcrossMore: 0.001, Gamma: 1.5}

func newFittedProfile(t ThroughputModel) ThroughputProfile {
	var p ThroughputProfile
	for _, c := range [][3]int{{1, 1, 64}, {1, 1, 128}, {1, 2, 64}, {1, 4, 64}, {1, 4, 128}, {2, 8, 64}, {4, 16, 64}, {4, 16, 128}} {
		p = p.Observe(exactObservation(t, c[0], c[1], c[2]))
	}
	return p
}

func TestCandidateGPUCountsRespectNodeSizesAndJobLimits(t *testing.T) {
	for _, c := range []struct {
		per, nodes int
		lim        JobLimits
		want       []int
	}{
		{4, 4, JobLimits{MinGPUs: 1}, []int{1, 2, 3, 4, 8, 12, 16}},
		{8, 2, JobLimits{MinGPUs: 2, MaxGPUs: 8}, []int{2, 3, 4, 5, 6, 7, 8}},
		{4, 4, JobLimits{MinGPUs: 6, MaxGPUs: 12}, []int{8, 12}},
		{4, 1, JobLimits{MinGPUs: 6}, nil},
	} {
		if got := candidateGPUCounts(c.per, c.nodes, c.lim); !reflect.DeepEqual(got, c.want) {
			t.Errorf("candidateGPUCounts() for %d nodes with %d GPUs and limits %+v = %v, want %v", c.nodes, c.per, c.lim, got, c.want)
		}
	}
}

// TestSpeedCurveOfFixedBatchJobFollowsMeasuredStepTimes builds the speed curve of a job that
// reports only its step times.
func TestSpeedCurveOfFixedBatchJobFollowsMeasuredStepTimes(t *testing.T) {
	lim := FixedBatchLimits(2, 8)
	var p ThroughputProfile
	p = p.Observe(FixedBatchObservation(1, 2, 1.0))
	c := NewSpeedCurve(&p, lim, 8, 1)
	if len(c.Sizes) != 7 || c.Unmeasured {
		t.Fatalf("NewSpeedCurve() for 2 to 8 GPUs = %+v, want a measured curve with 7 sizes", c)
	}
	if two, eight := c.pointForGPUs(2).Speed, c.pointForGPUs(8).Speed; math.Abs(two-1) > 0.01 || eight < 1.2 || eight > 4 {
		t.Errorf("after a 1 s step on 2 GPUs, the curve predicts %.2f steps/s on 2 GPUs and %.2f on 8, want 1 and 1.2 to 4", two, eight)
	}
	p = p.Observe(FixedBatchObservation(1, 4, 0.55)).Observe(FixedBatchObservation(1, 8, 0.5))
	c = NewSpeedCurve(&p, lim, 8, 1)
	for gpus, want := range map[int]float64{2: 1, 4: 1 / 0.55, 8: 2} {
		if got := c.pointForGPUs(gpus).Speed; math.Abs(got-want) > 0.01*want {
			t.Errorf("predicted speed at %d GPUs = %.3f steps/s, want the measured %.3f", gpus, got, want)
		}
	}
	if c.pointForGPUs(6).Speed < c.pointForGPUs(4).Speed*0.95 || c.pointForGPUs(6).Speed > c.pointForGPUs(8).Speed*1.2 {
		t.Errorf("predicted speed at 6 GPUs = %.3f steps/s, want roughly between %.3f (4 GPUs) and %.3f (8 GPUs)", c.pointForGPUs(6).Speed, c.pointForGPUs(4).Speed, c.pointForGPUs(8).Speed)
	}
}
