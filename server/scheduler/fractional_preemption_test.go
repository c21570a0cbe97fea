package scheduler_test

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler"
)

// startAttempts applies placements to the snapshot's nodes and returns the resulting running
// attempts.
func startAttempts(s *scheduler.Snapshot, placements []scheduler.Placement) []scheduler.RunningAttempt {
	jobs := map[string]scheduler.Job{}
	for _, j := range s.Pending {
		jobs[j.ID] = j
	}
	var running []scheduler.RunningAttempt
	for _, p := range placements {
		job := jobs[p.JobID]
		run := scheduler.RunningAttempt{JobID: job.ID, Priority: job.Priority, Submit: job.Submit, StartedMS: 1}
		for rank, r := range requestsByRank(job, p.Counts) {
			task := p.Tasks[rank]
			run.Slots = append(run.Slots, scheduler.Slot{NodeID: task.NodeID, CPU: r.CPU, Memory: r.Memory, Ports: int32(len(task.Ports)), Devices: task.Devices})
		}
		for i := range run.Slots {
			adjustSlotAllocation(s, &run.Slots[i], -1)
			n := nodeByID(*s, run.Slots[i].NodeID)
			for range p.Tasks[i].Ports {
				n.PortMax-- // Shrinking the port range has the same effect as allocating a port.
			}
		}
		running = append(running, run)
	}
	return running
}

// adjustSlotAllocation allocates or releases a slot's CPU, memory and devices on its node,
// depending on sign.
func adjustSlotAllocation(s *scheduler.Snapshot, slot *scheduler.Slot, sign int64) {
	n := nodeByID(*s, slot.NodeID)
	n.CPUFree += sign * slot.CPU
	n.MemFree += sign * slot.Memory
	for _, g := range slot.Devices {
		for i := range n.Devices {
			if d := &n.Devices[i]; d.ID == g.DeviceID {
				d.ShareFree += int32(sign) * g.Share
				d.MemFree += sign * g.Memory
			}
		}
	}
}

// TestPreemptionFreesUsableCapacityWithFractionalGPUs uses GPU shares, GPU memory, MIG slices and
// constraints. Once the preempted jobs have stopped, the capacity set aside for the preempting job
// must be free, and that job must be placed.
func TestPreemptionFreesUsableCapacityWithFractionalGPUs(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d := drawClusterGenerator(t)
		s := d.constrainedSnapshot()
		s.NowMS, s.Running = 1_000_000, nil
		for i := range s.Pending {
			s.Pending[i].Near, s.Pending[i].Rendezvous = nil, false
			for r := range s.Pending[i].Roles {
				s.Pending[i].Roles[r].Task.Ports = 0
			}
		}
		s.Running = startAttempts(&s, scheduler.Schedule(s, scheduler.Policy{MaxHolds: -1}).Placements)
		s.Pending = nil
		for i := range 1 + d.Intn(4) {
			job := d.randomJob(20 + i)
			for range d.Intn(2) {
				d.addConstraints(&job, s.Nodes)
			}
			job.Priority, job.Near, job.Rendezvous = 3+d.Int31n(2), nil, false
			for r := range job.Roles {
				job.Roles[r].Task.Ports = 0
			}
			s.Pending = append(s.Pending, job)
		}
		plan := scheduler.Schedule(s, scheduler.Policy{})
		ledger := newReferenceLedger(s)
		for _, p := range plan.Placements {
			if err := ledger.recordPlacement(p); err != nil {
				t.Fatalf("Schedule() returned an invalid placement for job %s: %v", p.JobID, err)
			}
		}
		startAttempts(&s, plan.Placements)
		stopped := map[string]bool{}
		for _, e := range plan.Evictions {
			if stopped[e.JobID] {
				t.Fatalf("Schedule() evicts job %s twice, want at most once", e.JobID)
			}
			stopped[e.JobID] = true
		}
		for i := range s.Running {
			for k := range s.Running[i].Slots {
				if stopped[s.Running[i].JobID] {
					adjustSlotAllocation(&s, &s.Running[i].Slots[k], 1)
				}
			}
		}
		var next []scheduler.Job
		for _, c := range plan.Claims {
			for _, j := range s.Pending {
				if j.ID == c.JobID {
					j.Claim = c.Claim
					next = append(next, j)
				}
			}
		}
		s.Pending, s.Running = next, nil
		second := scheduler.Schedule(s, scheduler.Policy{})
		ledger = newReferenceLedger(s)
		for _, p := range second.Placements {
			if err := ledger.recordPlacement(p); err != nil {
				t.Fatalf("Schedule() returned an invalid placement for job %s on its claimed capacity: %v", p.JobID, err)
			}
		}
		if len(second.Placements) != len(next) {
			t.Fatalf("Schedule() placed %d of %d jobs after their victims stopped, want all: %+v", len(second.Placements), len(next), next)
		}
	})
}

// TestJobNearDeadlineGoesFirstWithinPriority checks that a job that must start within ten minutes
// to meet its deadline goes before jobs of the same priority, but not of a higher one. A job with
// enough time, or with a missed deadline, keeps its position.
func TestJobNearDeadlineGoesFirstWithinPriority(t *testing.T) {
	const now, minute = int64(1_000_000_000), int64(60_000)
	for _, c := range []struct {
		name     string
		deadline int64
		length   int64
		priority int32
		want     string
	}{
		{"urgent", now + 20*minute, 15 * minute, 0, "b"},
		{"time enough", now + 60*minute, 15 * minute, 0, "a"},
		{"too late to meet it", now + 5*minute, 15 * minute, 0, "b"},
		{"missed", now - 1, 15 * minute, 0, "a"},
		{"of lower priority", now + 20*minute, 15 * minute, -1, "a"},
		{"of unknown length", now + 5*minute, 0, 0, "b"},
	} {
		role := []scheduler.Role{{Name: "w", Count: 1, Task: scheduler.TaskRequest{GPUs: 4, Model: sampleGPUModels[0].name}}}
		for _, queues := range [][]scheduler.Queue{nil, {{Name: "q", Weight: 1}}} {
			s := scheduler.Snapshot{NowMS: now, Nodes: nodesWithTwoModels(4), Queues: queues, Pending: []scheduler.Job{
				{ID: "a", Queue: "q", Submit: 1, Roles: role},
				{ID: "b", Queue: "q", Submit: 2, Roles: role, DeadlineMS: c.deadline, Q90: c.length, Priority: c.priority}}}
			plan := scheduler.Schedule(s, scheduler.Policy{})
			if len(plan.Placements) != 1 || plan.Placements[0].JobID != c.want {
				t.Errorf("%s, with %d queues: Schedule() placed %s, want job %s", c.name, len(queues), fmt.Sprint(plan.Placements), c.want)
			}
		}
	}
}
