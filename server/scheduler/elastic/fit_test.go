package elastic

import (
	"math"
	"testing"

	"pgregory.net/rapid"
)

// exactObservation returns the observation that a job would report if it followed the model
// exactly.
func exactObservation(t ThroughputModel, nodes, gpus, local int) Observation {
	sync := t.syncTime(nodes, gpus)
	grad := t.computeTime(float64(local))
	step := t.stepTime(grad, sync)
	return Observation{Nodes: nodes, GPUs: gpus, Local: local, StepS: step, SyncS: step - grad}
}

// measuredConfigurations lists the nodes, GPUs and local batch size of each configuration of a job
// that grew from one GPU to four nodes.
var measuredConfigurations = [][3]int{{1, 1, 16}, {1, 1, 32}, {1, 2, 32}, {1, 4, 32}, {1, 4, 64}, {2, 8, 32}, {2, 8, 64}, {4, 16, 32}, {4, 16, 128}}

func TestFittingRecoversTrueThroughputModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		within := func(name string, lo, hi float64) float64 {
			return math.Exp(rapid.Float64Range(math.Log(lo), math.Log(hi)).Draw(t, name))
		}
		truth := ThroughputModel{GradBase: within("base", 0.01, 1), GradSample: within("sample", 1e-4, 1e-2),
			SyncBase: within("sync", 0.01, 0.5), AcrossBase: within("across", 0.01, 1), Gamma: within("gamma", 1, 4)}
		truth.SyncMore, truth.AcrossMore = truth.SyncBase*0.03, truth.AcrossBase*0.03
		var p ThroughputProfile
		for _, c := range measuredConfigurations {
			p = p.Observe(exactObservation(truth, c[0], c[1], c[2]))
		}
		for _, c := range append([][3]int{{1, 3, 48}, {3, 12, 64}, {8, 32, 64}}, measuredConfigurations...) {
			got := p.Fit.stepTime(p.Fit.computeTime(float64(c[2])), p.Fit.syncTime(c[0], c[1]))
			want := exactObservation(truth, c[0], c[1], c[2]).StepS
			if math.Abs(math.Log(got/want)) > 0.1 {
				t.Fatalf("%d GPUs on %d nodes with local batch %d: predicted step time = %.4f s, want within 10%% of %.4f s; fit %+v", c[1], c[0], c[2], got, want, p.Fit)
			}
		}
	})
}

func TestThroughputModelUsesPriorsForUnmeasuredConfigurations(t *testing.T) {
	var p ThroughputProfile
	p = p.Observe(Observation{Nodes: 1, GPUs: 1, Local: 32, StepS: 1, SyncS: 0})
	if g := p.Fit.computeTime(64); g < 1.4 || g > 1.6 {
		t.Errorf("computeTime() for twice the only measured batch = %.2f, want 1.4 to 1.6", g)
	}
	p = p.Observe(Observation{Nodes: 1, GPUs: 4, Local: 32, StepS: 1.5, SyncS: 0.5})
	if inside, across := p.Fit.syncTime(1, 4), p.Fit.syncTime(2, 4); across < inside {
		t.Errorf("syncTime() across nodes = %.3f s, want at least the %.3f s within a node", across, inside)
	}
}

func TestThroughputProfileAveragesRepeatedMeasurements(t *testing.T) {
	var p ThroughputProfile
	for _, s := range []float64{1, 2, 3} {
		p = p.Observe(Observation{Nodes: 1, GPUs: 2, Local: 8, StepS: s, SyncS: s / 2})
	}
	if len(p.Observations) != 1 || math.Abs(p.Observations[0].StepS-2) > 1e-12 || math.Abs(p.Observations[0].SyncS-1) > 1e-12 || p.Observations[0].Count != 3 {
		t.Errorf("Observations after three measurements of one configuration = %+v, want one entry with count 3, step time 2 and sync time 1", p.Observations)
	}
	before := p
	for local := 1; local <= 2*maxObservations; local++ {
		p = p.Observe(Observation{Nodes: 1, GPUs: 1, Local: local, StepS: 1, SyncS: 0})
	}
	if len(p.Observations) != maxObservations {
		t.Errorf("the profile keeps %d configurations, want %d", len(p.Observations), maxObservations)
	}
	if len(before.Observations) != 1 {
		t.Errorf("Observe() modified an earlier profile, want it unchanged")
	}
}

func TestInvalidObservationsNeverProduceNaNSpeed(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var p ThroughputProfile
		for range rapid.IntRange(1, 6).Draw(t, "reports") {
			p = p.Observe(Observation{Nodes: rapid.IntRange(-1, 3).Draw(t, "nodes"), GPUs: rapid.IntRange(-1, 9).Draw(t, "gpus"),
				Local: rapid.IntRange(-5, 100).Draw(t, "local"), StepS: rapid.Float64Range(-1, 1e9).Draw(t, "step"),
				SyncS: rapid.Float64Range(-1, 1e9).Draw(t, "sync")})
		}
		c := NewSpeedCurve(&p, JobLimits{MinGPUs: 1}, 4, 4)
		if len(c.Sizes) != 7 {
			t.Fatalf("NewSpeedCurve() returned sizes %+v, want 7 sizes; profile %+v", c.Sizes, p)
		}
		for _, s := range c.Sizes {
			if !(s.Speed > 0) || math.IsInf(s.Speed, 0) {
				t.Fatalf("speed at %d GPUs = %v, want a finite positive value; profile %+v", s.GPUs, s.Speed, p)
			}
		}
	})
}
