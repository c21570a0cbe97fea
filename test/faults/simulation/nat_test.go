//go:build !race

package simulation

import (
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/netgroup"
)

// This file moves the hosts behind NAT routers. The random load assumes that a gang can use all nodes,
// so the move happens after that load.

// moveToSite restarts the agent with an address behind the router of a site.
func (n *node) moveToSite(site int) {
	n.stopAgent()
	n.c.Logf("move-to-site %s %d", n.id, site)
	n.site = site
	n.startAgent()
}

// addSiteAddress makes the inventory of a node behind NAT outbound only.
func (n *node) addSiteAddress(inventory *pb.Node) {
	if n.site != 0 {
		inventory.Addr = fmt.Sprintf("%s.site%d:7300", n.id, n.site)
		inventory.Unreached = "no route to host"
	}
}

// Reaches implements Prober.
func (n *node) Reaches(probe *pb.NetworkProbe) bool {
	other := n.c.nodeByID(probe.NodeId)
	return other.site == n.site && other.agent != nil
}

// checkGangsStayInOneSite fails if a plan puts the tasks of a gang in two sites.
func (c *cluster) checkGangsStayInOneSite(before *state.State, plan *pb.ApplyPlan) {
	for _, gang := range plan.GetGangs() {
		first := before.Node(gang.Tasks[0].NodeId)
		for _, task := range gang.Tasks {
			if other := before.Node(task.NodeId); other != nil && first != nil && siteOfAddr(other) != siteOfAddr(first) {
				c.Failf("job %s was placed on %s and %s", gang.JobId, first.Addr, other.Addr)
			}
		}
	}
}

func siteOfAddr(n *pb.Node) string { return n.Addr[len(n.Id):] }

// checkGangsBehindNAT runs gangs on two sites while agents restart, hosts move and the leader changes.
func (c *cluster) checkGangsBehindNAT() {
	for service := range c.State().Services() {
		c.commitText(`stop_job {job_id: %q}`, service.Id)
	}
	for range 4 {
		c.addNode("")
	}
	hosts := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n.destroyed || n.poolHost != "" })
	for i, n := range hosts {
		n.moveToSite(1 + i%2)
	}
	var jobs []string
	for range 4 {
		jobs = append(jobs, c.users.submit("ada", "gang", "count: 2, resources: {gpus: 2}"))
		for range c.Rand.IntN(100) {
			c.tick()
		}
		switch n := Pick(c.World, hosts...); c.Rand.IntN(3) {
		case 0:
			c.loseLeader()
			c.electLeader()
		case 1:
			n.moveToSite(n.site)
		case 2:
			n.moveToSite(3 - n.site)
		}
	}
	hasStarted := func(id string) bool { return c.State().Job(id) == nil || c.State().Job(id).Epoch > 0 }
	isSettled := func() bool { return groupsMatchSites(c.State(), hosts) && all(jobs, hasStarted) }
	for end := c.Now() + 10*netgroup.CheckInterval; !isSettled(); {
		if c.Now() > end {
			c.Failf("the groups differ from the sites, or a gang has not started\n%s", c.DescribeJobs())
		}
		for range time.Second / TickInterval {
			c.tick()
		}
	}
}

// groupsMatchSites reports whether the stored groups are the sites.
func groupsMatchSites(st *state.State, hosts []*node) bool {
	return all(hosts, func(a *node) bool {
		group := st.Node(a.id).GetNetworkGroup()
		return group != "" && all(hosts, func(b *node) bool { return (a.site == b.site) == (group == st.Node(b.id).GetNetworkGroup()) })
	})
}

func all[T any](list []T, holds func(T) bool) bool {
	return !slices.ContainsFunc(list, func(v T) bool { return !holds(v) })
}
