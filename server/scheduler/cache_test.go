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

// TestCachedSchedulingMatchesUncachedScheduling changes a cluster at random, and checks that a PassCache
// always produces the same plan as Schedule.
func TestCachedSchedulingMatchesUncachedScheduling(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var cache scheduler.PassCache
		d := drawDice(t)
		s := d.demanding()
		d.queue(&s)
		version := uint64(1)
		for i := range s.Nodes {
			s.Nodes[i].Version = version
		}
		for range 2 + d.Intn(6) {
			policy := scheduler.Policy{MaxGangs: of(d, 0, 2), NoPreempt: d.one(2)}
			cached, fresh := cache.Schedule(s, policy), scheduler.Schedule(s, policy)
			if !reflect.DeepEqual(cached.Placements, fresh.Placements) || !reflect.DeepEqual(cached.Pending, fresh.Pending) ||
				!reflect.DeepEqual(cached.Evictions, fresh.Evictions) || !reflect.DeepEqual(cached.Claims, fresh.Claims) {
				t.Fatalf("cached:\n%+v\n%+v\nfresh:\n%+v\n%+v", cached.Placements, cached.Pending, fresh.Placements, fresh.Pending)
			}
			for _, w := range fresh.Pending {
				a, _ := cached.Explain(w.JobID)
				b, _ := fresh.Explain(w.JobID)
				if !reflect.DeepEqual(a, b) {
					t.Fatalf("cached: %+v\nfresh: %+v", a, b)
				}
			}
			s = d.happens(s, fresh, &version)
		}
	})
}

// TestSchedulerCacheStaysCorrectOverManyPasses runs enough passes over identical nodes that the cache
// trims and reuses its node classes and change logs. Its plans must still equal those of Schedule.
func TestSchedulerCacheStaysCorrectOverManyPasses(t *testing.T) {
	var cache scheduler.PassCache
	d := dice{rand.New(rand.NewSource(1))}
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
			if pass == 0 || d.one(6) {
				free(&s.Nodes[i], &version)
			}
		}
		s.Pending = nil
		for i := range 2 + d.Intn(8) {
			s.Pending = append(s.Pending, d.job(i))
		}
		cached, fresh := cache.Schedule(s, scheduler.Policy{}), scheduler.Schedule(s, scheduler.Policy{})
		if !reflect.DeepEqual(cached.Placements, fresh.Placements) || !reflect.DeepEqual(cached.Pending, fresh.Pending) {
			t.Fatalf("pass %d: cached:\n%+v\nfresh:\n%+v", pass, cached.Placements, fresh.Placements)
		}
		d.apply(&s, fresh, &version)
	}
}

// free releases all resources of a node.
func free(n *scheduler.Node, version *uint64) {
	n.CPUFree, n.MemFree, n.Ports = n.CPU, n.Memory, nil
	n.Devices = slices.Clone(n.Devices)
	for j := range n.Devices {
		n.Devices[j].ShareFree, n.Devices[j].MemFree = 1000, n.Devices[j].Memory
	}
	*version++
	n.Version = *version
}

// apply allocates most of a plan's placements on the snapshot's nodes, which it modifies in place.
func (d dice) apply(s *scheduler.Snapshot, plan *scheduler.Plan, version *uint64) {
	book := newBook(scheduler.Snapshot{Pending: s.Pending})
	for _, p := range plan.Placements {
		if d.one(4) {
			continue
		}
		for rank, task := range p.Tasks {
			n := nodeCalled(*s, task.NodeID)
			request := requestsByRank(book.jobs[p.JobID], p.Counts)[rank]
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

// happens returns a later snapshot, in which some placements are applied, some nodes are changed,
// added or removed, and other jobs are pending.
func (d dice) happens(s scheduler.Snapshot, plan *scheduler.Plan, version *uint64) scheduler.Snapshot {
	next := s
	next.Nodes = slices.Clone(s.Nodes)
	d.apply(&next, plan, version)
	next.Pending = nil
	for i := range next.Nodes {
		n := &next.Nodes[i]
		*version++
		switch d.Intn(16) {
		case 0: // Replace the node with a different machine.
			*n = d.node(n.ID, true)
		case 1: // The node's jobs have finished.
			free(n, version)
		case 2:
			n.CPUFree = d.Int63n(n.CPU + 1)
		case 3:
			n.Drained = !n.Drained
		case 4:
			n.Status = of(d, scheduler.NodeReady, scheduler.NodeReady, scheduler.NodeUnreachable)
		case 5:
			n.Labels = map[string]string{"rack": of(d, "rack1", "rack2")}
		case 6:
			n.Devices = slices.Clone(n.Devices)
			for j := range n.Devices {
				n.Devices[j].Available = !d.one(4)
			}
		default:
			continue
		}
		n.Version = of(d, *version, *version, 0)
	}
	if len(next.Nodes) > 0 && d.one(8) {
		next.Nodes = next.Nodes[1:]
	}
	if len(next.Running) > 0 && d.one(2) {
		next.Running = next.Running[1:]
	}
	for i := range 2 + d.Intn(8) {
		j := d.job(i)
		if len(s.Queues) > 0 {
			j.Queue, j.User = of(d, "a", "b"), of(d, "ann", "bob")
		}
		for range d.Intn(3) {
			d.demand(&j, next.Nodes)
		}
		next.Pending = append(next.Pending, j)
	}
	return next
}

// queue divides the cluster between two queues in two of three cases.
func (d dice) queue(s *scheduler.Snapshot) {
	if d.one(3) {
		return
	}
	for _, name := range []string{"a", "b"} {
		s.Queues = append(s.Queues, scheduler.Queue{Name: name, Weight: 1, MaxRunning: 6, Limits: []scheduler.QuotaLimit{{Resource: "gpu", Nominal: 1000 * d.Int63n(8), Borrow: 4000, Lend: -1}}})
	}
	for i := range s.Running {
		s.Running[i].Queue, s.Running[i].User = of(d, "a", "b"), of(d, "ann", "bob")
		for j := range s.Running[i].Slots {
			s.Running[i].Slots[j].Devices = []scheduler.DeviceGrant{{Share: 1000}}
		}
	}
	for i := range s.Pending {
		s.Pending[i].Queue, s.Pending[i].User = of(d, "a", "b"), of(d, "ann", "bob")
		s.Pending[i].Q90 = of[int64](d, 0, 60_000, 600_000)
	}
}

// TestPlanIsIndependentOfNodeAndJobIDs renames all nodes and jobs. The same jobs must start, on
// equivalent nodes.
func TestPlanIsIndependentOfNodeAndJobIDs(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d := drawDice(t)
		var s scheduler.Snapshot
		for i := range 1 + d.Intn(8) {
			s.Nodes = append(s.Nodes, d.node(fmt.Sprintf("n%02d", i), false))
			if i > 0 && d.one(2) {
				id := s.Nodes[i].ID
				s.Nodes[i] = s.Nodes[i-1] // Make the node identical to the previous one.
				s.Nodes[i].ID = id
			}
		}
		for i := range 1 + d.Intn(12) {
			s.Pending = append(s.Pending, d.job(i))
		}
		renamed := scheduler.Snapshot{Nodes: slices.Clone(s.Nodes), Pending: slices.Clone(s.Pending)}
		order := d.Perm(len(renamed.Nodes))
		for i := range renamed.Nodes {
			renamed.Nodes[i].ID = fmt.Sprintf("m%02d", order[i])
		}
		for i := range renamed.Pending {
			renamed.Pending[i].ID = fmt.Sprintf("k%02d", d.Intn(100)*100+i)
		}
		first, second := startedOn(s, scheduler.Schedule(s, scheduler.Policy{})), startedOn(renamed, scheduler.Schedule(renamed, scheduler.Policy{}))
		if !reflect.DeepEqual(first, second) {
			t.Fatalf("before: %v\nafter: %v", first, second)
		}
	})
}

// startedOn describes, in submit order, which jobs start and on what kinds of nodes.
func startedOn(s scheduler.Snapshot, plan *scheduler.Plan) []string {
	var lines []string
	for _, p := range plan.Placements {
		job := s.Pending[slices.IndexFunc(s.Pending, func(j scheduler.Job) bool { return j.ID == p.JobID })]
		var on []string
		for _, task := range p.Tasks {
			n := nodeCalled(s, task.NodeID)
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
