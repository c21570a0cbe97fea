package main

import "testing"

func TestRemainingStepsAreEstimatedFromProgress(t *testing.T) {
	for _, c := range []struct {
		done, total, began float64
		epoch, epochs      int
		want               float64
	}{
		{30, 100, 0, 0, 0, 70},
		{130, 100, 0, 0, 0, 0},
		{25, 0, 20, 2, 10, 75},
		{5, 0, 0, 0, 10, 95},
		{5, 0, 0, 0, 0, -1},
	} {
		if got := estimateRemainingSteps(c.done, c.total, c.began, c.epoch, c.epochs); got != c.want {
			t.Errorf("estimateRemainingSteps(%+v) = %v, want %v", c, got, c.want)
		}
	}
}
