package scheduler_test

import (
	"fmt"
	"math/rand"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler"
)

var sampleGPUModels = []struct {
	name   string
	memory int64
}{{"A100-40", 40 << 30}, {"H100-80", 80 << 30}}

func drawNode(t *rapid.T, i int) scheduler.Node {
	n := scheduler.Node{ID: fmt.Sprintf("n%02d", i), Status: scheduler.NodeStatus(rapid.SampledFrom([]int{0, 0, 0, 0, 1, 2}).Draw(t, "status")),
		CPU: 1000 * rapid.Int64Range(1, 16).Draw(t, "cpu"), Memory: rapid.Int64Range(1, 32).Draw(t, "mem") << 30,
		PortMin: 20000, PortMax: 20000 + rapid.Int32Range(0, 6).Draw(t, "ports")}
	for d := range rapid.IntRange(0, 4).Draw(t, "devices") {
		m := rapid.SampledFrom(sampleGPUModels).Draw(t, "model")
		dev := scheduler.Device{ID: fmt.Sprintf("%s.%d", n.ID, d), Model: m.name, Memory: m.memory, MemFree: m.memory,
			ShareFree: 1000, Available: rapid.IntRange(0, 9).Draw(t, "healthy") > 0}
		if rapid.IntRange(0, 3).Draw(t, "used") == 0 {
			dev.ShareFree = 100 * rapid.Int32Range(0, 10).Draw(t, "free")
			dev.MemFree = m.memory * int64(dev.ShareFree) / 1000
		}
		n.Devices = append(n.Devices, dev)
	}
	n.CPUFree = rapid.Int64Range(0, n.CPU).Draw(t, "cpufree")
	n.MemFree = rapid.Int64Range(0, n.Memory).Draw(t, "memfree")
	return n
}

func drawRole(t *rapid.T) scheduler.Role {
	r := scheduler.Role{Name: "w", Count: rapid.Int32Range(1, 4).Draw(t, "count"), Task: scheduler.TaskRequest{
		CPU: 500 * rapid.Int64Range(0, 8).Draw(t, "cpu"), Memory: rapid.Int64Range(0, 8).Draw(t, "mem") << 30,
		GPUs: rapid.Int32Range(0, 3).Draw(t, "gpus"), Ports: rapid.Int32Range(0, 2).Draw(t, "ports")}}
	if r.Task.GPUs == 0 {
		return r
	}
	r.Task.Model = rapid.SampledFrom([]string{"", "", "A100-40", "H100-80", "T4-16"}).Draw(t, "model")
	r.Task.GPUMemory = rapid.SampledFrom([]int64{0, 0, 10 << 30, 60 << 30}).Draw(t, "gpumem")
	if rapid.Bool().Draw(t, "shared") {
		r.Task.Share = 50 * rapid.Int32Range(1, 19).Draw(t, "share")
	}
	return r
}

func drawSnapshot(t *rapid.T) scheduler.Snapshot {
	var s scheduler.Snapshot
	for i := range rapid.IntRange(0, 6).Draw(t, "nodes") {
		s.Nodes = append(s.Nodes, drawNode(t, i))
	}
	for i := range rapid.IntRange(0, 12).Draw(t, "jobs") {
		job := scheduler.Job{ID: fmt.Sprintf("j%02d", i), Priority: rapid.Int32Range(0, 2).Draw(t, "prio"), Submit: uint64(i),
			WaitedMS: rapid.SampledFrom([]int64{0, 60_000}).Draw(t, "waited")}
		worldSize := int32(0)
		for range rapid.IntRange(1, 3).Draw(t, "roles") {
			role := drawRole(t)
			worldSize += role.Count
			job.Roles = append(job.Roles, role)
		}
		job.Rendezvous = worldSize > 1
		s.Pending = append(s.Pending, job)
	}
	return s
}

// TestPlanIsValidAndCoversEveryJob checks on random clusters that gangs are placed completely, no
// resource is allocated twice, and every grant matches its request. Every job must be either placed
// or pending with a reason.
func TestPlanIsValidAndCoversEveryJob(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawSnapshot(t)
		plan := scheduler.Schedule(s, scheduler.Policy{})
		ledger := newReferenceLedger(s)
		seen := map[string]bool{}
		for _, p := range plan.Placements {
			seen[p.JobID] = true
			if err := ledger.recordPlacement(p); err != nil {
				t.Fatalf("Schedule() returned an invalid placement for job %s: %v", p.JobID, err)
			}
			if _, ok := plan.Explain(p.JobID); ok {
				t.Fatalf("Explain(%s) returned a pending reason for a placed job, want none", p.JobID)
			}
		}
		for _, w := range plan.Pending {
			if seen[w.JobID] {
				t.Fatalf("job %s appears twice in the plan, want once", w.JobID)
			}
			seen[w.JobID] = true
			reason, ok := plan.Explain(w.JobID)
			if !ok || reason.Cause == scheduler.CauseNone || reason.Text == "" || reason.Remedy == "" {
				t.Fatalf("Explain(%s) = %+v, want a cause, a text and a remedy", w.JobID, reason)
			}
		}
		if len(seen) != len(s.Pending) {
			t.Fatalf("the plan covers %d jobs, want all %d", len(seen), len(s.Pending))
		}
	})
}

// TestPlanIsDeterministic checks that the order of nodes and jobs does not affect the plan, and
// that Schedule does not modify the snapshot.
func TestPlanIsDeterministic(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawSnapshot(t)
		before := fmt.Sprintf("%+v", s)
		first := scheduler.Schedule(s, scheduler.Policy{})
		random := rand.New(rand.NewSource(rapid.Int64().Draw(t, "seed")))
		other := scheduler.Snapshot{Nodes: slices.Clone(s.Nodes), Pending: slices.Clone(s.Pending)}
		random.Shuffle(len(other.Nodes), func(i, j int) { other.Nodes[i], other.Nodes[j] = other.Nodes[j], other.Nodes[i] })
		random.Shuffle(len(other.Pending), func(i, j int) { other.Pending[i], other.Pending[j] = other.Pending[j], other.Pending[i] })
		second := scheduler.Schedule(other, scheduler.Policy{})
		if !reflect.DeepEqual(first.Placements, second.Placements) || !reflect.DeepEqual(first.Pending, second.Pending) {
			t.Fatalf("Schedule() of the shuffled snapshot placed\n%+v\nwant the same plan:\n%+v", second.Placements, first.Placements)
		}
		if after := fmt.Sprintf("%+v", s); after != before {
			t.Fatal("Schedule() modified the snapshot, want it unchanged")
		}
	})
}

func TestIdenticalJobsArePlacedInQueueOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawSnapshot(t)
		role := drawRole(t)
		for i := range s.Pending {
			s.Pending[i].Roles = []scheduler.Role{role}
			s.Pending[i].Rendezvous = role.Count > 1
		}
		plan := scheduler.Schedule(s, scheduler.Policy{})
		rank := func(id string) int {
			i := slices.IndexFunc(s.Pending, func(j scheduler.Job) bool { return j.ID == id })
			return -1000*int(s.Pending[i].Priority) + i
		}
		for _, p := range plan.Placements {
			for _, w := range plan.Pending {
				if rank(w.JobID) < rank(p.JobID) {
					t.Fatalf("Schedule() left job %s pending and placed the later identical job %s, want queue order", w.JobID, p.JobID)
				}
			}
		}
	})
}

// TestSingleTaskJobStaysPendingOnlyIfItFitsNowhere checks that, if no capacity is reserved, a
// single-task job stays pending only if it fits on no node after the plan is applied.
func TestSingleTaskJobStaysPendingOnlyIfItFitsNowhere(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawSnapshot(t)
		for i := range s.Pending {
			s.Pending[i].Roles = s.Pending[i].Roles[:1]
			s.Pending[i].Roles[0].Count = 1
			s.Pending[i].Rendezvous = false
		}
		plan := scheduler.Schedule(s, scheduler.Policy{MaxHolds: -1})
		ledger := newReferenceLedger(s)
		for _, p := range plan.Placements {
			if err := ledger.recordPlacement(p); err != nil {
				t.Fatal(err)
			}
		}
		for _, w := range plan.Pending {
			job := ledger.jobs[w.JobID]
			for id, n := range ledger.nodes {
				if n.fitsTask(job.Roles[0].Task) {
					t.Fatalf("Schedule() left job %s pending, want it placed because it fits on node %s: %+v", w.JobID, id, job)
				}
			}
		}
	})
}

// TestFeasibilityCheckAgreesWithSchedulerOnEmptyCluster compares the feasibility check with the
// scheduler's result on an empty cluster.
func TestFeasibilityCheckAgreesWithSchedulerOnEmptyCluster(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawSnapshot(t)
		for i := range s.Nodes {
			n := &s.Nodes[i]
			n.Status, n.CPUFree, n.MemFree = scheduler.NodeReady, n.CPU, n.Memory
			for j := range n.Devices {
				d := &n.Devices[j]
				d.Available, d.ShareFree, d.MemFree = true, 1000, d.Memory
			}
		}
		for _, job := range s.Pending {
			reason := scheduler.CheckFeasible(job, s.Nodes)
			plan := scheduler.Schedule(scheduler.Snapshot{Nodes: s.Nodes, Pending: []scheduler.Job{job}}, scheduler.Policy{})
			if placed := len(plan.Placements) > 0; placed && reason.Cause != scheduler.CauseNone {
				t.Fatalf("Schedule() placed job %+v, want it pending because CheckFeasible() reports %q", job, reason.Text)
			}
			if len(job.Roles) == 1 && job.Roles[0].Task.Ports == 0 && len(plan.Placements) == 0 && reason.Cause == scheduler.CauseNone &&
				!(job.Roles[0].Task.Share > 0 && job.Roles[0].Task.GPUs > 1) && job.Roles[0].Count == 1 {
				t.Fatalf("Schedule() left the feasible job %+v pending on an empty cluster, want it placed", job)
			}
		}
	})
}
