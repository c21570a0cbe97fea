package resourcepolicy

import (
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

const gib = 1 << 30

func TestGPUMemoryOveruseCountsOnlyAfterConsecutiveSamples(t *testing.T) {
	a, b := TaskDevice{"a.e1.r0", "GPU-1"}, TaskDevice{"b.e1.r0", "GPU-1"}
	other := TaskDevice{"a.e1.r0", "GPU-2"}
	grants := []MemoryGrant{{a, 10 * gib}, {b, 10 * gib}}
	both := append([]MemoryGrant{{other, 10 * gib}}, grants...)
	over := []MemoryUsage{{a, 7 * gib}, {a, 5 * gib}, {b, 9 * gib}}
	for _, c := range []struct {
		name   string
		grants []MemoryGrant
		looks  [][]MemoryUsage // successive samples; nil means that sampling failed
		want   string
	}{
		{"the sum of its processes, seen twice", grants, [][]MemoryUsage{over, over}, "; a.e1.r0: used 12 GiB of memory on device GPU-1, but only 10 GiB was allocated"},
		{"once is not enough", grants, [][]MemoryUsage{over, {{a, 9 * gib}}, over}, "; ; "},
		{"a look that failed begins anew", grants, [][]MemoryUsage{over, nil, over}, "; ; "},
		{"a look that saw nothing begins anew", grants, [][]MemoryUsage{over, {}, over}, "; ; "},
		{"within the slack", grants, [][]MemoryUsage{{{a, 10*gib + gpuMemorySlackBytes}}, {{a, 10*gib + gpuMemorySlackBytes}}}, "; "},
		{"a byte beyond the slack", grants, [][]MemoryUsage{{{a, 10*gib + gpuMemorySlackBytes + 1}}, {{a, 10*gib + gpuMemorySlackBytes + 1}}},
			"; a.e1.r0: used 10.5 GiB of memory on device GPU-1, but only 10 GiB was allocated"},
		{"neighbours apart", grants, [][]MemoryUsage{{{a, 6 * gib}, {b, 6 * gib}}, {{a, 6 * gib}, {b, 6 * gib}}}, "; "},
		{"another device", grants, [][]MemoryUsage{{{other, 70 * gib}}, {{other, 70 * gib}}}, "; "},
		{"a stranger", grants, [][]MemoryUsage{{{TaskDevice{"", "GPU-1"}, 70 * gib}}, {{TaskDevice{"", "GPU-1"}, 70 * gib}}}, "; "},
		{"no grant", nil, [][]MemoryUsage{over, over}, "; "},
		{"a grant that says nothing", []MemoryGrant{{a, 0}}, [][]MemoryUsage{over, over}, "; "},
		{"two devices, once", both, [][]MemoryUsage{append([]MemoryUsage{{other, 20 * gib}}, over...), append([]MemoryUsage{{other, 20 * gib}}, over...)},
			"; a.e1.r0: used 12 GiB of memory on device GPU-1, but only 10 GiB was allocated"},
		{"first on one device, then on the other", both, [][]MemoryUsage{over, {{other, 20 * gib}}}, "; "},
	} {
		t.Run(c.name, func(t *testing.T) {
			var counted OveruseCounts
			var got []string
			for _, look := range c.looks {
				var end []Overuse
				if look == nil {
					counted = nil
				} else {
					counted, end = TrackOveruse(counted, c.grants, look)
				}
				var words []string
				for _, e := range end {
					words = append(words, e.TaskID+": "+e.Reason())
				}
				got = append(got, strings.Join(words, ", "))
			}
			if s := strings.Join(got, "; "); s != c.want {
				t.Errorf("TrackOveruse() stopped the tasks %q, want %q", s, c.want)
			}
		})
	}
}

func TestGPUMemoryOveruseMessageShowsFractionalSizes(t *testing.T) {
	e := Overuse{TaskDevice: TaskDevice{"t", "d"}, Used: 1288490188, Granted: 256<<20 + 1<<19}
	if got, want := e.Reason(), "used 1.2 GiB of memory on device d, but only 256.5 MiB was allocated"; got != want {
		t.Errorf("Reason() = %q, want %q", got, want)
	}
}

// TestTaskWithinGPUMemoryGrantIsNeverStopped checks with random samples that a task is stopped only
// if it exceeded its own grant in the last MinConsecutiveOveruses samples. The order of the entries
// in a sample must not matter.
func TestTaskWithinGPUMemoryGrantIsNeverStopped(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		key := rapid.Custom(func(t *rapid.T) TaskDevice {
			return TaskDevice{fmt.Sprint("t", rapid.IntRange(0, 3).Draw(t, "task")), fmt.Sprint("d", rapid.IntRange(0, 1).Draw(t, "device"))}
		})
		var grants []MemoryGrant
		for _, k := range rapid.SliceOfDistinct(key, func(k TaskDevice) TaskDevice { return k }).Draw(t, "granted") {
			grants = append(grants, MemoryGrant{k, int64(rapid.IntRange(0, 4).Draw(t, "GiB")) * gib})
		}
		var counted OveruseCounts
		beyond := map[TaskDevice]int{}
		for range rapid.IntRange(1, 6).Draw(t, "looks") {
			var look []MemoryUsage
			sum := map[TaskDevice]int64{}
			for range rapid.IntRange(0, 8).Draw(t, "processes") {
				h := MemoryUsage{key.Draw(t, "of"), int64(rapid.IntRange(0, 3).Draw(t, "GiB")) * gib}
				look, sum[h.TaskDevice] = append(look, h), sum[h.TaskDevice]+h.Bytes
			}
			now := map[TaskDevice]int{}
			for _, g := range grants {
				if g.Bytes > 0 && sum[g.TaskDevice] > g.Bytes+gpuMemorySlackBytes {
					now[g.TaskDevice] = beyond[g.TaskDevice] + 1
				}
			}
			beyond = now
			shuffled := rapid.Permutation(look).Draw(t, "order")
			_, again := TrackOveruse(counted, grants, shuffled)
			var end []Overuse
			counted, end = TrackOveruse(counted, grants, look)
			if fmt.Sprint(end) != fmt.Sprint(again) {
				t.Fatalf("TrackOveruse() = %v, but %v with the input reordered; want the same result", end, again)
			}
			ended := map[string]bool{}
			for _, e := range end {
				if beyond[e.TaskDevice] < MinConsecutiveOveruses || ended[e.TaskID] {
					t.Fatalf("TrackOveruse() stopped %v after %d samples above its grant, want one stop after at least %d",
						e, beyond[e.TaskDevice], MinConsecutiveOveruses)
				}
				ended[e.TaskID] = true
			}
			for k, n := range beyond {
				if n >= MinConsecutiveOveruses && !ended[k.TaskID] {
					t.Fatalf("TrackOveruse() did not stop %v after %d samples above its grant, want it stopped", k, n)
				}
			}
		}
	})
}
