package main

import (
	"testing"
	"time"
)

func TestRowFailsOnlyForARegression(t *testing.T) {
	for _, c := range []struct {
		name                 string
		wall                 time.Duration // XOR takes 1, and the full copy 3
		bytes                int64         // XOR sends 2
		isSteady, judgesTime bool
		wantErr              bool
	}{
		{"slower than XOR", 2, 1, true, true, false},
		{"slower than a full copy", 4, 1, true, true, true},
		{"slow first update", 4, 1, false, true, false},
		{"busy machine", 4, 1, true, false, false},
		{"too many bytes", 2, 2, true, false, true},
	} {
		r := &row{label: c.name, rivals: []int{methodXOR, methodFull}, isSteady: c.isSteady}
		r.costs[methodXOR] = []cost{{bytes: 2, wall: 1}}
		r.costs[methodLLMOS] = []cost{{bytes: c.bytes, wall: c.wall}}
		r.costs[methodFull] = []cost{{bytes: 3, wall: 3}}
		if err := r.check(c.judgesTime); (err != nil) != c.wantErr {
			t.Errorf("%s: check() = %v, want an error: %t", c.name, err, c.wantErr)
		}
	}
}
