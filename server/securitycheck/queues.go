package securitycheck

import (
	"slices"

	"llmos/fsm/state"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

const (
	multiTeamFix     = "Turn on the defaults for several teams."
	multiTeamCommand = "llmos config set " + state.MultiTeamSetting + "=on"
)

func (r *report) checkQueues(f Facts) {
	r.add(rule{"queue-not-isolated", gap, "Queues are not isolated, so their tasks share /tmp, /dev/shm and local ports with other teams.", multiTeamFix},
		"queue", teamsWhere(f, func(q Queue) bool { return q.Rules.Isolated == "" }), multiTeamCommand)
	r.add(rule{"queue-no-priority-limit", gap, "Queues have no priority limit, so any member can preempt other teams' jobs.", multiTeamFix},
		"queue", teamsWhere(f, func(q Queue) bool { return q.Rules.PriorityMax == 0 }), multiTeamCommand)

	r.add(rule{"queue-nests-containers", gap, "Queues let tasks create user namespaces and mounts, which exposes more of the kernel to those tasks.",
		"Remove nested_containers from the queue file. Scripts can use srun --container-image instead."},
		"queue", teamsWhere(f, func(q Queue) bool { return q.Rules.NestedContainers }), "llmos queue apply FILE")

	open := teamsWhere(f, func(q Queue) bool { return !q.HasNetworkPolicy })
	r.add(rule{"queue-no-network-policy", note, "Queues have no network policy, so their tasks can connect to any address.",
		"If the jobs download nothing, set the policy cluster, which blocks the internet. To remove this note, use --network all."},
		"queue", open, commandForAll("llmos queue set {} --network cluster", open))

	sharing := teamsSharingUnixUser(f, exposesFiles)
	r.add(rule{"teams-share-unix-user", gap, "Teams run tasks as the same Unix user " +
		"on nodes that have allowed mounts, or a shared directory and no sandbox, so they can access each other's files.",
		"Create a Unix account for each team on all nodes, and set it on the team's queue. You can instead map each user with llmos user account."},
		"queue", sharing, commandForEach("llmos queue set {} --account ACCOUNT", sharing)...)
	others := teamsSharingUnixUser(f, func(n *pb.Node) bool { return !n.NoSharedFolder })
	others = slices.DeleteFunc(others, func(team string) bool { return slices.Contains(sharing, team) })
	r.add(rule{"teams-share-directory", note,
		"Teams use the shared directory as the same Unix user. The sandbox hides each job's directory, but no other files there.",
		"If the teams keep other files on that file system, give each team a Unix account."},
		"queue", others, commandForEach("llmos queue set {} --account ACCOUNT", others)...)

	r.add(rule{"queue-allows-root", gap, "Queues have root as their account or in run_as, so their members can run tasks as root on the nodes.",
		"In your queue file, replace root with an unprivileged account in these queues and their parents. Then stop the jobs that run as root."},
		"queue", namesWhere(f.Queues, func(q Queue) string { return q.Name }, allowsRoot), "llmos queue apply FILE")

	urgent := teamsWhere(f, func(q Queue) bool { return q.Rules.PriorityMax > limits.DefaultPriority })
	r.add(rule{"queue-high-priority", note, "Queues allow a priority above the default, so their jobs can preempt other teams' jobs.", "Lower the limit unless you intend this."},
		"queue", urgent, commandForAll("llmos queue set {} --priority-max normal", urgent))
	trusting := namesWhere(f.Nodes, nodeName, func(n *pb.Node) bool { return len(n.GetSandbox().GetTrustedQueues()) > 0 })
	r.add(rule{"node-trusts-queues", gap, "Agents run with --trust-queue, so tasks of those queues can run without isolation.",
		"Remove the flag from each agent's settings, and restart the agent."}, "node", trusting, "llmos agent config")
	if !f.MultiTeam {
		r.addForCluster(rule{"multi-team-off", note, "The setting " + state.MultiTeamSetting + " is off, so a new queue is not isolated and has no priority limit.", multiTeamFix}, multiTeamCommand)
	}
}

// allowsRoot reports whether a queue lets all its members run tasks as root.
func allowsRoot(q Queue) bool {
	if q.Rules.Account != "" {
		return isRoot(q.Rules.Account)
	}
	return slices.ContainsFunc(q.Rules.RunAs, isRoot)
}

// teamsWhere returns the top-level queues that contain a matching queue. A fix on the top-level queue
// also covers the child queues that the team adds later.
func teamsWhere(f Facts, matches func(Queue) bool) []string {
	return slices.Compact(slices.Sorted(slices.Values(namesWhere(f.Queues, func(q Queue) string { return q.Team }, matches))))
}

// exposesFiles reports whether llmos gives the tasks of one Unix user on a node access to the same files.
func exposesFiles(n *pb.Node) bool {
	return len(n.Folders) > 0 || !n.NoSharedFolder && !n.GetSandbox().GetFiles()
}

// teamsSharingUnixUser returns the teams that can use the same Unix account as another team on the matching
// nodes. Users' own accounts do not count.
func teamsSharingUnixUser(f Facts, matches func(*pb.Node) bool) []string {
	nodes := slices.DeleteFunc(slices.Clone(f.Nodes), func(n *pb.Node) bool { return !matches(n) })
	accounts := map[string][]string{} // by queue
	teams := map[string][]string{}    // by account
	for _, q := range f.Queues {
		accounts[q.Name] = sharedAccounts(q, nodes)
		for _, account := range accounts[q.Name] {
			if !slices.Contains(teams[account], q.Team) {
				teams[account] = append(teams[account], q.Team)
			}
		}
	}
	return teamsWhere(f, func(q Queue) bool {
		return slices.ContainsFunc(accounts[q.Name], func(account string) bool { return len(teams[account]) > 1 })
	})
}

// sharedAccounts returns the Unix accounts that a queue's tasks can use on nodes, other than users' own
// accounts.
func sharedAccounts(q Queue, nodes []*pb.Node) []string {
	var defaults []string
	for _, n := range nodes {
		serves := len(n.Queues) == 0 || slices.ContainsFunc(n.Queues, func(limit string) bool { return state.IsQueueWithin(q.Name, limit) })
		if serves && !slices.Contains(defaults, n.TaskUser) {
			defaults = append(defaults, n.TaskUser)
		}
	}
	switch {
	case len(defaults) == 0:
		return nil
	case q.Rules.Account != "":
		return []string{q.Rules.Account}
	case q.HasUnmappedUser:
		return append(defaults, q.Rules.RunAs...)
	}
	return q.Rules.RunAs
}
