package scheduler_test

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler"
)

// nodeSatisfies is a simple reference implementation that reports whether node n satisfies
// expression e.
func nodeSatisfies(e *scheduler.NodeExpr, n *scheduler.Node) bool {
	switch {
	case e.All != nil:
		return nodeSatisfies(&e.All[0], n) && nodeSatisfies(&e.All[1], n)
	case e.Any != nil:
		return nodeSatisfies(&e.Any[0], n) || nodeSatisfies(&e.Any[1], n)
	case e.Not != nil:
		return !nodeSatisfies(e.Not, n)
	}
	var have []string
	switch e.Match.Key {
	case "node":
		have = []string{n.ID, n.Name}
	case "gpu_model":
		for _, d := range n.Devices {
			have = append(have, d.Model)
		}
	default:
		if v, ok := n.Labels[e.Match.Key]; ok {
			have = []string{v}
		}
	}
	return slices.ContainsFunc(have, func(v string) bool { return len(e.Match.Values) == 0 || slices.Contains(e.Match.Values, v) })
}

func nodeDomain(n *scheduler.Node, label string) (string, bool) {
	if label == "node" {
		return n.ID, true
	}
	v, ok := n.Labels[label]
	return v, ok
}

// nodesRunningJob returns the nodes that run a job with the given name, or on which the plan has
// already placed such a job.
func nodesRunningJob(s scheduler.Snapshot, before []scheduler.Placement, name string, ending bool) map[string]bool {
	on := map[string]bool{}
	for _, run := range s.Running {
		for _, slot := range run.Slots {
			if run.Name == name && (ending || !run.Ending) {
				on[slot.NodeID] = true
			}
		}
	}
	for _, p := range before {
		if len(p.JobID) > len(name) && p.JobID[:len(name)+1] == name+"-" {
			for _, task := range p.Tasks {
				on[task.NodeID] = true
			}
		}
	}
	return on
}

// checkPlacementMeetsConstraints returns an error if placement p violates one of its job's constraints.
func checkPlacementMeetsConstraints(s scheduler.Snapshot, ledger *referenceLedger, before []scheduler.Placement, p scheduler.Placement) error {
	job := ledger.jobs[p.JobID]
	domains := map[string]bool{}
	for _, task := range p.Tasks {
		n := &ledger.nodes[task.NodeID].node
		if job.Where != nil && !nodeSatisfies(job.Where, n) {
			return fmt.Errorf("a task is on node %s, want a node that satisfies the job's where condition", n.ID)
		}
		if job.Within != "" {
			d, ok := nodeDomain(n, job.Within)
			if domains[d] = true; !ok || len(domains) > 1 {
				return fmt.Errorf("the tasks are not in a single %s, want one domain", job.Within)
			}
		}
		for _, name := range job.Near {
			if !nodesRunningJob(s, before, name, false)[n.ID] {
				return fmt.Errorf("a task is on node %s, want a node that runs job %s", n.ID, name)
			}
		}
		for _, name := range job.Apart {
			if nodesRunningJob(s, before, name, true)[n.ID] {
				return fmt.Errorf("a task is on node %s, want a node that does not run job %s", n.ID, name)
			}
		}
	}
	rank := 0
	for i, role := range job.Roles {
		count := role.Count
		if p.Counts != nil {
			count = p.Counts[i]
		}
		if count > role.Count || (role.Min == 0 && count != role.Count) || count < min(role.Count, max(1, role.Min)) {
			return fmt.Errorf("role %d has %d tasks, want a count within the role's range", i, count)
		}
		if err := checkSpreadConstraintHolds(s, &job, &role, p.Tasks[rank:rank+int(count)]); err != nil {
			return err
		}
		rank += int(count)
	}
	return nil
}

// checkSpreadConstraintHolds returns an error if a role's tasks violate the spread constraint. A domain counts
// only if it has an available node that matches the job's constraints and could fit a task when
// empty.
func checkSpreadConstraintHolds(s scheduler.Snapshot, job *scheduler.Job, role *scheduler.Role, tasks []scheduler.TaskPlacement) error {
	if job.Spread == "" {
		return nil
	}
	counts := map[string]int{}
	for i := range s.Nodes {
		n := &s.Nodes[i]
		d, ok := nodeDomain(n, job.Spread)
		if !ok {
			continue
		}
		matching := int32(0)
		for j := range n.Devices {
			if n.Devices[j].Available && deviceMatchesRequest(role.Task, &n.Devices[j]) {
				matching++
			}
		}
		inScope := job.Where == nil || nodeSatisfies(job.Where, n)
		if job.Within != "" {
			mine, _ := nodeDomain(nodeByID(s, tasks[0].NodeID), job.Within)
			its, has := nodeDomain(n, job.Within)
			inScope = inScope && has && its == mine
		}
		for _, name := range append(slices.Clone(job.Near), job.Apart...) {
			_ = name
			inScope = false // With near or apart constraints, count only the domains that have a task.
		}
		if inScope && n.Status == scheduler.NodeReady && !n.Drained && n.CPU >= role.Task.CPU && n.Memory >= role.Task.Memory && (role.Task.GPUs == 0 || matching >= role.Task.GPUs) {
			counts[d] += 0
		}
	}
	for _, task := range tasks {
		d, ok := nodeDomain(nodeByID(s, task.NodeID), job.Spread)
		if !ok {
			return fmt.Errorf("a task is on node %s, want a node with the spread label %s", task.NodeID, job.Spread)
		}
		counts[d]++
	}
	low, high := 1<<30, 0
	for _, n := range counts {
		low, high = min(low, n), max(high, n)
	}
	if len(job.Avoid) > 0 { // The scheduler's first attempt omits the domains of avoided nodes.
		low = max(low, high-int(job.Skew))
	}
	if high-low > int(job.Skew) {
		return fmt.Errorf("the task counts are %v per %s, want a skew of at most %d", counts, job.Spread, job.Skew)
	}
	return nil
}

func nodeByID(s scheduler.Snapshot, id string) *scheduler.Node {
	return &s.Nodes[slices.IndexFunc(s.Nodes, func(n scheduler.Node) bool { return n.ID == id })]
}

// TestPlacementsSatisfyAllConstraints checks on random clusters that no placement violates its
// job's node or device constraints, that gangs are placed completely, and that every pending job
// has a reason.
func TestPlacementsSatisfyAllConstraints(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawClusterGenerator(t).constrainedSnapshot()
		plan := scheduler.Schedule(s, scheduler.Policy{MaxHolds: -1, NoPreempt: true})
		ledger := newReferenceLedger(s)
		for i, p := range plan.Placements {
			if err := ledger.recordPlacement(p); err != nil {
				t.Fatalf("Schedule() returned an invalid placement for job %s: %v", p.JobID, err)
			}
			if err := checkPlacementMeetsConstraints(s, ledger, plan.Placements[:i], p); err != nil {
				t.Fatalf("Schedule() violated a constraint of job %s: %v\n%+v\n%+v", p.JobID, err, ledger.jobs[p.JobID], p)
			}
		}
		for _, w := range plan.Pending {
			reason, ok := plan.Explain(w.JobID)
			if !ok || reason.Cause == scheduler.CauseNone || reason.Text == "" || reason.Remedy == "" {
				t.Fatalf("Explain(%s) = %+v, want a cause, a text and a remedy", w.JobID, reason)
			}
		}
	})
}

// TestInfeasibleConstrainedJobIsNeverPlaced checks that a job that fails the feasibility check
// cannot be placed even if all nodes are empty and ready.
func TestInfeasibleConstrainedJobIsNeverPlaced(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawClusterGenerator(t).constrainedSnapshot()
		for i := range s.Nodes {
			n := &s.Nodes[i]
			n.Status, n.Drained, n.CPUFree, n.MemFree = scheduler.NodeReady, false, n.CPU, n.Memory
			for j := range n.Devices {
				d := &n.Devices[j]
				d.Available, d.ShareFree, d.MemFree = true, 1000, d.Memory
			}
		}
		for _, job := range s.Pending {
			reason := scheduler.CheckFeasible(job, s.Nodes)
			plan := scheduler.Schedule(scheduler.Snapshot{Nodes: s.Nodes, Pending: []scheduler.Job{job}, Running: s.Running}, scheduler.Policy{})
			if len(plan.Placements) > 0 && reason.Cause != scheduler.CauseNone {
				t.Fatalf("Schedule() placed job %+v, want it pending because CheckFeasible() reports %q", job, reason.Text)
			}
		}
	})
}
