package schedulerinput

import (
	"slices"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// A node runs an imported image in its own sandbox if it can. Otherwise it needs a container runtime, which may be unable to
// enforce the rules of a queue.

const (
	labelSandboxArchitecture = "runs imported images for"
	labelOnlySandbox         = "runs only imported images"
)

func setImageLabels(n *pb.Node, labels map[string]string) {
	if architecture := n.GetEngine().GetSandboxArchitecture(); architecture != "" {
		labels[labelSandboxArchitecture] = architecture
		if state.LacksContainerRuntime(n) {
			labels[labelOnlySandbox] = ""
		}
	}
}

// SandboxArchitectures returns the sorted architectures for which to import the images of a job that may run on nodes.
func SandboxArchitectures(nodes []*pb.Node, spec *pb.JobSpec) []string {
	where := ExprFromProto(spec.GetPlacement().GetWhere())
	var all, matching []string
	for _, n := range nodes {
		architecture := n.Engine.SandboxArchitecture
		if !slices.Contains(all, architecture) {
			all = append(all, architecture)
		}
		if !slices.Contains(matching, architecture) && satisfies(n, where) {
			matching = append(matching, architecture)
		}
	}
	if len(matching) == 0 { // the job must not reach a node that starts to match before the image is there
		matching = all
	}
	slices.Sort(matching)
	return matching
}

// RuntimeNodes returns the nodes that have a container runtime. withDown includes the nodes and the runtimes that are down.
func RuntimeNodes(st *state.State, withDown bool) (nodes []scheduler.Node) {
	for n := range st.Nodes() {
		hasRuntime := !state.LacksContainerRuntime(n)
		if hasRuntime && state.IsNodeInService(n) || withDown && (hasRuntime || n.Engine.Socket != "") {
			node := EmptyNode(n)
			node.NoContainerRuntime = false
			delete(node.Labels, labelOnlySandbox)
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// imageSandbox describes the nodes that would run all registry images of a job in their own sandbox.
type imageSandbox struct {
	isDecided     bool     // an import has ended; otherwise, the job waits for one on every node with a sandbox
	architectures []string // with isDecided
	problem       string   // of a failed import
}

func findImageSandbox(spec *pb.JobSpec, images []*pb.PinnedImage) (s imageSandbox) {
	for _, pinned := range images {
		isUsed := slices.ContainsFunc(spec.GetRoles(), func(r *pb.RoleSpec) bool { return r.Image == pinned.Name })
		switch {
		case !isUsed, pinned.ImportProblem == "" && len(pinned.Contents) == 0:
			continue
		case s.isDecided:
			s.architectures = slices.DeleteFunc(s.architectures, func(a string) bool { return !slices.Contains(pinned.Architectures, a) })
		default:
			s.architectures = slices.Clone(pinned.Architectures)
		}
		s.isDecided = true
		s.problem = max(s.problem, pinned.ImportProblem)
	}
	return s
}

// orInSandbox returns a constraint for container runtimes that also accepts the nodes that need no runtime. The description
// is complete, because the scheduler caches conditions by their text.
func (s imageSandbox) orInSandbox(constraint scheduler.NodeExpr) scheduler.NodeExpr {
	if s.isDecided && len(s.architectures) == 0 {
		return constraint
	}
	description := "the agent runs images itself"
	if s.isDecided {
		description += " on " + strings.Join(s.architectures, " or ")
	}
	inSandbox := scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: labelSandboxArchitecture, Values: s.architectures}}
	choices := []scheduler.NodeExpr{inSandbox, {Not: constraint.Not}}
	return scheduler.NodeExpr{Any: choices, Description: description + ", or " + constraint.Description, Remedy: constraint.Remedy}
}

// constraints keeps a job off the nodes that have neither its imported images nor a container runtime.
func (s imageSandbox) constraints() []scheduler.NodeExpr {
	if !s.isDecided {
		return nil
	}
	hasRuntime := scheduler.NodeExpr{Not: &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: labelOnlySandbox}}}
	hasRuntime.Description = "the node has a container runtime"
	hasRuntime.Remedy = "build the image for the architecture of the nodes"
	if s.problem != "" {
		hasRuntime.Description += ", because llmos cannot import the image: " + s.problem
		hasRuntime.Remedy = "fix the cause, and submit the job again"
	}
	return []scheduler.NodeExpr{s.orInSandbox(hasRuntime)}
}
