package controller

import (
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

const (
	// maxEphemeralGrace is the longest time that a new leader waits before it removes ephemeral
	// nodes. No node could reconnect while the cluster had no leader.
	maxEphemeralGrace = 10 * time.Minute
	// maxNodeRemovals is the maximum number of nodes that one proposal removes.
	maxNodeRemovals = 128
)

// removeExpiredNodes returns the commands that remove the ephemeral nodes that are due. The state
// machine repeats the check, because a node can reconnect or a copy can be lost in the meantime.
func (c *Controller) removeExpiredNodes() (commands []*pb.Command) {
	retention := time.Duration(state.EphemeralRetentionMS(c.st.SchedulerConfig())) * time.Millisecond
	if retention < 0 || c.st.Cluster().GetPaused() || c.now < c.liveness.graceStart+min(retention, maxEphemeralGrace) {
		return nil
	}
	now := c.wallClockMS()
	for n := range c.st.Nodes() {
		// The time is checked first, because NodeExpiry reads all content of the node.
		if now < n.StateSinceMs+retention.Milliseconds() || c.sessions[n.Id] != nil || !c.st.NodeExpiry(n).IsDue(now) {
			continue
		}
		commands = append(commands, &pb.Command{Op: &pb.Command_RemoveNode{RemoveNode: &pb.RemoveNode{NodeId: n.Id, Expired: true}}})
		if len(commands) == maxNodeRemovals {
			break
		}
	}
	return commands
}
