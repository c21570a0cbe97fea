package model

import (
	"math"
	"slices"
	"strings"
	"testing"
)

// TestSimulationMatchesHandComputedGoodput simulates 1,000 s with a checkpoint after every 100 s of
// work. Each checkpoint is replicated 10 s later.
func TestSimulationMatchesHandComputedGoodput(t *testing.T) {
	s := System{Downtime: [numKinds]float64{Process: 1, Unreachable: 12, Hang: 30}, Restore: 4, Start: 15, CheckpointInterval: 100, ReplicationDelay: 10, CheckpointOverhead: 0.01}
	got := s.Simulate([]Failure{
		{205, Process},     // Checkpoint 2 is not replicated yet, so the job repeats 105 s of work and resumes at 225 s.
		{210, Unreachable}, // The job is still recovering, so it loses no work and resumes at 256 s.
		{386, Hang},        // The job repeats 30 s of work and resumes at 435 s.
		{990, Unreachable}, // the job repeats 55 s of work; the run ends during the recovery
	}, 1000)
	want := Breakdown{Useful: 693, Checkpointing: 7, Downtime: 53, Restore: 12, Start: 45, Repeated: 190}
	if got != want || got.Goodput() != 69.3 {
		t.Errorf("Simulate() = %+v with a goodput of %v%%, want %+v and 69.3%%", got, got.Goodput(), want)
	}
}

func TestSimulationMatchesGoodputFormula(t *testing.T) {
	scene := Llama(llamaDevices)
	s := System{Downtime: forAllKinds(20), Start: 65, CheckpointInterval: 30, CheckpointOverhead: 0.005, Spares: 64}
	a := s.Median(scene)
	want := 100 * (1 - (20+65+15)/(scene.Seconds/419)) * 0.995
	if math.Abs(a.Goodput()-want) > 0.01 || math.Abs(a.Useful+a.Checkpointing+a.Lost()-scene.Seconds) > 0.01 {
		t.Errorf("Median() = %+v with a goodput of %.3f%%, want %.3f%% and parts that sum to the run time", a, a.Goodput(), want)
	}
	if got := s.WithSpares(100, scene); math.Abs(got-99.611) > 0.001 {
		t.Errorf("WithSpares(100) for 64 spares and 16,384 GPUs = %.3f%%, want 99.611%%", got)
	}
}

func TestSampledFailuresKeepProportionsOfFailureTypes(t *testing.T) {
	var count [numKinds]int
	for _, f := range Llama(llamaDevices).SampleFailures(1) {
		count[f.Kind]++
	}
	if count != [numKinds]int{272, 105, 42} || Llama(9_600).Failures != 246 {
		t.Errorf("SampleFailures() returned %v failures by kind, and Llama(9600) has %d failures; want [272 105 42] and 246", count, Llama(9_600).Failures)
	}
}

func TestMeasurementsSurviveFormatAndParse(t *testing.T) {
	parts := Measurements{}.With(Measurement{Restart, "host killed", 64, 3, "once"}).With(Measurement{Release, "host killed", 64, 60, "a | b"}).With(Measurement{Restart, "host killed", 64, 2, "again"})
	again, err := ParseMeasurements(parts.String())
	if err != nil || !slices.Equal(again, Measurements{{Release, "host killed", 64, 60, "a | b"}, {Restart, "host killed", 64, 2, "again"}}) {
		t.Errorf("ParseMeasurements() = %v, %v; want the release measurement and the newer restart measurement", again, err)
	}
	for text, want := range map[string]string{
		"restart | host killed | 64 | 2":          "line 1: a part is written as setup | failure | MiB | seconds | how it was measured",
		"\nrestart | host killed | 1G | 2 | so":   `line 2: "1G" is no number of MiB`,
		"restart | host killed | 64 | NaN | so":   `line 1: "NaN" is no number of seconds`,
		"restart | host killed | 64 | -1 | guess": `line 1: "-1" is no number of seconds`,
	} {
		if _, err := ParseMeasurements(text); err == nil || err.Error() != want {
			t.Errorf("ParseMeasurements(%q) = %v, want %q", text, err, want)
		}
	}
}

// TestReportFlagsMissingDataAndMissedTargets checks that the report points out an unmeasured
// recovery step, a missed target, and a model result that differs from the published number.
func TestReportFlagsMissingDataAndMissedTargets(t *testing.T) {
	var parts Measurements
	printed := func(setups ...string) string {
		for _, setup := range setups {
			for _, failure := range []string{"device error", "host silent", "rank hung"} {
				parts = parts.With(Measurement{setup, failure, SmallState, 100, "made up"})
			}
			parts = parts.With(Measurement{setup, Copy, LargeState, 1, "made up"})
		}
		var b strings.Builder
		Print(&b, parts, []Size{{Scenario: Llama(llamaDevices), Target: 98.8}})
		return b.String()
	}
	if text := printed(Release, Restart); !strings.Contains(text, `nobody has measured "device error" with 64 MiB in the setup replace`) || strings.Contains(text, "The target") {
		t.Errorf("Print() without the replace setup wrote\n%s\nwant a note about the missing measurement and no verdict on the target", text)
	}
	if text := printed(Replace, Spare); !strings.Contains(text, "The target of 98.8 % is missed by") {
		t.Errorf("Print() with slow recoveries wrote\n%s\nwant it to report the missed target", text)
	}
	if p := (publishedSystem{goodput: 97}); !p.matches(97.9) || p.matches(98.1) || p.matches(95.9) || (publishedSystem{}).matches(0.5) {
		t.Errorf("matches() for a published goodput of 97 = %t at 97.9, %t at 98.1 and %t at 95.9, and %t without a published goodput; want true only at 97.9", p.matches(97.9), p.matches(98.1), p.matches(95.9), (publishedSystem{}).matches(0.5))
	}
}
