package scheduler_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"llmos/server/scheduler"
)

func newNodeSizedJob(id string, priority int32) scheduler.Job {
	role := scheduler.Role{Name: "w", Count: 1, Task: scheduler.TaskRequest{CPU: 1000, GPUs: 8}}
	return scheduler.Job{ID: id, Priority: priority, Roles: []scheduler.Role{role}}
}

// newClaimedCluster returns a cluster in which the victims of all claims have just stopped. Each
// claim covers one node. The other nodes run jobs with the highest priority.
func newClaimedCluster(nodes, claims int) scheduler.Snapshot {
	s := newBusyCluster(nodes, 0)
	var ended []string
	for i, run := range s.Running {
		s.Running[i].Priority = 100
		if run.Slots[0].NodeID <= s.Nodes[claims-1].ID {
			ended = append(ended, run.JobID)
		}
	}
	s = s.WithoutJobs(ended)
	for _, n := range s.Nodes[:claims] {
		slot := scheduler.Slot{NodeID: n.ID, CPU: 1000}
		for _, d := range n.Devices {
			slot.Devices = append(slot.Devices, scheduler.DeviceGrant{DeviceID: d.ID, Share: 1000, Memory: d.Memory})
		}
		job := newNodeSizedJob("owner-"+n.ID, 50)
		job.Claim = &scheduler.Claim{Kind: scheduler.ClaimPreempt, UntilMS: s.NowMS + 60_000, Slots: []scheduler.Slot{slot}}
		s.Pending = append(s.Pending, job)
	}
	return s
}

func TestBlockedJobsDoNotPreventTakeover(t *testing.T) {
	for name, block := range map[string]func(*scheduler.Job, int){
		"too many tasks": func(j *scheduler.Job, i int) { j.Roles[0].Count = int32(100 + i) },
		"busy nodes":     func(j *scheduler.Job, i int) { j.Roles[0].Count = int32(3 + i) },
		"second role": func(j *scheduler.Job, _ int) {
			j.Roles = append(j.Roles, scheduler.Role{Name: "big", Count: 1, Task: scheduler.TaskRequest{GPUs: 9}})
		},
	} {
		s := newClaimedCluster(50, 2)
		for i := range 40 {
			job := newNodeSizedJob(fmt.Sprint("blocked", i), 90)
			block(&job, i)
			s.Pending = append(s.Pending, job)
		}
		urgent := newNodeSizedJob("urgent", 90)
		urgent.Roles[0].Count = 2
		urgent.Submit = 1
		s.Pending = append(s.Pending, urgent)
		plan := scheduler.Schedule(s, scheduler.Policy{})
		if starting := plan.Starting(); !starting["urgent"] {
			t.Errorf("%s: the starting jobs are %v, want urgent", name, starting)
		}
	}
}

func TestOwnersWaitForTakeoversOfNextPass(t *testing.T) {
	s := newClaimedCluster(40, 40)
	for i := range 40 {
		s.Pending = append(s.Pending, newNodeSizedJob(fmt.Sprint("urgent", i), 90))
	}
	plan := scheduler.Schedule(s, scheduler.Policy{})
	isOwner := func(p scheduler.Placement) bool { return strings.HasPrefix(p.JobID, "owner") }
	if len(plan.Placements) == 0 || slices.ContainsFunc(plan.Placements, isOwner) {
		t.Errorf("the starting jobs are %v, want only urgent jobs", plan.Starting())
	}
}

// BenchmarkTakeover2000Nodes measures a pass with 1,000 claims and 10,000 other pending jobs. Only
// the priority 90 outranks the claims.
func BenchmarkTakeover2000Nodes(b *testing.B) {
	for _, priority := range []int32{50, 90} {
		b.Run(fmt.Sprint(priority), func(b *testing.B) {
			s := newClaimedCluster(2000, 1000)
			for i := range 10_000 {
				s.Pending = append(s.Pending, newNodeSizedJob(fmt.Sprint("job", i), priority))
			}
			for b.Loop() {
				scheduler.Schedule(s, scheduler.Policy{})
			}
		})
	}
}
