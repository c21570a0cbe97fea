package schedulerinput

import (
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// hostInSite returns the record of a node that fits one task. The first letter of name is the network
// group, except that m stands for the main network and x for an outbound-only node without a group.
func hostInSite(name string) *pb.Node {
	n := &pb.Node{Id: name, Name: name, CpuMilli: 1000, MemoryBytes: 1 << 30, PortMin: 20000, PortMax: 20099}
	n.Labels = map[string]string{"zone": "lab"}
	if name[0] != 'm' {
		n.Unreached = "no route to host"
	}
	if name[0] != 'm' && name[0] != 'x' {
		n.NetworkGroup = name[:1]
	}
	return n
}

func gangOf(id string, count int32, within string) scheduler.Job {
	role := &pb.RoleSpec{Count: count, Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: 1 << 30}}
	job := JobFromSpec(&pb.JobSpec{Placement: &pb.PlacementSpec{Within: within}, Roles: []*pb.RoleSpec{role}})
	job.ID, job.Queue = id, ""
	return job
}

func withRepairClaim(job scheduler.Job, nodes ...string) scheduler.Job {
	job.Claim = &scheduler.Claim{Kind: scheduler.ClaimRepair, UntilMS: 1}
	for i, id := range nodes {
		job.Claim.Slots = append(job.Claim.Slots, scheduler.Slot{NodeID: id, CPU: 1000, Memory: 1 << 30, Place: int32(i + 1)})
	}
	return job
}

func TestGangStaysInOneNetwork(t *testing.T) {
	const task = "(1 CPU and 1 GiB of memory per task) on nodes that reach each other"
	elastic := gangOf("j", 4, "")
	elastic.Roles[0].Min = 2
	for _, c := range []struct {
		name, nodes string
		jobs        []scheduler.Job
		want        string
	}{
		{"two sites", "a1 b1 a2 b2", []scheduler.Job{gangOf("j", 2, ""), gangOf("k", 2, "")}, "a1 a2; b1 b2"},
		{"two sites in one zone", "a1 b1 a2 b2", []scheduler.Job{gangOf("j", 2, "zone"), gangOf("k", 2, "zone")}, "a1 a2; b1 b2"},
		{"the main network first", "a1 a2 m1 m2 m3", []scheduler.Job{gangOf("j", 2, "")}, "m1 m2"},
		{"a small main network", "a1 a2 m1 x1 x2", []scheduler.Job{gangOf("j", 2, "")}, "a1 a2"},
		{"an elastic gang", "a1 a2 a3 b1 m1", []scheduler.Job{elastic}, "a1 a2 a3"},
		{"a repair", "a1 b1 b2 m1", []scheduler.Job{withRepairClaim(gangOf("j", 2, ""), "b2")}, "b1 b2"},
		{"a repair in a full site", "a1 b1 b2", []scheduler.Job{withRepairClaim(gangOf("j", 2, ""), "a1")}, "b1 b2"},
		{"a claim in two sites", "a1 b1 b2", []scheduler.Job{withRepairClaim(gangOf("j", 2, ""), "a1", "b1")}, "b1 b2"},
		{"a spare", "a1 b2 m1", []scheduler.Job{RequireNetworkOf(gangOf("j", 1, ""), hostInSite("b1"))}, "b2"},
		{"a spare in the main network", "a1 m2", []scheduler.Job{RequireNetworkOf(gangOf("j", 1, ""), hostInSite("m1"))}, "m2"},
		{"a replica that is a gang", "a1 b1 b2 b3 m1", []scheduler.Job{WithReplica(gangOf("j", 1, ""), gangOf("r", 2, ""))}, "b1 b2 b3"},
		{"small sites", "a1 a2 b1 m1", []scheduler.Job{gangOf("j", 3, "zone")},
			"needs 3 tasks " + task + " within one zone, but the largest such group (a1, a2) fits only 2"},
		{"a busy site", "a1 a2 b1 m1", []scheduler.Job{gangOf("j", 2, ""), gangOf("k", 2, "")},
			"a1 a2; needs 2 tasks " + task + ", but the best such group (m1) has free capacity for 1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var nodes []scheduler.Node
			for name := range strings.FieldsSeq(c.nodes) {
				nodes = append(nodes, EmptyNode(hostInSite(name)))
			}
			snapshot := scheduler.Snapshot{Nodes: nodes, Pending: WithReachabilityConstraints(c.jobs, nodes)}
			plan := scheduler.Schedule(snapshot, scheduler.Policy{})
			var results []string
			for _, job := range c.jobs {
				results = append(results, describeOutcome(plan, job.ID))
			}
			if got := strings.Join(results, "; "); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

// describeOutcome returns the sorted nodes of a job, or the reason for which the job is pending.
func describeOutcome(plan *scheduler.Plan, id string) string {
	for _, p := range plan.Placements {
		if p.JobID != id {
			continue
		}
		var nodes []string
		for _, task := range p.Tasks {
			nodes = append(nodes, task.NodeID)
		}
		slices.Sort(nodes)
		return strings.Join(nodes, " ")
	}
	reason, _ := plan.Explain(id)
	return reason.Text
}
