package securitycheck

import (
	"cmp"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

const restartAgent = "Stop the agent on each node, and start it with this command. "

// sandboxRule is one reason why a node has no complete sandbox.
type sandboxRule struct {
	rule
	reason  string // for `llmos nodes` and `llmos status`
	command string
	matches func(*pb.Node) bool
}

// sandboxRules lists the most basic problem first.
var sandboxRules = []sandboxRule{
	{rule{"sandbox-unknown", gap, "Nodes do not report their sandbox, because the agent is from an earlier release or the upgrade is not finished.",
		"Finish the upgrade of the servers. Then install the current release on each node, and restart its agent."},
		"the agent does not report a sandbox", "sudo systemctl restart llmos-agent",
		func(n *pb.Node) bool { return n.Sandbox == nil }},
	{rule{"agent-not-root", gap, "Agents run without root, so their tasks have no sandbox.",
		"Stop the agent on each node, and start it as root with its current data directory. USER must be an unprivileged Unix user."},
		"the agent does not run as root", "sudo llmos agent --data-dir DIR --user USER --save",
		func(n *pb.Node) bool { return n.Sandbox != nil && !n.Sandbox.RootAgent }},
	{rule{"sandbox-disabled", gap, "Agents run with --no-landlock, so tasks can access each other's files and processes.",
		restartAgent + "Also remove the flag from the agent's startup script."},
		"the agent runs with --no-landlock", "llmos agent --no-landlock=false --save",
		func(n *pb.Node) bool { return n.Sandbox.GetDisabled() }},
	{rule{"tasks-run-as-root", gap, "Nodes run tasks as root by default, and the sandbox does not restrict root.",
		restartAgent + "USER must be an unprivileged Unix user."},
		"tasks run as root", "llmos agent --user USER --save",
		func(n *pb.Node) bool { return state.IsSameAccount(n.TaskUser, state.RootAccount) }},
	incompleteSandbox("files", "hide other jobs' files", func(n *pb.Node) bool { return n.Sandbox.Files }),
	incompleteSandbox("processes", "protect other jobs' processes", func(n *pb.Node) bool { return n.Sandbox.Processes && n.Sandbox.Signals }),
	incompleteSandbox("system-calls", "filter system calls", func(n *pb.Node) bool { return n.Sandbox.SystemCalls }),
	incompleteSandbox("devices", "restrict tasks to their GPUs", func(n *pb.Node) bool { return n.Sandbox.Devices || len(n.Devices) == 0 }),
}

const checkHostFix = "Run this command on each node to see the cause. Fix the host, and restart the agent."

// incompleteSandbox returns the rule for a protection that a correctly configured agent cannot
// provide on its host.
func incompleteSandbox(id, protection string, has func(*pb.Node) bool) sandboxRule {
	return sandboxRule{rule{"sandbox-lacks-" + id, gap, "The sandbox of nodes cannot " + protection + ".", checkHostFix},
		"the host cannot " + protection, "sudo llmos agent --check", func(n *pb.Node) bool { return isSandboxEnabled(n) && !has(n) }}
}

func isSandboxEnabled(n *pb.Node) bool { return n.Sandbox.GetRootAgent() && !n.Sandbox.Disabled }

// SandboxProblem returns why a node's sandbox is missing or incomplete, or "" if the node has a sandbox.
func SandboxProblem(n *pb.Node) string {
	for i := range sandboxRules {
		if sandboxRules[i].matches(n) {
			return sandboxRules[i].reason
		}
	}
	return ""
}

// CountSandboxProblems returns the number of nodes for each result of SandboxProblem other than "".
func CountSandboxProblems(st *state.State) map[string]int32 {
	counts := map[string]int32{}
	for n := range st.Nodes() {
		if problem := SandboxProblem(n); problem != "" {
			counts[problem]++
		}
	}
	return counts
}

func nodeName(n *pb.Node) string { return cmp.Or(n.Name, n.Id) }

func (r *report) checkNodes(f Facts) {
	add := func(broken rule, matches func(*pb.Node) bool, commands ...string) {
		r.add(broken, "node", namesWhere(f.Nodes, nodeName, matches), commands...)
	}
	for _, s := range sandboxRules {
		add(s.rule, s.matches, s.command)
	}
	isAway := func(n *pb.Node) bool { return n.State != pb.NodeState_NODE_STATE_READY }
	add(rule{"node-unreachable", gap, "Nodes are unreachable, so their current settings are unknown.", "Start the agent on each node. If a host is permanently gone, remove its node."},
		isAway, "llmos nodes rm NODE --revoke")

	add(rule{"tasks-run-as-server-user", gap, "Nodes run tasks on a server's host as the server's Unix user, so a task can read the cluster's private keys.",
		"Move the server or the agent to another host, or start the agent with another Unix user."},
		func(n *pb.Node) bool {
			return slices.ContainsFunc(f.Status.GetServers(), func(s *pb.ServerStatus) bool {
				return isOnHost(n, s.Security) && state.IsSameAccount(n.TaskUser, s.Security.UnixUser)
			})
		}, "llmos agent --user USER --save")
	add(rule{"agent-on-server-host", note, "Nodes share a host with a server, so a task that escapes its sandbox can control the cluster.",
		"Run the servers on hosts that run no tasks. To stop new tasks on a node, drain the node."},
		func(n *pb.Node) bool {
			return slices.ContainsFunc(f.Status.GetServers(), func(s *pb.ServerStatus) bool { return isOnHost(n, s.Security) })
		}, "llmos drain NODE")
	add(rule{"node-cannot-enforce-queue-rules", note, "Nodes cannot isolate queues or enforce a network policy, so the scheduler keeps the jobs of such queues off these nodes.", checkHostFix},
		func(n *pb.Node) bool { return isSandboxEnabled(n) && !(n.IsolatesQueues && n.BoundsNetwork) }, "sudo llmos agent --check")
	add(rule{"abstract-sockets-shared", note, "Tasks can connect to other jobs' abstract Unix sockets.", "Upgrade the nodes to Linux 6.12 or later, with Landlock enabled."},
		func(n *pb.Node) bool { return isSandboxEnabled(n) && !n.Sandbox.AbstractSockets })
}

// isOnHost reports whether a node runs on a server's host. Boot IDs take precedence, because several
// hosts can have the same name.
func isOnHost(n *pb.Node, server *pb.ServerSecurity) bool {
	if n.BootId != "" && server.GetBootId() != "" {
		return n.BootId == server.BootId
	}
	return n.Host != "" && n.Host == server.GetHost()
}
