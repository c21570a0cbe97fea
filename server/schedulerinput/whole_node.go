package schedulerinput

import (
	"cmp"
	"slices"
	"strconv"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// A job with whole_node usually takes any nodes that are large enough. If the job needs equal tasks,
// the job instead requests all resources of one node size, and runs
// only on nodes of that size. In both cases, the ledger keeps other jobs off the job's nodes.

// labelNodeSize holds a node's CPU and GPU counts. Operator-defined labels cannot have this key.
const labelNodeSize = "node size"

// nodeSize omits memory, which differs slightly between hosts of the same model.
type nodeSize struct {
	cpuMilli int64
	gpus     int32
}

func (s nodeSize) label() string {
	return strconv.FormatInt(s.cpuMilli, 10) + "m/" + strconv.Itoa(int(s.gpus))
}

func sizeOfNode(n *pb.Node) nodeSize {
	s := nodeSize{cpuMilli: n.CpuMilli}
	for _, d := range n.Devices {
		if d.MigProfile == "" {
			s.gpus++
		}
	}
	return s
}

// ResolveWholeNodes decides which node sizes a job with whole_node may use, and records that in spec.
func ResolveWholeNodes(st *state.State, spec *pb.JobSpec) error {
	p := spec.GetPlacement()
	if p == nil {
		return nil
	}
	p.AnyNodeSize = p.WholeNode && !needsEqualTasks(spec)
	if !hasFixedNodeSize(spec) {
		return nil
	}
	return expandToOneNodeSize(st, spec)
}

// needsEqualTasks reports whether llmos adds or replaces tasks of the job while the job runs. Those
// decisions rely on the size of a task.
func needsEqualTasks(spec *pb.JobSpec) bool {
	isElastic := slices.ContainsFunc(spec.Roles, func(r *pb.RoleSpec) bool { return r.CountMin > 0 && r.CountMin < r.Count })
	return isElastic || spec.Service != nil || len(spec.Services) > 0 || spec.OnFailure == pb.OnFailure_ON_FAILURE_REPLACE
}

func hasFixedNodeSize(spec *pb.JobSpec) bool {
	return spec.GetPlacement().GetWholeNode() && !spec.Placement.AnyNodeSize
}

// expandToOneNodeSize raises the resources of every role to the smallest node size of which the
// cluster has enough suitable nodes.
func expandToOneNodeSize(st *state.State, spec *pb.JobSpec) error {
	type candidate struct {
		nodeSize
		nodes  int
		memory int64 // of the smallest node
	}
	var sizes []*candidate
	for _, n := range append(MatchingNodes(st, spec.Placement.Where), MatchingPoolNodes(st, spec.Placement.Where)...) {
		if slices.ContainsFunc(spec.Roles, func(r *pb.RoleSpec) bool { task := RequestFromRole(r); return !nodeFitsTask(n, &task) }) {
			continue
		}
		i := slices.IndexFunc(sizes, func(c *candidate) bool { return c.nodeSize == sizeOfNode(n) })
		if i < 0 {
			i, sizes = len(sizes), append(sizes, &candidate{nodeSize: sizeOfNode(n), memory: n.MemoryBytes})
		}
		sizes[i].nodes, sizes[i].memory = sizes[i].nodes+1, min(sizes[i].memory, n.MemoryBytes)
	}
	if len(sizes) == 0 {
		if err := checkTasksFit(st, spec); err != nil {
			return err
		}
		return fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "the job requests whole nodes, but no registered node is suitable").
			Hint("to see each node's resources and labels, run: llmos nodes").At("whole_node", 0)
	}
	wanted := state.WorldSize(spec)
	best := slices.MinFunc(sizes, func(a, b *candidate) int {
		return cmp.Or(cmp.Compare(min(b.nodes, wanted), min(a.nodes, wanted)), cmp.Compare(a.gpus, b.gpus), cmp.Compare(a.cpuMilli, b.cpuMilli))
	})
	for _, r := range spec.Roles {
		r.Resources = cmp.Or(r.Resources, &pb.Resources{})
		r.Resources.CpuMilli, r.Resources.MemoryBytes, r.Resources.Gpus = best.cpuMilli, best.memory, best.gpus
	}
	return nil
}

// withWholeNodeRequirement returns where, extended by the node size of a job that has a fixed size.
func withWholeNodeRequirement(where *scheduler.NodeExpr, spec *pb.JobSpec) *scheduler.NodeExpr {
	if !hasFixedNodeSize(spec) || len(spec.Roles) == 0 {
		return where
	}
	res := spec.Roles[0].GetResources()
	size := nodeSize{cpuMilli: res.GetCpuMilli(), gpus: res.GetGpus()}
	all := []scheduler.NodeExpr{{Match: &scheduler.LabelMatch{Key: labelNodeSize, Values: []string{size.label()}},
		Description: "the node has the size that was selected for whole_node", Remedy: "submit the job again to select another size"}}
	if where != nil {
		all = append(all, *where)
	}
	return &scheduler.NodeExpr{All: all}
}
