package controller

import (
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/removal"
	"llmos/proto/util/humanize"
)

// This file handles nodes whose hosts are about to shut down. Such a node is drained, so the timers
// evict its attempts and the replication plan copies its content.

// trackDeparture updates the set of departing nodes after a node's record has changed.
func (c *Controller) trackDeparture(id string) {
	k := &c.replication
	departs := c.st.Node(id).GetDeparture() != nil
	switch {
	case departs == k.departing[id]:
		return
	case !departs:
		delete(k.departing, id)
	case k.departing == nil:
		k.departing = map[string]bool{id: true}
	default:
		k.departing[id] = true
	}
	k.stale = true
}

// sendDepartureProgress tells each departing node what has not left the node yet.
func (c *Controller) sendDepartureProgress() {
	if len(c.replication.departing) == 0 {
		return
	}
	for _, id := range slices.Sorted(maps.Keys(c.replication.departing)) {
		s := c.sessions[id]
		if s == nil || s.phase != phaseLive || s.departureIndex == c.st.Index() {
			continue
		}
		s.departureIndex = c.st.Index()
		if p := departureProgress(c.st, id); !proto.Equal(p, s.departure) {
			s.departure = p
			c.sendToAgent(s, &pb.ServerMessage{Message: &pb.ServerMessage_Departure{Departure: p}})
		}
	}
}

// departureProgress returns the progress of a node's departure. An agent reports a task's end after
// the task's last checkpoint, so a node without live tasks has no checkpoints that st lacks.
func departureProgress(st *state.State, id string) *pb.DepartureProgress {
	node := st.Node(id)
	loss := st.RemovalLoss(node)
	p := &pb.DepartureProgress{DeadlineMs: node.GetDeparture().GetDeadlineMs(), Tasks: loss.Tasks, NoTarget: true}
	for n := range st.Nodes() {
		if state.IsNodeInService(n) {
			p.NoTarget = false
			break
		}
	}
	toCopy := removal.DescribeMovingData(loss)
	if loss.StoredContent != nil && !p.NoTarget {
		toCopy = append(toCopy, humanize.Content(loss.StoredContent))
	}
	p.ToCopy = strings.Join(toCopy, "; ")
	p.Stays = strings.Join(removal.DescribeStayingData(loss), "; ")
	p.NoTarget = p.NoTarget && !loss.LogsUnchecked // the agent must count its logs first
	return p
}

// artifactReplicationNodes returns the nodes from which to plan artifact replicas. A departing node
// counts as in service until its tasks have ended. A node fetches one replica at a time, so a large
// artifact would otherwise delay the tasks' last checkpoints.
func (c *Controller) artifactReplicationNodes(eligible replicationNodes) replicationNodes {
	for _, id := range eligible.departing {
		if c.st.LiveTaskCount(id) > 0 {
			at, _ := slices.BinarySearch(eligible.targets, id)
			eligible.targets = slices.Insert(slices.Clone(eligible.targets), at, id)
		}
	}
	return eligible
}
