package scheduler

import (
	"slices"
	"testing"
)

func TestJobsAvoidRentedNodes(t *testing.T) {
	node := func(id string, cpu int64, gpus bool, rented bool) Node {
		n := Node{ID: id, Status: NodeReady, CPU: cpu, CPUFree: cpu, Memory: 1 << 30, MemFree: 1 << 30, Rented: rented}
		if gpus {
			n.Devices = []Device{{ID: "gpu-0", Model: "H100", Memory: 1 << 30, MemFree: 1 << 30, ShareFree: wholeDeviceShare, Available: true}}
		}
		return n
	}
	nodes := []Node{node("a-rented-gpu", 8000, true, true), node("b-rented-cpu", 2000, false, true), node("c", 1000, true, false), node("d", 1000, false, false)}
	for _, tc := range []struct {
		tasks, gpus int32
		want        []string
	}{
		{1, 1, []string{"c"}},
		{2, 1, []string{"a-rented-gpu", "c"}},
		{2, 0, []string{"c", "d"}},
		{4, 0, []string{"b-rented-cpu", "c", "d"}},
		{8, 0, []string{"a-rented-gpu"}},
	} {
		job := Job{ID: "job-1", Roles: []Role{{Count: tc.tasks, Task: TaskRequest{CPU: 1000, Memory: 1, GPUs: tc.gpus}}}}
		var got []string
		for _, p := range Schedule(Snapshot{Nodes: nodes, Pending: []Job{job}}, Policy{}).Placements {
			for _, task := range p.Tasks {
				got = append(got, task.NodeID)
			}
		}
		slices.Sort(got)
		if got = slices.Compact(got); !slices.Equal(got, tc.want) {
			t.Errorf("%d tasks with %d GPUs each run on %q, want %q", tc.tasks, tc.gpus, got, tc.want)
		}
	}
}
