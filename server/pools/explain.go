package pools

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/scheduler"
	"llmos/server/schedulerinput"
)

// This file explains why a job that a pool could run is pending. The scheduler's own explanation covers
// only the nodes that exist.

// ExplainDryRun is like Manager.Explain for the job jobID in s, which has not been submitted.
func ExplainDryRun(st *state.State, s scheduler.Snapshot, policy scheduler.Policy, jobID string, spec *pb.JobSpec, x *pb.Explanation) *pb.Explanation {
	d := findDemand(st, s, policy, s.NowMS)
	return d.explain(st, jobID, spec, x, s.NowMS)
}

// StartsOnNewHosts reports whether the pools would add hosts on which the job jobID in s starts.
func StartsOnNewHosts(st *state.State, s scheduler.Snapshot, policy scheduler.Policy, jobID string) bool {
	d := findDemand(st, s, policy, s.NowMS)
	return d.awaitsHosts(jobID)
}

// awaitsHosts reports whether a job waits for new hosts. d may be nil.
func (d *demand) awaitsHosts(jobID string) bool { return d != nil && len(d.poolsByJob[jobID]) > 0 }

// explain returns x if no pool could run the job, and otherwise a modified copy.
func (d *demand) explain(st *state.State, jobID string, spec *pb.JobSpec, x *pb.Explanation, nowMS int64) *pb.Explanation {
	awaited := d.poolsByJob[jobID]
	var names, sizes, limits, problems []string
	for p := range st.Pools() {
		name := p.Spec.Name
		if !slices.Contains(awaited, name) && !d.fitsOneTask(p, spec) {
			continue
		}
		c := countHosts(st, p, nowMS)
		_, maxHosts := state.PoolLimits(p)
		names, limits = append(names, name), append(limits, "pool "+name+" at its maximum of "+humanize.Plural(maxHosts, "host"))
		sizes = append(sizes, fmt.Sprintf("pool %s has %s, of which %d are starting", name, humanize.Plural(c.all, "host"), c.starting))
		if problem := Problem(st, p, nowMS); problem != "" {
			problems = append(problems, "pool "+name+": "+problem)
		}
	}
	if len(names) == 0 || d.atMaximum == nil {
		return x
	}
	reason, blocked := d.atMaximum.Explain(jobID)
	if len(awaited)+len(problems) == 0 && !blocked {
		return x
	}
	x = proto.CloneOf(x)
	x.Blocker = nil
	x.Details = slices.Concat(sizes, []string{"on the current nodes: " + x.Reason}, x.Details)
	switch {
	case len(awaited) > 0:
		x.Reason, x.ExpectedStartMs = strings.Join(append([]string{"needs new hosts from pool " + strings.Join(awaited, " and pool ")}, problems...), "; "), 0
		x.Remedy = "the job starts when the hosts have joined; to see the hosts, run: llmos pool ls " + awaited[0]
	case len(problems) > 0:
		x.Reason, x.Remedy = strings.Join(problems, "; "), "ask an administrator to check the pool with: llmos pool ls "+names[0]
	default:
		x.Reason, x.Remedy = reason.Text+" (with "+strings.Join(limits, " and ")+")", reason.Remedy
	}
	return x
}

// fitsOneTask reports whether a host of a pool, as configured or as last seen, could run a task of the job.
func (d *demand) fitsOneTask(p *pb.Pool, spec *pb.JobSpec) bool {
	configured := schedulerinput.NodeWithShape(p.Spec)
	configured.TaskPlatform = d.platform
	nodes := []scheduler.Node{schedulerinput.EmptyNode(configured)}
	if p.Sample != nil {
		nodes = append(nodes, schedulerinput.EmptyNode(p.Sample))
	}
	where := schedulerinput.ExprFromProto(spec.GetPlacement().GetWhere())
	return slices.ContainsFunc(spec.GetRoles(), func(r *pb.RoleSpec) bool {
		task := scheduler.Job{Where: where, Roles: []scheduler.Role{{Count: 1, Task: schedulerinput.RequestFromRole(r)}}}
		return scheduler.CheckFeasible(task, nodes).Cause == scheduler.CauseNone
	})
}
