package main

import (
	"math"
	"testing"
	"time"

	"llmos/test/bench/training"
)

func TestRecordedFailuresAndMeasurementsParse(t *testing.T) {
	failures, err := parseFailures(recordedFailures)
	if err != nil || len(failures) != 12 || len(repeatEachKind(failures, 5)) != 5*len(failureKinds) {
		t.Errorf("parseFailures() = %d failures, %v; want 12 that cover every kind", len(failures), err)
	}
	if _, parts, err := readMeasurements(); err != nil || len(parts) == 0 {
		t.Errorf("readMeasurements() = %d measurements, %v; want at least one", len(parts), err)
	}
}

func TestRecoveryAndCheckpointCostsMatchExpectedValues(t *testing.T) {
	st := runResult{checkpointInterval: 10 * time.Second, recoveries: []recovery{{name: "rank killed", epoch: 1, downtime: time.Second}, {name: "rank slow"}}}
	for i, at := range []int64{100, 200, 350, 450, 550} {
		st.steps = append(st.steps, training.StepRecord{AtMS: at, Epoch: 1, Step: i + 1, Saved: (i + 1) / 3 * 3})
	}
	st.steps = append(st.steps, training.StepRecord{AtMS: 1600, Epoch: 2, Step: 4, Resumed: 3})
	if c := st.costOf("rank killed"); c.repeatedSteps != 2 || c.repeatedTime != 200*time.Millisecond || st.costOf("rank slow").repeatedSteps != 0 {
		t.Errorf("costOf(rank killed) = %+v, want 2 repeated steps in 200ms, and none for the slow rank", c)
	}
	if longer, percent := st.checkpointOverhead(); longer != 50*time.Millisecond || percent != 0.5 {
		t.Errorf("checkpointOverhead() = %v, %v%%; want 50ms, 0.5%%", longer, percent)
	}
}

func TestDivergingTrainingLossesAreDetected(t *testing.T) {
	want := []loss{{1, 3}, {2, 2}, {3, 1}}
	if _, err := checkLossesMatch(want, []loss{{1, 3}, {2, 2}, {2, 2}, {3, 1 + 1e-9}}); err != nil {
		t.Errorf("checkLossesMatch() of equal losses = %v, want nil", err)
	}
	for _, got := range [][]loss{nil, want[:2], {{1, 3}, {2, 2.001}, {3, 1}}, {{1, 3}, {2, 2}, {3, math.NaN()}}} {
		if summary, err := checkLossesMatch(want, got); err == nil {
			t.Errorf("checkLossesMatch() of the diverging losses %v = %q, nil; want an error", got, summary)
		}
	}
}
