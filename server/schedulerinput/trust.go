package schedulerinput

import (
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// This file keeps the jobs of members off the nodes that cannot contain them, unless the node's agent
// trusts the job's queue.

// labelRunsAsAgentUser marks nodes whose agent runs without root. Their tasks can read the files and the
// credentials of the agent's user.
const labelRunsAsAgentUser = "tasks run as the agent's user"

func trustedQueueLabel(queue string) string { return "trusts queue " + queue }

func setTrustLabels(n *pb.Node, labels map[string]string) {
	if n.Sandbox != nil && !n.Sandbox.RootAgent {
		labels[labelRunsAsAgentUser] = ""
	}
	for _, queue := range n.GetSandbox().GetTrustedQueues() {
		labels[trustedQueueLabel(queue)] = ""
	}
}

// orTrustsQueue returns a constraint that also accepts the nodes that trust a queue.
func orTrustsQueue(constraint scheduler.NodeExpr, queue string) scheduler.NodeExpr {
	choices := []scheduler.NodeExpr{
		{Match: constraint.Match, Not: constraint.Not, Any: constraint.Any},
		{Match: &scheduler.LabelMatch{Key: trustedQueueLabel(state.TrustsAllQueues)}},
	}
	for above := queue; above != ""; above = state.QueueParent(above) {
		choices = append(choices, scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: trustedQueueLabel(above)}})
	}
	remedy := constraint.Remedy + "; to accept the risk on a node, start its agent with --trust-queue " + queue
	return scheduler.NodeExpr{Any: choices, Description: constraint.Description, Remedy: remedy}
}

// rootAgentConstraint returns the constraint for a job that lacks the rights of a cluster operator.
func rootAgentConstraint(queue string) scheduler.NodeExpr {
	return orTrustsQueue(scheduler.NodeExpr{
		Not:         &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: labelRunsAsAgentUser}},
		Description: "the agent runs as root, because a task could otherwise read the files of the agent's user",
		Remedy:      "ask a cluster operator to start the agents as root with --user",
	}, queue)
}

// IsolatedQueue returns the queue for which a node isolates a task of queue, or "" for no
// isolation. A node that trusts the queue is exempt only from security.multi_team, and only if it cannot comply.
func IsolatedQueue(rules state.QueueRules, queue string, a *pb.Assignment, n *pb.Node) string {
	runsInContainer := needsContainerRuntime(a.Role) && a.ImageContent == nil && n.GetEngine().GetSocket() != ""
	canIsolate := n.GetIsolatesQueues() && !runsInContainer
	if rules.IsolatedByDefault && !canIsolate && state.NodeTrustsQueue(n, queue) {
		return ""
	}
	return rules.Isolated
}
