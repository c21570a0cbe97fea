package main

import (
	"testing"
	"time"
)

func TestRowJudgesTimeOnlyAgainstItsRivals(t *testing.T) {
	for _, c := range []struct {
		name       string
		rivals     []int
		judgesTime bool
		wantErr    bool
	}{
		{"slower rival", []int{methodFull}, true, false},
		{"faster rival", []int{methodXOR, methodFull}, true, true},
		{"busy machine", []int{methodXOR, methodFull}, false, false},
	} {
		r := &row{rivals: c.rivals}
		r.costs[methodXOR] = []cost{{bytes: 2, wall: time.Second}}
		r.costs[methodLLMOS] = []cost{{bytes: 1, wall: 2 * time.Second}}
		r.costs[methodFull] = []cost{{bytes: 3, wall: 3 * time.Second}}
		if err := r.check(c.judgesTime); (err != nil) != c.wantErr {
			t.Errorf("%s: check() = %v, want an error: %t", c.name, err, c.wantErr)
		}
	}
}
