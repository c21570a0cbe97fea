package jobreport

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
)

// This file describes the network between the nodes of a job.

const (
	maxNetworkSentences = 5
	maxNetworkNodeNames = 3
)

// placedRole is a role with a task on a node.
type placedRole struct {
	node *pb.Node
	role *pb.RoleSpec
	own  *pb.TaskNetwork // see Task.network; may be nil
}

// network returns the interfaces, the problem and the RDMA settings of the role's tasks.
func (p placedRole) network() *pb.TaskNetwork { return cmp.Or(p.own, p.node.GetTaskNetwork()) }

// unreportedInterface returns the role's own interface, if no task has reported what that setting selects.
func (p placedRole) unreportedInterface() string {
	if p.own != nil {
		return ""
	}
	return p.role.GetEnv()[taskconventions.EnvNCCLInterface]
}

// setting returns the value of an RDMA variable, and who has set it.
func (p placedRole) setting(name string) (value, source string) {
	if value, isSet := p.role.GetEnv()[name]; isSet {
		return value, "the job"
	}
	value = p.network().GetRdmaSettings()[name]
	if value != p.node.GetTaskNetwork().GetRdmaSettings()[name] {
		return value, "an NCCL configuration file"
	}
	return value, "the node"
}

// ExplainNetwork adds the interfaces and RDMA devices of a job on several nodes to x. The job's services count
// as part of the job. For a task with its node's defaults, the description follows the node's current report.
func ExplainNetwork(st *state.State, job *pb.Job, x *pb.Explanation) {
	placed := placedRoles(st, job)
	if !slices.ContainsFunc(placed, func(p placedRole) bool { return p.node != placed[0].node }) {
		return
	}
	usesGPUs := func(p placedRole) bool { return p.role.GetResources().GetGpus() > 0 }
	hasRDMA := slices.ContainsFunc(placed, func(p placedRole) bool { return usesGPUs(p) && len(p.node.GetTaskNetwork().GetRdmaDevices()) > 0 })
	var networks, warnings nodeGroups
	for _, p := range placed {
		if p.node.TaskNetwork == nil { // the node has not reported its network
			continue
		}
		networks.add(describeNetwork(p), p.node)
		if network := p.network(); network.Problem != "" && p.unreportedInterface() == "" {
			warnings.add(network.Problem+"; "+network.Remedy, p.node)
		}
		if problem := findRDMAProblem(p); problem != "" && hasRDMA && usesGPUs(p) {
			warnings.add("the job's nodes have RDMA, but NCCL cannot use all of it, because "+problem, p.node)
		}
	}
	x.Network = networks.sentences()
	x.NetworkWarnings = warnings.sentences()
}

// placedRoles returns the roles and nodes of the job's latest attempt, and of the replicas of its services.
func placedRoles(st *state.State, job *pb.Job) (all []placedRole) {
	jobs := []*pb.Job{job}
	for _, service := range st.OwnedServices(job) {
		for replica := range st.Replicas(service.Id) {
			if state.IsActiveReplica(replica) {
				jobs = append(jobs, replica)
			}
		}
	}
	seen := map[placedRole]bool{}
	for _, j := range jobs {
		for task := range st.JobTasks(j.Id, j.Epoch) {
			i := slices.IndexFunc(j.Spec.GetRoles(), func(role *pb.RoleSpec) bool { return role.Name == task.Role })
			node := st.Node(task.NodeId)
			if i < 0 || node == nil {
				continue
			}
			p := placedRole{node: node, role: j.Spec.Roles[i]}
			if !seen[p] {
				seen[p] = true
				p.own = task.Network
				all = append(all, p)
			}
		}
	}
	return all
}

func describeNetwork(p placedRole) string {
	var names []string
	for _, i := range p.network().Interfaces {
		names = append(names, i.Name)
	}
	text := fmt.Sprintf("interface %s, from %s", cmp.Or(strings.Join(names, ", "), "none"), p.network().Source)
	if own := p.unreportedInterface(); own != "" {
		text = fmt.Sprintf("interface %s, from the job", own)
	}
	network := p.node.TaskNetwork
	if len(network.RdmaDevices) == 0 {
		return text + "; no RDMA devices"
	}
	text += "; RDMA devices " + strings.Join(network.RdmaDevices, ", ")
	if adapters, source := p.setting(taskconventions.EnvNCCLAdapters); adapters != "" {
		text += fmt.Sprintf(", of which %s selects %s", source, adapters)
	}
	return text
}

// findRDMAProblem returns why NCCL in a task cannot use the RDMA devices of its node, or "".
func findRDMAProblem(p placedRole) string {
	network := p.node.TaskNetwork
	if len(network.RdmaDevices) == 0 {
		return "this node has no active RDMA port"
	}
	if value, source := p.setting(taskconventions.EnvNCCLDisableRDMA); value != "" && value != "0" {
		return source + " sets " + taskconventions.EnvNCCLDisableRDMA
	}
	if value, source := p.setting(taskconventions.EnvNCCLTransport); strings.EqualFold(value, "Socket") {
		return source + " sets " + taskconventions.EnvNCCLTransport + "=Socket"
	}
	if p.role.GetImage() != "" { // an image has its own libraries
		return network.RdmaProblem
	}
	return cmp.Or(network.RdmaProblem, network.RdmaLibraryProblem)
}

// nodeGroups groups nodes by a text. The zero value is empty.
type nodeGroups struct {
	texts []string // in the order of their first use
	nodes map[string][]string
}

func (g *nodeGroups) add(text string, node *pb.Node) {
	if g.nodes == nil {
		g.nodes = map[string][]string{}
	}
	if g.nodes[text] == nil {
		g.texts = append(g.texts, text)
	}
	g.nodes[text] = append(g.nodes[text], node.Name)
}

func (g *nodeGroups) sentences() (all []string) {
	for _, text := range g.texts[:min(len(g.texts), maxNetworkSentences)] {
		names := slices.Compact(slices.Sorted(slices.Values(g.nodes[text])))
		all = append(all, fmt.Sprintf("on %s: %s", humanize.TruncatedList(names, maxNetworkNodeNames), text))
	}
	if omitted := len(g.texts) - len(all); omitted > 0 {
		all = append(all, fmt.Sprintf("on other nodes: %d more; to see them, run: llmos nodes -o json", omitted))
	}
	return all
}
