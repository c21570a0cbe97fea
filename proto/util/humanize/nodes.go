package humanize

import "strings"

// maxNodesListed is the maximum number of nodes named for each cause of unavailability.
const maxNodesListed = 3

// UpgradeAgentsHint is the remedy for nodes whose agents are outdated.
const UpgradeAgentsHint = "upgrade llmos on the outdated nodes and restart their agents; to see the versions, run: llmos nodes"

// UnavailableNodes lists the nodes that accept no work, grouped by cause.
func UnavailableNodes(unreachable, drained, unfit, outdated []string) string {
	var parts []string
	for _, group := range []struct {
		names []string
		what  string
	}{{unreachable, "unreachable"}, {drained, "drained"}, {unfit, "unschedulable"}, {outdated, "running an outdated agent"}} {
		if n := len(group.names); n > 0 {
			parts = append(parts, TruncatedList(group.names, maxNodesListed)+" "+IsOrAre(n)+" "+group.what)
		}
	}
	return strings.Join(parts, ", ")
}

// UnavailableNodesHint returns a hint on how to make those nodes available again.
func UnavailableNodesHint(unreachable, drained, outdated []string) string {
	switch {
	case len(outdated) > 0:
		return UpgradeAgentsHint
	case len(unreachable)+len(drained) == 0:
		return "find the cause with llmos nodes; after you fix it, run: llmos repair NODE"
	case len(unreachable) == 0:
		return "to end the drain, run: llmos drain NODE --undo"
	}
	return "restart the agents; to see how long the nodes have been unreachable, run: llmos nodes"
}
