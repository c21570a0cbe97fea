package controller

import (
	"strconv"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
	"llmos/server/netgroup"
	"llmos/server/scheduler"
	"llmos/server/schedulerinput"
)

// This file keeps Node.network_group up to date. Package netgroup decides the groups, the agents run
// its probes, and each node's registration stores the result.

// NetworkProbeDone delivers the result of a probe that an agent has run.
type NetworkProbeDone struct {
	NodeID  string
	Session uint64
	Result  *pb.NetworkProbeResult
}

func (NetworkProbeDone) isEvent() {}

// networkGroupLoop sends the probes that are due, and registers the nodes whose group has changed.
type networkGroupLoop struct{}

func (networkGroupLoop) run(c *Controller) {
	output := c.networks.Advance(c.now)
	for _, p := range output.Probes {
		if s := c.sessions[p.From]; s != nil {
			probe := &pb.NetworkProbe{Id: p.ID, NodeId: p.To.ID, Addr: p.To.Addr}
			c.sendToAgent(s, &pb.ServerMessage{Message: &pb.ServerMessage_NetworkProbe{NetworkProbe: probe}})
		}
	}
	for _, id := range output.Moved {
		if s := c.sessions[id]; s != nil && s.inventory != nil {
			c.reportInventory(s, s.inventory)
		}
	}
}

func (networkGroupLoop) nextWakeup(c *Controller) time.Duration {
	return earliestAfter(c.now, c.networks.NextWakeup())
}

func (c *Controller) newNetworkGroupID(founder string) string {
	return founder + "-" + strconv.FormatInt(c.wallClockMS(), 36)
}

func (c *Controller) handleNetworkProbeResult(ev NetworkProbeDone) {
	if c.currentSession(ev.NodeID, ev.Session) != nil {
		c.networks.HandleResult(ev.NodeID, ev.Result.GetId(), ev.Result.GetReached(), c.now)
	}
}

// trackNetworkGroup passes the latest inventory of a session to the tracker. A host keeps its stored
// group unless it has rebooted or has another address, because it may then be on another network.
func (c *Controller) trackNetworkGroup(s *session) {
	n := s.inventory
	if !rankaddr.CanJoinNetworkGroup(n) {
		c.networks.Remove(s.node)
		return
	}
	storedGroup := ""
	if stored := c.st.Node(s.node); stored.GetAddr() == n.Addr && stored.GetBootId() == n.BootId {
		storedGroup = stored.GetNetworkGroup()
	}
	c.networks.Add(netgroup.Member{ID: s.node, Addr: n.Addr, PublicHost: s.sourceHost, Zone: n.Labels["zone"]}, storedGroup)
}

// syncNetworkGroup handles a changed node record. An unreachable node must not represent its group,
// although its session can stay open for a while.
func (c *Controller) syncNetworkGroup(id string) {
	s, stored := c.sessions[id], c.st.Node(id)
	if s == nil || s.phase == phaseRegistering {
		return
	}
	if stored.GetState() != pb.NodeState_NODE_STATE_READY {
		c.networks.Remove(id)
		return
	}
	c.trackNetworkGroup(s)
	if stored.NetworkGroup != c.networks.Group(id) {
		c.reportInventory(s, s.inventory)
	}
}

// withNetworkGroup returns n with the given group. It does not modify n, which may be nil.
func withNetworkGroup(n *pb.Node, group string) *pb.Node {
	if n.GetNetworkGroup() == group {
		return n
	}
	n = state.CopyNode(n)
	n.NetworkGroup = group
	return n
}

// placeSpareNearGang limits a spare to the nodes that reach the ranks of its gang.
func (c *Controller) placeSpareNearGang(record *pb.Job, job *scheduler.Job) {
	owner := state.JobOwner(record)
	if owner.Relation != state.Spare {
		return
	}
	for t := range c.st.JobTasks(owner.JobID, c.st.Job(owner.JobID).GetEpoch()) {
		if n := c.st.Node(t.NodeId); n != nil {
			*job = schedulerinput.RequireNetworkOf(*job, n)
			return
		}
	}
}
