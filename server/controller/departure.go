package controller

import (
	"strings"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/removal"
	"llmos/proto/util/humanize"
)

// This file handles nodes whose hosts are about to shut down. Such a node is drained, so the timers
// evict its attempts and the replication plan copies its content.

// sendDepartureProgress tells the departing nodes whose progress has changed what has not left them yet.
func (c *Controller) sendDepartureProgress() {
	for {
		id, ok := c.planner.TakeChangedDeparture()
		if !ok {
			return
		}
		s := c.sessions[id]
		if s == nil || s.phase != phaseLive || c.st.Node(id).GetDeparture() == nil {
			continue
		}
		if p := c.departureProgress(id); !proto.Equal(p, s.departure) {
			s.departure = p
			c.sendToAgent(s, &pb.ServerMessage{Message: &pb.ServerMessage_Departure{Departure: p}})
		}
	}
}

// departureProgress returns the progress of a node's departure. An agent reports a task's end after
// the task's last checkpoint, so a node without live tasks has no checkpoints that the state lacks.
func (c *Controller) departureProgress(id string) *pb.DepartureProgress {
	node := c.st.Node(id)
	loss := c.planner.Content().RemovalLoss(node)
	p := &pb.DepartureProgress{DeadlineMs: node.GetDeparture().GetDeadlineMs(), Tasks: loss.Tasks, NoTarget: !c.planner.HasNodeInService()}
	toCopy := removal.DescribeMovingData(loss)
	if loss.StoredContent != nil && !p.NoTarget {
		toCopy = append(toCopy, humanize.Content(loss.StoredContent))
	}
	p.ToCopy = strings.Join(toCopy, "; ")
	p.Stays = strings.Join(removal.DescribeStayingData(loss), "; ")
	p.NoTarget = p.NoTarget && !loss.LogsUnchecked // the agent must count its logs first
	return p
}
