package pools

import (
	"cmp"
	"slices"
	"sort"
	"strconv"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
	"llmos/server/schedulerinput"
)

// This file finds the hosts that pending jobs need. It runs the real scheduler on the cluster plus
// planned hosts, so gangs, quotas and constraints have their usual effect.

// labelPlannedGPUHost marks the planned hosts that have GPUs. Operator-defined labels cannot have this key.
const labelPlannedGPUHost = "planned GPU host"

// demand is what the pending jobs need from the pools.
type demand struct {
	newHosts map[string][]*pb.PoolHostTrial // the work of each host that a pool can request now
	// laterHosts is the number of new hosts that the jobs would get from each pool with laterHeadroom.
	laterHosts  map[string]int
	neededNodes map[string]bool     // IDs of the nodes on which pending jobs would start, now or later
	poolsByJob  map[string][]string // the pools for whose hosts each job waits
	// atMaximum is the pass with all hosts that the pools could request. It is nil if no job is pending.
	atMaximum *scheduler.Plan
	platform  string // the task platform of most nodes
}

// needsNewHosts reports whether a job waits for a pool that has to request further hosts.
func (d *demand) needsNewHosts(jobID string) bool {
	return slices.ContainsFunc(d.poolsByJob[jobID], func(pool string) bool { return len(d.newHosts[pool]) > 0 })
}

// supply is what one pool can add to the cluster.
type supply struct {
	pool     string
	node     scheduler.Node
	starting int // hosts that were requested
	extra    int // further hosts in the simulation
	later    int // see laterHeadroom
}

// findDemand returns the fewest new hosts with which as many jobs start as with all pools at their maximum.
func findDemand(st *state.State, s scheduler.Snapshot, policy scheduler.Policy, nowMS int64) demand {
	d := demand{laterHosts: map[string]int{}, neededNodes: map[string]bool{}, poolsByJob: map[string][]string{}}
	if len(s.Pending) == 0 {
		return d
	}
	sim := newSimulation(st, s, policy, nowMS)
	isRestricted := slices.ContainsFunc(sim.supplies, func(p supply) bool { return p.later > p.extra })
	d.platform = schedulerinput.MostCommonPlatform(st.Nodes())
	d.atMaximum = sim.run()
	best := sim.shrink(d.atMaximum.Placements)
	d.newHosts = sim.workOfNewHosts(best)
	for _, placement := range best {
		for _, t := range placement.Tasks {
			if pool, planned := sim.poolByNode[t.NodeID]; planned && !slices.Contains(d.poolsByJob[placement.JobID], pool) {
				d.poolsByJob[placement.JobID] = append(d.poolsByJob[placement.JobID], pool)
			}
		}
	}
	sim.addRealNodes(d.neededNodes, best)
	if isRestricted { // a gang also keeps its hosts while a pool cannot request the remaining ones
		for i := range sim.supplies {
			sim.supplies[i].extra = sim.supplies[i].later
		}
		sim.snapshot.Pending = sim.jobsThatMayAddHosts(s.Pending)
		sim.addRealNodes(d.neededNodes, sim.shrink(sim.run().Placements))
	}
	for _, p := range sim.supplies {
		d.laterHosts[p.pool] = p.extra
	}
	return d
}

// shrink reduces the supplies to the fewest hosts that start the same jobs as best, and returns the
// placements on those hosts.
func (sim *simulation) shrink(best []scheduler.Placement) []scheduler.Placement {
	for i := len(sim.supplies) - 1; i >= 0; i-- { // the least preferred pool shrinks first
		p := &sim.supplies[i]
		if !sim.usesPool(best, p.pool) {
			p.extra = 0
		}
		p.extra = sort.Search(p.extra, func(extra int) bool {
			p.extra = extra
			plan := sim.run().Placements
			if !startsSameJobs(plan, best) {
				return false
			}
			best = plan
			return true
		})
	}
	return best
}

// addRealNodes adds the IDs of the registered nodes that a plan uses to ids.
func (sim *simulation) addRealNodes(ids map[string]bool, plan []scheduler.Placement) {
	for _, placement := range plan {
		for _, t := range placement.Tasks {
			if _, planned := sim.poolByNode[t.NodeID]; !planned {
				ids[t.NodeID] = true
			}
		}
	}
}

// workOfNewHosts returns, by pool, the task with the most GPUs that a plan puts on each extra host.
func (sim *simulation) workOfNewHosts(plan []scheduler.Placement) map[string][]*pb.PoolHostTrial {
	rolesByJob := map[string][]scheduler.Role{}
	for _, j := range sim.snapshot.Pending {
		rolesByJob[j.ID] = j.Roles
	}
	workByNode := map[string]*pb.PoolHostTrial{}
	for _, placement := range plan {
		tasks := placement.Tasks
		for i, role := range rolesByJob[placement.JobID] {
			if placement.Counts != nil {
				role.Count = placement.Counts[i]
			}
			for _, t := range tasks[:role.Count] {
				if w := workByNode[t.NodeID]; w == nil || rolesByJob[w.JobId][w.Role].Task.GPUs < role.Task.GPUs {
					workByNode[t.NodeID] = &pb.PoolHostTrial{JobId: placement.JobID, Role: int32(i)}
				}
			}
			tasks = tasks[role.Count:]
		}
	}
	work := map[string][]*pb.PoolHostTrial{}
	for _, p := range sim.supplies {
		for i := range p.extra {
			work[p.pool] = append(work[p.pool], cmp.Or(workByNode[plannedNodeID(p.pool, p.starting+i)], &pb.PoolHostTrial{}))
		}
	}
	return work
}

// startsSameJobs reports whether plan starts every job that other starts.
func startsSameJobs(plan, other []scheduler.Placement) bool {
	started := make(map[string]bool, len(plan))
	for _, p := range plan {
		started[p.JobID] = true
	}
	return !slices.ContainsFunc(other, func(p scheduler.Placement) bool { return !started[p.JobID] })
}

// simulation is a cluster to which the pools add hosts.
type simulation struct {
	snapshot   scheduler.Snapshot
	policy     scheduler.Policy
	supplies   []supply          // in order of preference
	poolByNode map[string]string // for the planned hosts
}

func newSimulation(st *state.State, s scheduler.Snapshot, policy scheduler.Policy, nowMS int64) *simulation {
	policy.NoPreempt, policy.MaxGangs, policy.MaxTasks = true, 1<<20, 1<<20
	s.Packing = nil // the prices do not cover the planned hosts
	sim := &simulation{snapshot: s, policy: policy, poolByNode: map[string]string{}}
	reusable := map[string]bool{} // the pools that can cancel the release of a host
	for p := range st.Pools() {
		c := countHosts(st, p, nowMS)
		_, maxHosts := state.PoolLimits(p)
		reusable[p.Spec.Name] = c.live <= maxHosts
		next := supply{pool: p.Spec.Name, node: schedulerinput.EmptyNode(schedulerinput.PoolNode(st, p)), starting: c.starting, extra: headroom(p, c, nowMS)}
		next.later = laterHeadroom(st, p, c, nowMS)
		next.node.Rented = true
		if len(next.node.Devices) > 0 {
			next.node.Labels[labelPlannedGPUHost] = ""
		}
		sim.supplies = append(sim.supplies, next)
	}
	slices.SortStableFunc(sim.supplies, func(a, b supply) int { // the pools are sorted by name
		x, y := st.Pool(a.pool).Spec, st.Pool(b.pool).Spec
		return cmp.Or(cmp.Compare(x.Gpus, y.Gpus), cmp.Compare(x.CpuMilli, y.CpuMilli))
	})
	sim.snapshot.Nodes = slices.Clone(s.Nodes)
	for i := range sim.snapshot.Nodes {
		v, n := &sim.snapshot.Nodes[i], st.Node(s.Nodes[i].ID)
		if v.Status == scheduler.NodeUnreachable && (n.GetPoolHost() == "" || !isGone(n, nowMS)) { // the node may be reconnecting to a new leader
			v.Status = scheduler.NodeReady
		}
		if n.GetDrain().GetForPool() && isUsable(n) && reusable[st.PoolHost(n.PoolHost).GetPool()] {
			v.Drained = false
		}
	}
	sim.snapshot.Pending = sim.jobsThatMayAddHosts(s.Pending)
	return sim
}

// jobsThatMayAddHosts omits the jobs that already have capacity. It also keeps a job without GPUs off
// the planned GPU hosts, unless the job can run nowhere else.
func (sim *simulation) jobsThatMayAddHosts(pending []scheduler.Job) (jobs []scheduler.Job) {
	elsewhere := slices.Clone(sim.snapshot.Nodes)
	for _, p := range sim.supplies {
		if len(p.node.Devices) == 0 {
			elsewhere = sim.appendHosts(elsewhere, p)
		}
	}
	slices.SortFunc(elsewhere, func(a, b scheduler.Node) int { return cmp.Compare(a.ID, b.ID) })
	for _, j := range pending {
		if j.Claim != nil && j.Claim.Kind != scheduler.ClaimRepair {
			continue
		}
		raised := scheduler.RaiseWholeNodeRequests([]scheduler.Job{j}, elsewhere)[0]
		usesGPUs := slices.ContainsFunc(raised.Roles, func(r scheduler.Role) bool { return r.Task.GPUs > 0 })
		if !usesGPUs && scheduler.CheckFeasible(j, elsewhere).Cause == scheduler.CauseNone {
			all := []scheduler.NodeExpr{{Not: &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: labelPlannedGPUHost}},
				Description: "no pool has to create a GPU host"}}
			if j.Where != nil {
				all = append(all, *j.Where)
			}
			j.Where = &scheduler.NodeExpr{All: all}
		}
		j.More = false // the pass must also reach the jobs behind a long array
		jobs = append(jobs, j)
	}
	return jobs
}

func (sim *simulation) appendHosts(nodes []scheduler.Node, p supply) []scheduler.Node {
	for i := range p.starting + p.extra {
		n := p.node
		n.ID = plannedNodeID(p.pool, i)
		sim.poolByNode[n.ID] = p.pool
		nodes = append(nodes, n)
	}
	return nodes
}

// plannedNodeID returns an ID that sorts after every real node ID, because ties go to the lowest ID.
func plannedNodeID(pool string, i int) string { return "~ " + pool + " " + strconv.Itoa(i) }

func (sim *simulation) run() *scheduler.Plan {
	s := sim.snapshot
	s.Nodes = slices.Clone(s.Nodes)
	for _, p := range sim.supplies {
		s.Nodes = sim.appendHosts(s.Nodes, p)
	}
	return scheduler.Schedule(s, sim.policy)
}

// usesPool reports whether a plan uses a planned host of a pool.
func (sim *simulation) usesPool(plan []scheduler.Placement, pool string) bool {
	for _, placement := range plan {
		for _, t := range placement.Tasks {
			if sim.poolByNode[t.NodeID] == pool {
				return true
			}
		}
	}
	return false
}
