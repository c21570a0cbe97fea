package scheduler_test

import (
	"fmt"
	"strings"
	"testing"

	"llmos/server/scheduler"
)

// borrowedCluster returns nodes whose 8 GPUs each run one job of queue x, which borrows the given
// number of GPUs from queue y. The oldest and the newest jobs are spread over all nodes.
func borrowedCluster(t *testing.T, nodes, borrowed int) scheduler.Snapshot {
	w := &simulatedCluster{}
	w.addQueue(t, []string{"x", fmt.Sprint("gpu=", 8*nodes-borrowed)})
	w.addQueue(t, []string{"y", fmt.Sprint("gpu=", borrowed)})
	s := scheduler.Snapshot{NowMS: 1000 * minute, Queues: w.queues}
	for i := range nodes {
		n := parseNode(t, []string{fmt.Sprint("n", i), "gpus=8xH100-80"})
		n.Labels = map[string]string{"rack": fmt.Sprint(i % (nodes / 8))}
		for k := range n.Devices {
			d := &n.Devices[k]
			d.ShareFree, d.MemFree = 0, 0
			slot := scheduler.Slot{NodeID: n.ID, Devices: []scheduler.DeviceGrant{{DeviceID: d.ID, Share: 1000, Memory: d.Memory, Model: d.Model}}}
			order := k*nodes + i
			s.Running = append(s.Running, scheduler.RunningAttempt{JobID: d.ID, Queue: "x", Priority: 50, Submit: uint64(order), StartedMS: int64(order), Slots: []scheduler.Slot{slot}})
		}
		s.Nodes = append(s.Nodes, n)
	}
	return s
}

func TestReclaimOnLargeClusterStopsOnlyTheJobsInTheWay(t *testing.T) {
	const nodes = 2000
	for job, gpus := range map[string]int{
		"w:1,gpus=8":                8,
		"w:1,gpus=8 where=node=n7":  8,
		"w:8,gpus=8 within=rack":    64,
		"w:128,gpus=8":              1024,
		"w:1..64,gpus=8":            512,
		"a:2,gpus=8 b:4,gpus=2 c:1": 24,
	} {
		for _, borrowed := range []int{gpus, 8 * nodes} {
			t.Run(fmt.Sprint(job, " borrowed=", borrowed), func(t *testing.T) {
				s := borrowedCluster(t, nodes, borrowed)
				s.Pending = []scheduler.Job{new(simulatedCluster).parseJob(t, strings.Fields("train queue=y "+job))}
				if got := len(scheduler.Schedule(s, scheduler.Policy{}).Evictions); got != gpus {
					t.Errorf("Schedule() evicts %d jobs of one GPU, want %d", got, gpus)
				}
			})
		}
	}
}

func TestFailedSearchesDoNotBlockReclaim(t *testing.T) {
	s := borrowedCluster(t, 16, 128)
	w := &simulatedCluster{}
	for i := range 50 { // No rack has nine nodes.
		s.Pending = append(s.Pending, w.parseJob(t, strings.Fields(fmt.Sprintf("wide-%d queue=y within=rack w:9,gpus=8,mem=%d", i, 100-i))))
	}
	s.Pending = append(s.Pending, w.parseJob(t, strings.Fields("train queue=y w:1,gpus=1")))
	var plan *scheduler.Plan
	for range 3 {
		plan = scheduler.Schedule(s, scheduler.Policy{})
		s.History = plan.History
	}
	if got := plan.Evictions; len(got) != 1 || got[0].For != "train" {
		t.Errorf("the third pass evicts %+v, want one job for train", got)
	}
}
