package schedulerinput

import (
	"fmt"
	"maps"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// labelQueueLimit marks nodes that are limited to queues. Such a node also has one label for each
// of its queues; see allowedQueueLabel.
const labelQueueLimit = "limited to queues"

func allowedQueueLabel(queue string) string { return labelQueueLimit + " " + queue }

// setQueueLimitLabels sets the labels that describe a node's queue limit. It deletes labels of the
// same form that the agent has reported.
func setQueueLimitLabels(n *pb.Node, labels map[string]string) {
	maps.DeleteFunc(labels, func(key, _ string) bool { return strings.HasPrefix(key, labelQueueLimit) })
	for _, queue := range n.Queues {
		labels[labelQueueLimit], labels[allowedQueueLabel(queue)] = "", ""
	}
}

// queueLimitCache caches each queue's constraints for one version of the node table.
type queueLimitCache struct {
	computedFrom *state.State
	byQueue      map[string][]scheduler.NodeExpr
}

// constraints returns the node constraints that keep a queue's jobs off the nodes that are limited
// to other queues. The caller must not modify the result.
func (c *queueLimitCache) constraints(st *state.State, queue string) []scheduler.NodeExpr {
	if c.computedFrom == nil || !st.SameNodes(c.computedFrom) {
		c.byQueue = map[string][]scheduler.NodeExpr{}
	}
	c.computedFrom = st
	all, known := c.byQueue[queue]
	if !known {
		all = queueLimitConstraints(st, queue)
		c.byQueue[queue] = all
	}
	return all
}

// queueLimitConstraints returns nil if every node allows the queue.
func queueLimitConstraints(st *state.State, queue string) []scheduler.NodeExpr {
	var excluded []*pb.Node
	for n := range st.Nodes() {
		if !state.NodeAllowsQueue(n, queue) {
			excluded = append(excluded, n)
		}
	}
	if len(excluded) == 0 {
		return nil
	}
	allowed := []scheduler.NodeExpr{{Not: &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: labelQueueLimit}}}}
	for above := queue; above != ""; above = state.QueueParent(above) {
		allowed = append(allowed, scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: allowedQueueLabel(above)}})
	}
	example := fmt.Sprintf("node %s is limited to %s", excluded[0].Name, strings.Join(excluded[0].Queues, ", "))
	if len(excluded) > 1 {
		example = fmt.Sprintf("%d nodes are limited to other queues; for example, %s", len(excluded), example)
	}
	return []scheduler.NodeExpr{{Any: allowed, Description: fmt.Sprintf("the join token allows queue %s (%s)", queue, example),
		Remedy: "use another queue, or ask a cluster operator to add a node for queue " + queue}}
}
