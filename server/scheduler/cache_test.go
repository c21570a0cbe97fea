package scheduler_test

import (
	"fmt"
	"math/rand"
	"reflect"
	"slices"
	"sort"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler"
)

// TestCachedSchedulingMatchesUncachedScheduling changes a cluster at random, and checks that a
// PassCache always produces the same plan as Schedule.
func TestCachedSchedulingMatchesUncachedScheduling(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var cache scheduler.PassCache
		d := drawClusterGenerator(t)
		s := d.constrainedSnapshot()
		d.addQueues(&s)
		version := uint64(1)
		for i := range s.Nodes {
			s.Nodes[i].Version = version
		}
		for range 2 + d.Intn(6) {
			policy := scheduler.Policy{MaxGangs: pickOne(d, 0, 2), NoPreempt: d.oneIn(2)}
			cached, fresh := cache.Schedule(s, policy), scheduler.Schedule(s, policy)
			if !reflect.DeepEqual(cached.Placements, fresh.Placements) || !reflect.DeepEqual(cached.Pending, fresh.Pending) ||
				!reflect.DeepEqual(cached.Evictions, fresh.Evictions) || !reflect.DeepEqual(cached.Claims, fresh.Claims) {
				t.Fatalf("PassCache.Schedule() =\n%+v\n%+v\nwant the result of Schedule():\n%+v\n%+v", cached.Placements, cached.Pending, fresh.Placements, fresh.Pending)
			}
			for _, w := range fresh.Pending {
				a, _ := cached.Explain(w.JobID)
				b, _ := fresh.Explain(w.JobID)
				if !reflect.DeepEqual(a, b) {
					t.Fatalf("Explain() of the cached plan = %+v\nwant the uncached result %+v", a, b)
				}
			}
			s = d.nextSnapshot(s, fresh, &version)
		}
	})
}

// TestSchedulerCacheStaysCorrectOverManyPasses runs enough passes over identical nodes that the
// cache trims and reuses its node classes and change logs. Its plans must still equal those of
// Schedule.
func TestSchedulerCacheStaysCorrectOverManyPasses(t *testing.T) {
	var cache scheduler.PassCache
	d := clusterGenerator{rand.New(rand.NewSource(1))}
	var s scheduler.Snapshot
	for i := range 12 {
		n := scheduler.Node{ID: fmt.Sprintf("n%02d", i), CPU: 32_000, Memory: 64 << 30, PortMin: 20000, PortMax: 20100,
			Labels: map[string]string{"rack": fmt.Sprint(i / 4)}}
		for j := range 8 {
			n.Devices = append(n.Devices, scheduler.Device{ID: fmt.Sprint(n.ID, ".", j), Model: "A100-40", Memory: 40 << 30, NUMA: int32(j / 4), Available: true})
		}
		s.Nodes = append(s.Nodes, n)
	}
	version := uint64(1)
	for pass := range 800 {
		s.Nodes = slices.Clone(s.Nodes)
		for i := range s.Nodes {
			if pass == 0 || d.oneIn(6) {
				releaseNodeResources(&s.Nodes[i], &version)
			}
		}
		s.Pending = nil
		for i := range 2 + d.Intn(8) {
			s.Pending = append(s.Pending, d.randomJob(i))
		}
		cached, fresh := cache.Schedule(s, scheduler.Policy{}), scheduler.Schedule(s, scheduler.Policy{})
		if !reflect.DeepEqual(cached.Placements, fresh.Placements) || !reflect.DeepEqual(cached.Pending, fresh.Pending) {
			t.Fatalf("pass %d: PassCache.Schedule() placed\n%+v\nwant the result of Schedule():\n%+v", pass, cached.Placements, fresh.Placements)
		}
		d.applyPlacements(&s, fresh, &version)
	}
}

// releaseNodeResources releases all resources of a node.
func releaseNodeResources(n *scheduler.Node, version *uint64) {
	n.CPUFree, n.MemFree, n.Ports = n.CPU, n.Memory, nil
	n.Devices = slices.Clone(n.Devices)
	for j := range n.Devices {
		n.Devices[j].ShareFree, n.Devices[j].MemFree = 1000, n.Devices[j].Memory
	}
	*version++
	n.Version = *version
}

// applyPlacements allocates most of a plan's placements on the snapshot's nodes, which it modifies
// in place.
func (d clusterGenerator) applyPlacements(s *scheduler.Snapshot, plan *scheduler.Plan, version *uint64) {
	ledger := newReferenceLedger(scheduler.Snapshot{Pending: s.Pending})
	for _, p := range plan.Placements {
		if d.oneIn(4) {
			continue
		}
		for rank, task := range p.Tasks {
			n := nodeByID(*s, task.NodeID)
			request := requestsByRank(ledger.jobs[p.JobID], p.Counts)[rank]
			n.CPUFree -= request.CPU
			n.MemFree -= request.Memory
			n.Ports = append(slices.Clone(n.Ports), task.Ports...)
			slices.Sort(n.Ports)
			n.Devices = slices.Clone(n.Devices)
			for _, g := range task.Devices {
				d := &n.Devices[slices.IndexFunc(n.Devices, func(d scheduler.Device) bool { return d.ID == g.DeviceID })]
				d.ShareFree -= g.Share
				d.MemFree -= g.Memory
			}
			*version++
			n.Version = *version
		}
	}
}

// nextSnapshot returns a later snapshot, in which some placements are applied, some nodes are
// changed, added or removed, and other jobs are pending.
func (d clusterGenerator) nextSnapshot(s scheduler.Snapshot, plan *scheduler.Plan, version *uint64) scheduler.Snapshot {
	next := s
	next.Nodes = slices.Clone(s.Nodes)
	d.applyPlacements(&next, plan, version)
	next.Pending = nil
	for i := range next.Nodes {
		n := &next.Nodes[i]
		*version++
		switch d.Intn(16) {
		case 0: // Replace the node with a different machine.
			*n = d.randomNode(n.ID, true)
		case 1: // The node's jobs have finished.
			releaseNodeResources(n, version)
		case 2:
			n.CPUFree = d.Int63n(n.CPU + 1)
		case 3:
			n.Drained = !n.Drained
		case 4:
			n.Status = pickOne(d, scheduler.NodeReady, scheduler.NodeReady, scheduler.NodeUnreachable)
		case 5:
			n.Labels = map[string]string{"rack": pickOne(d, "rack1", "rack2")}
		case 6:
			n.Devices = slices.Clone(n.Devices)
			for j := range n.Devices {
				n.Devices[j].Available = !d.oneIn(4)
			}
		default:
			continue
		}
		n.Version = pickOne(d, *version, *version, 0)
	}
	if len(next.Nodes) > 0 && d.oneIn(8) {
		next.Nodes = next.Nodes[1:]
	}
	if len(next.Running) > 0 && d.oneIn(2) {
		next.Running = next.Running[1:]
	}
	for i := range 2 + d.Intn(8) {
		j := d.randomJob(i)
		if len(s.Queues) > 0 {
			j.Queue, j.User = pickOne(d, "a", "b"), pickOne(d, "ann", "bob")
		}
		for range d.Intn(3) {
			d.addConstraints(&j, next.Nodes)
		}
		next.Pending = append(next.Pending, j)
	}
	return next
}

// addQueues divides the cluster between two queues in two of three cases.
func (d clusterGenerator) addQueues(s *scheduler.Snapshot) {
	if d.oneIn(3) {
		return
	}
	for _, name := range []string{"a", "b"} {
		s.Queues = append(s.Queues, scheduler.Queue{Name: name, Weight: 1, MaxRunning: 6, Limits: []scheduler.QuotaLimit{{Resource: "gpu", Nominal: 1000 * d.Int63n(8), Borrow: 4000, Lend: -1}}})
	}
	for i := range s.Running {
		s.Running[i].Queue, s.Running[i].User = pickOne(d, "a", "b"), pickOne(d, "ann", "bob")
		for j := range s.Running[i].Slots {
			s.Running[i].Slots[j].Devices = []scheduler.DeviceGrant{{Share: 1000}}
		}
	}
	for i := range s.Pending {
		s.Pending[i].Queue, s.Pending[i].User = pickOne(d, "a", "b"), pickOne(d, "ann", "bob")
		s.Pending[i].Q90 = pickOne[int64](d, 0, 60_000, 600_000)
	}
}

// TestPlanIsIndependentOfNodeAndJobIDs renames all nodes and jobs. The same jobs must start, on
// equivalent nodes.
func TestPlanIsIndependentOfNodeAndJobIDs(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d := drawClusterGenerator(t)
		var s scheduler.Snapshot
		for i := range 1 + d.Intn(8) {
			s.Nodes = append(s.Nodes, d.randomNode(fmt.Sprintf("n%02d", i), false))
			if i > 0 && d.oneIn(2) {
				id := s.Nodes[i].ID
				s.Nodes[i] = s.Nodes[i-1] // Make the node identical to the previous one.
				s.Nodes[i].ID = id
			}
		}
		for i := range 1 + d.Intn(12) {
			s.Pending = append(s.Pending, d.randomJob(i))
		}
		renamed := scheduler.Snapshot{Nodes: slices.Clone(s.Nodes), Pending: slices.Clone(s.Pending)}
		order := d.Perm(len(renamed.Nodes))
		for i := range renamed.Nodes {
			renamed.Nodes[i].ID = fmt.Sprintf("m%02d", order[i])
		}
		for i := range renamed.Pending {
			renamed.Pending[i].ID = fmt.Sprintf("k%02d", d.Intn(100)*100+i)
		}
		first, second := describePlacements(s, scheduler.Schedule(s, scheduler.Policy{})), describePlacements(renamed, scheduler.Schedule(renamed, scheduler.Policy{}))
		if !reflect.DeepEqual(first, second) {
			t.Fatalf("Schedule() after renaming nodes and jobs started %v\nwant the same as before: %v", second, first)
		}
	})
}

// describePlacements describes, in submit order, which jobs start and on what kinds of nodes.
func describePlacements(s scheduler.Snapshot, plan *scheduler.Plan) []string {
	var lines []string
	for _, p := range plan.Placements {
		job := s.Pending[slices.IndexFunc(s.Pending, func(j scheduler.Job) bool { return j.ID == p.JobID })]
		var on []string
		for _, task := range p.Tasks {
			n := nodeByID(s, task.NodeID)
			text := fmt.Sprint(n.CPU, n.CPUFree, n.Memory, n.MemFree)
			for _, d := range n.Devices {
				text += fmt.Sprint(" ", d.Model, d.ShareFree, d.Available)
			}
			on = append(on, text)
		}
		sort.Strings(on)
		lines = append(lines, fmt.Sprintf("%d: %v", job.Submit, on))
	}
	return lines
}
