package schedulerinput

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
	"llmos/proto/taskconventions"
	"llmos/server/scheduler"
)

// labelNoNetworkIsolation marks nodes that cannot restrict a task's network access.
// labelNoContainerNetworkIsolation marks nodes that cannot restrict tasks that run in Docker or
// Podman. Operator-defined labels cannot have these keys.
const labelNoNetworkIsolation, labelNoContainerNetworkIsolation = "tasks reach every network", "tasks in containers reach every network"

var hasDockerOrPodman = &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: labelNoContainerNetworkIsolation}}

// labelIsolatesQueues marks nodes that can run the tasks of an isolated queue.
const labelIsolatesQueues = "isolates queues"

// These remedies apply when no node can enforce a queue's network policy or isolation.
const (
	agentRemedy     = "use another queue, or ask a cluster operator to add a node whose agent can enforce the queue's restrictions"
	containerRemedy = "use another queue, run the job without an image, or ask a cluster operator to add a node that runs images itself"

	multiTeamAgentRemedy     = "ask an administrator to fix the nodes that this command lists: llmos security check"
	multiTeamContainerRemedy = "run the job without an image, or ask a cluster operator to add a node that runs images itself"
)

// networkConstraints returns the node constraints needed to enforce a queue's network policy and
// isolation for a job.
func networkConstraints(rules state.QueueRules, spec *pb.JobSpec, sandbox imageSandbox) []scheduler.NodeExpr {
	all := isolationConstraints(rules, spec, sandbox)
	if rules.Network == pb.NetworkReach_NETWORK_REACH_ALL {
		return all
	}
	rule := "the agent can enforce the network policy of queue " + rules.NetworkFrom
	all = append(all, scheduler.NodeExpr{Not: &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: labelNoNetworkIsolation}},
		Description: rule + " (the agent must run as root, on Linux 4.18 or later)", Remedy: agentRemedy})
	if usesContainerRuntime(spec) {
		all = append(all, sandbox.orInSandbox(scheduler.NodeExpr{Not: hasDockerOrPodman,
			Description: rule + " in containers (only Apptainer supports this, not Docker or Podman)", Remedy: containerRemedy}))
	}
	return all
}

func isolationConstraints(rules state.QueueRules, spec *pb.JobSpec, sandbox imageSandbox) []scheduler.NodeExpr {
	if rules.Isolated == "" {
		return nil
	}
	queue := rules.Isolated
	nodeRemedy, imageRemedy := agentRemedy, containerRemedy
	if rules.MultiTeam { // every other queue is also isolated
		queue += ", as the setting " + state.MultiTeamSetting + " requires"
		nodeRemedy, imageRemedy = multiTeamAgentRemedy, multiTeamContainerRemedy
	}
	all := []scheduler.NodeExpr{{Match: &scheduler.LabelMatch{Key: labelIsolatesQueues},
		Description: "the agent can isolate queue " + queue + " (see llmos agent --check)", Remedy: nodeRemedy}}
	if usesContainerRuntime(spec) {
		all = append(all, sandbox.orInSandbox(scheduler.NodeExpr{Not: hasDockerOrPodman,
			Description: "images run with Apptainer, because Docker and Podman cannot isolate queue " + queue, Remedy: imageRemedy}))
	}
	if rules.IsolatedByDefault {
		for i := range all {
			all[i] = orTrustsQueue(all[i], state.JobQueue(spec))
		}
	}
	return all
}

// usesContainerRuntime reports whether a job has an image that Docker or Podman would run on a node
// that has either runtime.
func usesContainerRuntime(spec *pb.JobSpec) bool {
	return slices.ContainsFunc(spec.GetRoles(), needsContainerRuntime)
}

func needsContainerRuntime(r *pb.RoleSpec) bool {
	return r.GetImage() != "" && !taskconventions.IsImageFile(r.Image)
}

// clusterHostsCache caches the host addresses of all nodes for one state.
type clusterHostsCache struct {
	computedFrom *state.State
	addrs        map[bool][]string // by the result of rankaddr.SelectsInterface
}

func (c *clusterHostsCache) list(st *state.State, selectsInterface bool) []string {
	if c.computedFrom != st { // many tasks are sent from the same state
		*c = clusterHostsCache{computedFrom: st, addrs: map[bool][]string{}}
	}
	if c.addrs[selectsInterface] == nil {
		var hosts []string
		for n := range st.Nodes() {
			hosts = rankaddr.AppendTaskHosts(hosts, n, selectsInterface)
			hosts = append(hosts, rankaddr.Host(&pb.Node{Addr: n.Addr}))
		}
		c.addrs[selectsInterface] = sortedUniqueHosts(hosts)
	}
	return c.addrs[selectsInterface]
}

// ReachableHosts returns the hosts that task t may reach under a network policy. It returns nil if
// the policy allows all hosts.
func (e *PolicyEnforcer) ReachableHosts(st *state.State, t *pb.Task, reach pb.NetworkReach) []string {
	if reach == pb.NetworkReach_NETWORK_REACH_ALL {
		return nil
	}
	selectsInterface := rankaddr.SelectsInterface(st.Job(t.JobId).GetSpec())
	if reach == pb.NetworkReach_NETWORK_REACH_CLUSTER {
		return e.hosts.list(st, selectsInterface)
	}
	var own []string
	for other := range st.JobTasks(t.JobId, t.Epoch) {
		own = rankaddr.AppendTaskHosts(own, st.Node(other.NodeId), selectsInterface)
	}
	return sortedUniqueHosts(own)
}

func sortedUniqueHosts(hosts []string) []string {
	slices.Sort(hosts)
	return slices.DeleteFunc(slices.Compact(hosts), func(h string) bool { return h == "" })
}
