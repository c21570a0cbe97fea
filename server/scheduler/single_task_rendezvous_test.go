package scheduler

import "testing"

// TestSingleTaskElasticJobGetsNoRendezvousPort checks that an elastic job needs a rendezvous port
// only if it runs with at least two tasks. The state machine rejects such a port for a single task.
func TestSingleTaskElasticJobGetsNoRendezvousPort(t *testing.T) {
	job := Job{ID: "e", Rendezvous: true, Roles: []Role{{Name: "worker", Count: 4, Min: 1, Task: TaskRequest{CPU: 10}}}}
	for _, n := range []int32{1, 2, 4} {
		if got := job.withCounts([]int32{n}); got.Rendezvous != (n > 1) {
			t.Errorf("withCounts(%d).Rendezvous = %v, want %v", n, got.Rendezvous, n > 1)
		}
		if hasMultipleTasks([]int32{n}) != (n > 1) || hasMultipleTasks([]int32{0, n}) != (n > 1) {
			t.Errorf("hasMultipleTasks() for %d tasks = %v, want %v", n, n <= 1, n > 1)
		}
	}
}
