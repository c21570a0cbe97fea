package scheduler_test

import (
	"testing"

	"llmos/server/scheduler"
)

// TestElasticJobOnClaimStaysWithinQuota gives a job a claim for 4 GPUs. Since the claim was made,
// another job has taken a part of the queue's 5 GPUs.
func TestElasticJobOnClaimStaysWithinQuota(t *testing.T) {
	slots := func(node scheduler.Node, count int) (slots []scheduler.Slot) {
		for _, d := range node.Devices[:count] {
			grant := scheduler.DeviceGrant{DeviceID: d.ID, Model: d.Model, Share: 1000, Memory: d.Memory}
			slots = append(slots, scheduler.Slot{NodeID: node.ID, Devices: []scheduler.DeviceGrant{grant}})
		}
		return slots
	}
	for _, kind := range []scheduler.ClaimKind{scheduler.ClaimRepair, scheduler.ClaimResize, scheduler.ClaimPreempt} {
		for taken := 1; taken <= 5; taken++ {
			nodes := nodesWithTwoModels(8)
			for i := range taken {
				nodes[1].Devices[i].ShareFree = 0
				nodes[1].Devices[i].MemFree = 0
			}
			plan := scheduler.Schedule(scheduler.Snapshot{
				Nodes:   nodes,
				Queues:  []scheduler.Queue{{Name: "a", Weight: 1, Limits: []scheduler.QuotaLimit{{Resource: "gpu", Nominal: 2000, Borrow: 3000}}}},
				Running: []scheduler.RunningAttempt{{JobID: "other", Queue: "a", Slots: slots(nodes[1], taken)}},
				Pending: []scheduler.Job{{
					ID:    "elastic",
					Queue: "a",
					Roles: []scheduler.Role{{Name: "w", Min: 1, Count: 4, Task: scheduler.TaskRequest{GPUs: 1}}},
					Claim: &scheduler.Claim{Kind: kind, UntilMS: 1, Counts: []int32{4}, Slots: slots(nodes[0], 4)},
				}},
			}, scheduler.Policy{})
			tasks := 0
			for _, p := range plan.Placements {
				tasks += len(p.Tasks)
			}
			if want := 5 - taken; tasks != want {
				t.Errorf("with claim kind %d and %d GPUs taken, Schedule() placed %d tasks, want %d", kind, taken, tasks, want)
			}
		}
	}
}
