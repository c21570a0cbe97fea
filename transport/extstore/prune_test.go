package extstore

import (
	"fmt"
	"slices"
	"testing"
)

func TestSavesOfOneStepCountAsOneCheckpoint(t *testing.T) {
	s, _ := newStore(t)
	for i, step := range []int64{1, 2, 2, 3, 3, 3, 3} {
		v, c := newStep(t, "train-1", 1000, step, fmt.Appendf(nil, "step %d, save %d", step, i))
		v.TimeMs = 2000 + int64(i)
		mustSucceed(t, s.UploadPart(t.Context(), v, v.Parts[0], c))
		mustSucceed(t, s.Commit(t.Context(), v, 2))
	}
	found, err := s.Find(t.Context(), trainQuery, 10)
	mustSucceed(t, err)
	var got []string
	for _, v := range found {
		weights, err := pullWeights(t, s, v)
		mustSucceed(t, err)
		got = append(got, string(weights))
	}
	if want := []string{"step 3, save 6", "step 3, save 5", "step 2, save 2"}; !slices.Equal(got, want) {
		t.Errorf("the store has %q, want %q", got, want)
	}
}
