package predict_test

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler/predict"
)

const second = int64(1000)

func newTrainedRanker(runs map[string][]int64) *predict.GittinsRanker {
	r := &predict.GittinsRanker{}
	for _, name := range []string{"short", "long", "mixed"} {
		for range 400 {
			for _, run := range runs[name] {
				r.Observe(predict.RankerKey{Group: name, Width: 1}, run)
			}
		}
	}
	return r
}

// TestGittinsIndexPrefersLikelyShortJobs checks that a new job from a group with short jobs ranks
// before one from a group with long jobs. A job from a mixed group drops in rank once it has
// outlived the group's short jobs.
func TestGittinsIndexPrefersLikelyShortJobs(t *testing.T) {
	r := newTrainedRanker(map[string][]int64{"short": {20 * second}, "long": {100_000 * second}, "mixed": {60 * second, 50_000 * second}})
	at := func(name string, age int64) float64 {
		return r.PriorityIndex(predict.RankerKey{Group: name, Width: 1}, age)
	}
	if !(at("short", 0) < at("mixed", 0) && at("mixed", 0) < at("long", 0)) {
		t.Errorf("PriorityIndex() of new jobs = %v (short), %v (mixed), %v (long), want increasing values", at("short", 0), at("mixed", 0), at("long", 0))
	}
	if !(at("mixed", 0) < at("mixed", 100*second)) {
		t.Errorf("PriorityIndex() of a mixed job = %v when new and %v after 100 s, want an increase", at("mixed", 0), at("mixed", 100*second))
	}
	if late := at("long", 95_000*second); !(late < at("long", 50_000*second)) {
		t.Errorf("PriorityIndex() of a long job near its end = %v, want less than the %v at half time", late, at("long", 50_000*second))
	}
	if wide := r.PriorityIndex(predict.RankerKey{Group: "short", Width: 4}, 0); !(wide > at("short", 0)) {
		t.Errorf("PriorityIndex() of a wide job = %v, want more than the %v of a narrow job", wide, at("short", 0))
	}
}

// TestGittinsIndexRanksOlderJobsLowerWithoutHistory checks that, without any history, the index is
// defined at every age and ranks old jobs lower.
func TestGittinsIndexRanksOlderJobsLowerWithoutHistory(t *testing.T) {
	r := &predict.GittinsRanker{}
	k := predict.RankerKey{Group: "new", Width: 1}
	for age := int64(0); age < 4_000_000*second; age = predict.NextIndexChangeAge(age) {
		if now := r.PriorityIndex(k, age); !(now > 0) {
			t.Fatalf("PriorityIndex() at age %d ms = %v, want a positive value", age, now)
		}
	}
	if first, late := r.PriorityIndex(k, 0), r.PriorityIndex(k, 1_000_000*second); !(first < late) {
		t.Errorf("PriorityIndex() = %v when new and %v after a million seconds, want an increase", first, late)
	}
}

// TestGittinsIndexChangesOnlyAtPredictedJobAges checks that the index is constant between the ages
// that NextIndexChangeAge returns.
func TestGittinsIndexChangesOnlyAtPredictedJobAges(t *testing.T) {
	r := newTrainedRanker(map[string][]int64{"mixed": {60 * second, 5000 * second}})
	k := predict.RankerKey{Group: "mixed", Width: 2}
	rapid.Check(t, func(t *rapid.T) {
		age := rapid.Int64Range(0, 6_000_000*second).Draw(t, "age")
		next := predict.NextIndexChangeAge(age)
		if next == 0 {
			return
		}
		if next <= age {
			t.Fatalf("NextIndexChangeAge(%d) = %d, want a later age", age, next)
		}
		if a, b := r.PriorityIndex(k, age), r.PriorityIndex(k, next-1); a != b {
			t.Fatalf("PriorityIndex() = %v at age %d and %v at age %d, want no change before age %d", a, age, b, next-1, next)
		}
	})
}

// TestGittinsIndexIsDeterministic checks that the same observations produce the same index, even
// when groups are evicted.
func TestGittinsIndexIsDeterministic(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	trainRanker := func() *predict.GittinsRanker {
		r := &predict.GittinsRanker{}
		for i := range 10_000 {
			r.Observe(predict.RankerKey{Group: fmt.Sprint(i % 6000), Width: float64(1 + i%3)}, int64(1+i*i%100_000))
		}
		return r
	}
	a, b := trainRanker(), trainRanker()
	for i := range 6000 {
		k := predict.RankerKey{Group: fmt.Sprint(i), Width: 1}
		if x, y := a.PriorityIndex(k, 5000), b.PriorityIndex(k, 5000); x != y {
			t.Fatalf("PriorityIndex() of group %d = %v and %v in two rankers with the same history, want equal values", i, x, y)
		}
	}
}

func BenchmarkObserveAndIndex(b *testing.B) {
	r := &predict.GittinsRanker{}
	i := 0
	for b.Loop() {
		k := predict.RankerKey{Group: fmt.Sprint(i % 50), Width: 1}
		r.Observe(k, int64(1000+i*7919%1_000_000))
		r.PriorityIndex(k, 60_000)
		i++
	}
}
