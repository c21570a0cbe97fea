package scheduler_test

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler"
)

// nodesWithTwoModels returns an empty cluster with one H100 node and one A100 node.
func nodesWithTwoModels(perTask int) []scheduler.Node {
	var nodes []scheduler.Node
	for i, m := range sampleGPUModels {
		n := scheduler.Node{ID: fmt.Sprintf("n%d", i), CPU: 64_000, CPUFree: 64_000, Memory: 512 << 30, MemFree: 512 << 30, PortMin: 20000, PortMax: 20100}
		for d := range perTask {
			n.Devices = append(n.Devices, scheduler.Device{ID: fmt.Sprintf("%s.%d", n.ID, d), Model: m.name, Memory: m.memory, MemFree: m.memory, ShareFree: 1000, Available: true})
		}
		nodes = append(nodes, n)
	}
	return nodes
}

// TestJobStartsOnGPUModelWithRemainingQuota checks that a job that accepts any GPU model starts on
// a model for which its queue has quota. An elastic job gets as many tasks as that quota allows.
func TestJobStartsOnGPUModelWithRemainingQuota(t *testing.T) {
	for i := range sampleGPUModels {
		forbidden, other := sampleGPUModels[i].name, sampleGPUModels[1-i].name
		for _, min := range []int32{0, 1} {
			s := scheduler.Snapshot{Nodes: nodesWithTwoModels(4),
				Queues: []scheduler.Queue{{Name: "a", Weight: 1, Limits: []scheduler.QuotaLimit{
					{Resource: "gpu:" + forbidden, Nominal: 0}, {Resource: "gpu:" + other, Nominal: 3000}}}},
				Pending: []scheduler.Job{{ID: "j", Queue: "a", Roles: []scheduler.Role{{Name: "w", Count: 3 + min, Min: min, Task: scheduler.TaskRequest{GPUs: 1}}}}}}
			plan := scheduler.Schedule(s, scheduler.Policy{})
			if len(plan.Placements) != 1 {
				reason, _ := plan.Explain("j")
				t.Fatalf("Schedule() did not place the job, want it on model %s; pending reason: %s", other, reason.Text)
			}
			if tasks := plan.Placements[0].Tasks; len(tasks) != 3 || tasks[0].Devices[0].Model != other {
				t.Fatalf("Schedule() placed the tasks %+v, want 3 tasks on model %s", tasks, other)
			}
		}
	}
}

// TestPlansNeverExceedQuotaPerGPUModel measures a queue's usage as the GPU capacity that other jobs
// can no longer use. It covers GPU shares, GPU memory, CPU requests that strand other GPUs, whole
// GPUs, elastic sizes and lists of models.
func TestPlansNeverExceedQuotaPerGPUModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d := drawClusterGenerator(t)
		var s scheduler.Snapshot
		for i := range 1 + d.Intn(5) {
			s.Nodes = append(s.Nodes, d.randomNode(fmt.Sprintf("n%02d", i), false))
		}
		limits := map[string]int64{}
		for _, name := range []string{"a", "b"} {
			q := scheduler.Queue{Name: name, Weight: 1}
			for _, resource := range []string{"gpu", "gpu:A100-40", "gpu:H100-80"} {
				if d.oneIn(2) {
					l := scheduler.QuotaLimit{Resource: resource, Nominal: 500 * d.Int63n(8)}
					limits[name+" "+resource] = l.Nominal
					q.Limits = append(q.Limits, l)
				}
			}
			s.Queues = append(s.Queues, q)
		}
		for i := range 1 + d.Intn(10) {
			job := d.randomJob(i)
			job.Queue = pickOne(d, "a", "b")
			if r := &job.Roles[0]; d.oneIn(3) {
				r.Min = 1 + d.Int31n(r.Count)
			}
			if task := &job.Roles[0].Task; d.oneIn(3) && task.GPUs > 0 {
				task.Model, task.Models = "", []string{"A100-40", "H100-80"}
			}
			if on := &s.Nodes[d.Intn(len(s.Nodes))]; d.oneIn(3) { // This task takes nearly all of one node.
				job.Roles[0].Count, job.Roles[0].Min = 1, 0
				job.Roles[0].Task.CPU, job.Roles[0].Task.Memory = on.CPUFree-200*d.Int63n(8), 0
			}
			s.Pending = append(s.Pending, job)
		}
		plan := scheduler.Schedule(s, scheduler.Policy{})
		ledger, holds, memory, nodes := newReferenceLedger(s), map[string]int64{}, map[string]int64{}, map[string]*scheduler.Node{}
		for i := range s.Nodes {
			nodes[s.Nodes[i].ID] = &s.Nodes[i]
			for _, dev := range s.Nodes[i].Devices {
				memory[dev.ID] = dev.Memory
			}
		}
		for _, p := range plan.Placements {
			if err := ledger.recordPlacement(p); err != nil {
				t.Fatalf("Schedule() returned an invalid placement for job %s: %v", p.JobID, err)
			}
			queue := ledger.jobs[p.JobID].Queue
			for rank, task := range p.Tasks {
				holds[queue+" gpu"] += 1000 * devicesWithoutCPU(nodes[task.NodeID], len(task.Devices), requestsByRank(ledger.jobs[p.JobID], p.Counts)[rank].CPU)
				for _, g := range task.Devices {
					taken := max(int64(g.Share), g.Memory*1000/memory[g.DeviceID]) // Count the share that no other task can use any more.
					holds[queue+" gpu"] += taken
					holds[queue+" gpu:"+g.Model] += taken
				}
			}
		}
		for name, limit := range limits {
			if holds[name] > limit {
				t.Fatalf("usage of quota %q = %d, want at most %d", name, holds[name], limit)
			}
		}
	})
}

// devicesWithoutCPU counts the node's other GPUs that are stranded by a task with the given devices
// and CPU. A GPU is stranded if less than one core remains for it or, on a small node, less than a
// quarter of its even share.
func devicesWithoutCPU(n *scheduler.Node, devices int, cpu int64) (without int64) {
	able := 0
	for _, dev := range n.Devices {
		if dev.Available {
			able++
		}
	}
	left := n.CPU - cpu
	for range able - devices {
		if left -= min(1000, n.CPU/int64(4*able)); left < 0 {
			without++
		}
	}
	return without
}

// TestJobBlockedByGPUModelQuotaGetsQuotaAsPendingReason covers a job for which GPUs are free, but
// only of a model whose quota is too small. The pending reason must be the quota, and no capacity
// may be reserved for the job.
func TestJobBlockedByGPUModelQuotaGetsQuotaAsPendingReason(t *testing.T) {
	s := scheduler.Snapshot{Nodes: nodesWithTwoModels(2)[:1],
		Queues: []scheduler.Queue{{Name: "a", Weight: 1, Limits: []scheduler.QuotaLimit{{Resource: "gpu:" + sampleGPUModels[0].name, Nominal: 1000}}}},
		Pending: []scheduler.Job{{ID: "j", Queue: "a", WaitedMS: 1_000_000,
			Roles: []scheduler.Role{{Name: "w", Count: 2, Task: scheduler.TaskRequest{GPUs: 1}}}}}}
	plan := scheduler.Schedule(s, scheduler.Policy{})
	if reason, _ := plan.Explain("j"); reason.Cause != scheduler.CauseQuota || len(plan.Pending[0].Held) > 0 {
		t.Fatalf("Explain() = %+v with pending jobs %+v, want a quota cause and no reserved capacity", reason, plan.Pending)
	}
}

// fillNodesWithAttempts fills each node with one running attempt of queue b. The attempt on the node with the
// GPU model kept cannot be preempted.
func fillNodesWithAttempts(nodes []scheduler.Node, kept string) []scheduler.RunningAttempt {
	var running []scheduler.RunningAttempt
	for i := range nodes {
		n := &nodes[i]
		slot := scheduler.Slot{NodeID: n.ID}
		for j := range n.Devices {
			dev := &n.Devices[j]
			dev.ShareFree, dev.MemFree = 0, 0
			slot.Devices = append(slot.Devices, scheduler.DeviceGrant{DeviceID: dev.ID, Share: 1000, Memory: dev.Memory, Model: dev.Model})
		}
		running = append(running, scheduler.RunningAttempt{JobID: "on-" + n.Devices[0].Model, Queue: "b", Submit: uint64(i), Slots: []scheduler.Slot{slot},
			StartedMS: 1, NoPreempt: n.Devices[0].Model == kept})
	}
	return running
}

// TestPreemptionRespectsQuotaPerGPUModel checks that no job is preempted to free GPUs of a model
// for which the pending job's queue has no quota.
func TestPreemptionRespectsQuotaPerGPUModel(t *testing.T) {
	for i := range sampleGPUModels {
		forbidden, other := sampleGPUModels[i].name, sampleGPUModels[1-i].name
		for _, kept := range []string{"", other} {
			nodes := nodesWithTwoModels(2)
			s := scheduler.Snapshot{NowMS: 1_000_000, Nodes: nodes, Running: fillNodesWithAttempts(nodes, kept),
				Queues: []scheduler.Queue{{Name: "a", Weight: 1, Limits: []scheduler.QuotaLimit{{Resource: "gpu:" + forbidden}}}, {Name: "b", Weight: 1}},
				Pending: []scheduler.Job{{ID: "j", Queue: "a", Priority: 5, Submit: 9,
					Roles: []scheduler.Role{{Name: "w", Count: 2, Task: scheduler.TaskRequest{GPUs: 1}}}}}}
			plan := scheduler.Schedule(s, scheduler.Policy{})
			want := "on-" + other
			if kept != "" {
				want = ""
			}
			got := ""
			for _, e := range plan.Evictions {
				got += e.JobID
			}
			if got != want {
				t.Fatalf("without quota for %s and with %q not preemptible, Schedule() evicts %q, want %q", forbidden, kept, got, want)
			}
		}
	}
}

func TestQuotasAndConditionsMatchModelNamesWithoutSize(t *testing.T) {
	nodes := nodesWithTwoModels(4)
	for i, model := range []string{"A100-40GB", "A100-80GB"} {
		for j := range nodes[i].Devices {
			nodes[i].Devices[j].Model = model
		}
	}
	a100 := &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: "gpu_model", Values: []string{"A100"}}}
	for _, c := range []struct {
		limit scheduler.QuotaLimit
		model string
		where *scheduler.NodeExpr
		want  int // number of one-GPU jobs that start
	}{
		{scheduler.QuotaLimit{Resource: "gpu:A100", Nominal: 5000}, "", nil, 5},
		{scheduler.QuotaLimit{Resource: "gpu:A100", Nominal: 3000}, "A100-80GB", nil, 3},
		{scheduler.QuotaLimit{Resource: "gpu:A100-40GB", Nominal: 1000}, "A100", nil, 5},
		{scheduler.QuotaLimit{Resource: "gpu:A100-80GB", Nominal: 1000}, "A100", nil, 5},
		{scheduler.QuotaLimit{Resource: "gpu:A10", Nominal: 0}, "", a100, 8},
	} {
		s := scheduler.Snapshot{Nodes: nodes, Queues: []scheduler.Queue{{Name: "a", Weight: 1, Limits: []scheduler.QuotaLimit{c.limit}}}}
		for i := range 8 {
			s.Pending = append(s.Pending, scheduler.Job{ID: fmt.Sprint("j", i), Queue: "a", Where: c.where,
				Roles: []scheduler.Role{{Name: "w", Count: 1, Task: scheduler.TaskRequest{GPUs: 1, Model: c.model}}}})
		}
		if got := len(scheduler.Schedule(s, scheduler.Policy{}).Placements); got != c.want {
			t.Errorf("case %+v: Schedule() placed %d jobs, want %d", c, got, c.want)
		}
	}
}
