package scheduler_test

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler"
)

// gpuNode returns a node with one GPU of the given model for each free share.
func gpuNode(id, model string, cpu int64, free ...int32) scheduler.Node {
	n := scheduler.Node{ID: id, CPU: 128_000, CPUFree: cpu, Memory: 1 << 40, MemFree: 1 << 40}
	for i, share := range free {
		n.Devices = append(n.Devices, scheduler.Device{ID: fmt.Sprintf("%s.%d", id, i), Model: model, Memory: 80 << 30,
			MemFree: 80 << 30 * int64(share) / 1000, ShareFree: share, Available: true, NUMA: -1})
	}
	return n
}

func singleTaskJob(task scheduler.TaskRequest) scheduler.Job {
	return scheduler.Job{ID: "job", Roles: []scheduler.Role{{Name: "task", Count: 1, Task: task}}}
}

// snapshotWithLearnedPrices returns a snapshot whose prices were learned from the given number of
// arrivals of each task.
func snapshotWithLearnedPrices(nodes []scheduler.Node, times int, tasks ...scheduler.TaskRequest) scheduler.Snapshot {
	var l scheduler.PriceLearner
	for _, task := range tasks {
		job := singleTaskJob(task)
		job.Roles[0].Count = int32(times)
		l.RecordArrival(&job)
	}
	return scheduler.Snapshot{Nodes: nodes, Packing: l.Prices(nodes)}
}

func TestSchedulerChoosesGPUByLearnedScarcityPrices(t *testing.T) {
	any := scheduler.TaskRequest{CPU: 8000, GPUs: 1}
	pinned := scheduler.TaskRequest{CPU: 8000, GPUs: 1, Model: "rare"}
	part := func(share int32) scheduler.TaskRequest {
		return scheduler.TaskRequest{CPU: 2000, GPUs: 1, Share: share}
	}
	for _, c := range []struct {
		name string
		s    scheduler.Snapshot
		task scheduler.TaskRequest
		want string // ID of the expected device
	}{
		{"the model that others must have is spared, although it is first by ID",
			snapshotWithLearnedPrices([]scheduler.Node{gpuNode("a", "rare", 32_000, 1000, 1000), gpuNode("b", "plain", 32_000, 1000, 1000)}, 50, any, pinned), any, "b.0"},
		{"who must have it gets it",
			snapshotWithLearnedPrices([]scheduler.Node{gpuNode("a", "rare", 32_000, 1000, 1000), gpuNode("b", "plain", 32_000, 1000, 1000)}, 50, any, pinned), pinned, "a.0"},
		{"a share goes to the node where the rest fits what comes, not where least is left",
			snapshotWithLearnedPrices([]scheduler.Node{gpuNode("a", "plain", 64_000, 500, 0, 0, 0), gpuNode("b", "plain", 64_000, 600, 0, 0, 0)}, 50, part(300), part(300)), part(300), "b.0"},
		{"and to the fullest of its devices",
			snapshotWithLearnedPrices([]scheduler.Node{gpuNode("a", "plain", 64_000, 600, 500, 0, 0)}, 50, part(300), part(300)), part(300), "a.1"},
		{"devices keep the CPU that they need",
			snapshotWithLearnedPrices([]scheduler.Node{gpuNode("a", "plain", 16_000, 1000, 1000), gpuNode("b", "plain", 40_000, 1000, 1000)}, 50, any),
			scheduler.TaskRequest{CPU: 12_000}, "b"},
		{"of equal places the fuller node", snapshotWithLearnedPrices([]scheduler.Node{gpuNode("a", "plain", 64_000, 1000, 1000), gpuNode("b", "plain", 64_000, 1000)}, 50, any),
			any, "b.0"},
		{"of equal nodes the first by ID", snapshotWithLearnedPrices([]scheduler.Node{gpuNode("b", "plain", 64_000, 1000), gpuNode("a", "plain", 64_000, 1000)}, 50, any),
			any, "a.0"},
	} {
		c.s.Pending = []scheduler.Job{singleTaskJob(c.task)}
		plan := scheduler.Schedule(c.s, scheduler.Policy{})
		got := "nowhere"
		if len(plan.Placements) == 1 {
			task := plan.Placements[0].Tasks[0]
			if got = task.NodeID; len(task.Devices) > 0 {
				got = task.Devices[0].DeviceID
			}
		}
		if got != c.want {
			t.Errorf("%s: Schedule() placed the task on %s, want %s", c.name, got, c.want)
		}
	}
}

// TestPlansUsingScarcityPricesAreValidAndDeterministic checks that with learned prices no resource
// is allocated twice, gangs are placed completely, equal snapshots produce equal plans, and a cache
// does not change the plan.
func TestPlansUsingScarcityPricesAreValidAndDeterministic(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawSnapshot(t)
		var l scheduler.PriceLearner
		for i := range s.Pending {
			l.RecordArrival(&s.Pending[i])
		}
		l.RecordDeparture(rapid.IntRange(0, 20).Draw(t, "ended"))
		s.Packing = l.Prices(s.Nodes)
		plan := scheduler.Schedule(s, scheduler.Policy{})
		ledger := newReferenceLedger(s)
		for _, p := range plan.Placements {
			if err := ledger.recordPlacement(p); err != nil {
				t.Fatalf("Schedule() returned an invalid placement for job %s: %v", p.JobID, err)
			}
		}
		var cache scheduler.PassCache
		bare := s
		bare.Packing = nil
		cache.Schedule(bare, scheduler.Policy{})
		s.Nodes = slices.Clone(s.Nodes)
		if again := cache.Schedule(s, scheduler.Policy{}); !reflect.DeepEqual(again.Placements, plan.Placements) {
			t.Fatalf("PassCache.Schedule() after a pass without prices placed\n%+v\nwant the result of Schedule():\n%+v", again.Placements, plan.Placements)
		}
	})
}

func TestScarcityPricesTrackDemandAndClusterSize(t *testing.T) {
	var l scheduler.PriceLearner
	nodes := []scheduler.Node{gpuNode("a", "large", 64_000, 1000, 1000), gpuNode("b", "small", 64_000, 1000, 1000)}
	for i := range nodes[1].Devices {
		nodes[1].Devices[i].Memory = 16 << 30
	}
	if l.Prices(nodes) != nil {
		t.Error("Prices() before any arrival returned prices, want nil")
	}
	job := singleTaskJob(scheduler.TaskRequest{CPU: 1000, GPUs: 1})
	l.RecordArrival(&job)
	first := l.Prices(nodes)
	if first == nil || l.Prices(nodes) != first {
		t.Fatal("Prices() returned nil or recomputed the prices, want the same prices until a refresh is due")
	}
	if l.Prices(append(nodes, gpuNode("c", "large", 64_000, 1000))) == first {
		t.Error("Prices() returned the cached prices after the cluster grew, want new prices")
	}
	big := singleTaskJob(scheduler.TaskRequest{CPU: 1000, GPUs: 1, GPUMemory: 40 << 30})
	big.Roles[0].Count = 1000
	l.RecordArrival(&big)
	p := l.Prices(nodes)
	large, small := p.ModelIndex("large"), p.ModelIndex("small")
	if large < 0 || small < 0 || p.Price[large] < 0.9 || p.Price[small] > 0.1 {
		t.Errorf("Prices() = %v for models %v, want at least 0.9 for the large model and at most 0.1 for the small model", p.Price, p.Models)
	}
}
