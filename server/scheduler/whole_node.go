package scheduler

import (
	"cmp"
	"fmt"
	"slices"

	"llmos/proto/util/humanize"
)

// A task with WholeNode fits only on an idle node. The task takes all of the node's CPU and memory,
// and every healthy device that the task accepts. The request is only the minimum size of the node.

// nodeSize is what a task with WholeNode takes from a node.
type nodeSize struct {
	gpus        int32
	cpu, memory int64
}

// compare ignores memory, which differs slightly between hosts of the same model.
func (s nodeSize) compare(other nodeSize) int {
	return cmp.Or(cmp.Compare(s.gpus, other.gpus), cmp.Compare(s.cpu, other.cpu))
}

func (j *Job) takesWholeNodes() bool { return len(j.Roles) > 0 && j.Roles[0].Task.WholeNode }

// RaiseWholeNodeRequests returns jobs with each request for a whole node raised to the least that the
// task takes from any suitable node. Fair share and quotas then get a close lower bound of the charge
// before the job is placed. The input is not modified.
func RaiseWholeNodeRequests(jobs []Job, nodes []Node) []Job {
	var rolesByRequest map[string][]Role
	for i := range jobs {
		if !jobs[i].takesWholeNodes() {
			continue
		}
		if rolesByRequest == nil {
			rolesByRequest = map[string][]Role{}
			jobs = slices.Clone(jobs)
		}
		job := &jobs[i]
		request := fmt.Sprint(job.Where, job.Roles)
		if rolesByRequest[request] == nil {
			roles := slices.Clone(job.Roles)
			for r := range roles {
				roles[r].Task.raiseToSmallestNode(job.Where, nodes)
			}
			rolesByRequest[request] = roles
		}
		job.Roles = rolesByRequest[request]
	}
	return jobs
}

func (t *TaskRequest) raiseToSmallestNode(where *NodeExpr, nodes []Node) {
	var least nodeSize
	found := false
	for i := range nodes {
		size := t.sizeOn(&nodes[i])
		if size.gpus < t.GPUs || size.cpu < t.CPU || size.memory < t.Memory || !nodes[i].Satisfies(where) {
			continue
		}
		if !found {
			least = size
			found = true
		}
		least.gpus = min(least.gpus, size.gpus)
		least.cpu = min(least.cpu, size.cpu)
		least.memory = min(least.memory, size.memory)
	}
	t.GPUs = max(t.GPUs, least.gpus)
	t.CPU = max(t.CPU, least.cpu)
	t.Memory = max(t.Memory, least.memory)
}

func (t *TaskRequest) sizeOn(n *Node) nodeSize {
	size := nodeSize{cpu: n.CPU, memory: n.Memory}
	for i := range n.Devices {
		d := &n.Devices[i]
		if d.Available && d.Profile == t.Profile && d.Memory >= t.GPUMemory && t.AcceptsModel(d.Model) {
			size.gpus++
		}
	}
	return size
}

// shapeOnNode returns what a task of shape s takes from the node.
func (fc *freeCapacity) shapeOnNode(node int, s *taskShape) taskShape {
	taken := *s
	if !s.wholeNode {
		return taken
	}
	taken.cpu = fc.specs[node].CPU
	taken.memory = fc.specs[node].Memory
	taken.gpus = 0
	for _, d := range fc.nodeDevices(node) {
		if d.available && d.matchesShape(s) {
			taken.gpus++
		}
	}
	return taken
}

// fitOnWholeNode returns 1 if the node is idle and has the devices for a task of shape s, or else 0.
func (fc *freeCapacity) fitOnWholeNode(node int, s *taskShape) int32 {
	n := &fc.nodes[node]
	if n.cpu < fc.specs[node].CPU || n.memory < fc.specs[node].Memory {
		return 0
	}
	isBusy := func(d deviceCapacity) bool { return d.available && !d.isFullyFree() }
	if slices.ContainsFunc(fc.nodeDevices(node), isBusy) || fc.shapeOnNode(node, s).gpus < s.gpus {
		return 0
	}
	return 1
}

// grantAllDevices is chooseDevices for a task that takes the whole node.
func (fc *freeCapacity) grantAllDevices(node int, s *taskShape) {
	for _, at := range fc.leastUsedDevices(node, s) {
		fc.grants = append(fc.grants, deviceGrant{device: at, share: wholeDeviceShare, memory: fc.devices[at].memory})
	}
}

// scoreWholeNode prefers the node with the fewest devices, and then the node with the least CPU.
func (fc *freeCapacity) scoreWholeNode(node int) float64 {
	spec := &fc.specs[node]
	return float64(len(spec.Devices)) + float64(spec.CPU)/float64(spec.CPU+millicoresPerGPU)
}

// placeOnSmallerNodes is placeWithinQuota for a job whose whole nodes have exceeded a quota. It
// excludes the nodes that are at least as large as rejected. Each retry excludes one more node size.
func (sp *schedulingPass) placeOnSmallerNodes(p *gangPlacer, i int, job *Job, rejected nodeSize) ([]TaskPlacement, []int32, bool) {
	smaller := p.free.emptyNodeSet()
	for node := range p.free.specs {
		if p.free.sizeOfNode(node).compare(rejected) < 0 {
			smaller.add(p.free, node)
		}
	}
	previous := p.limit
	defer func() { p.limit = previous }()
	p.limit = func(*Job) nodeSet { return smaller }
	return sp.placeWithinQuota(p, i, job)
}

func (fc *freeCapacity) sizeOfNode(node int) nodeSize {
	spec := &fc.specs[node]
	return nodeSize{gpus: int32(len(spec.Devices)), cpu: spec.CPU, memory: spec.Memory}
}

// largestNodeSince returns the size of the largest node that was allocated from since the undo log
// had length undoMark.
func (fc *freeCapacity) largestNodeSince(undoMark int) (largest nodeSize) {
	for _, entry := range fc.undoLog[undoMark:] {
		if size := fc.sizeOfNode(int(entry.node)); size.compare(largest) > 0 {
			largest = size
		}
	}
	return largest
}

func (p *Plan) explainWholeNodeShortage(job *Job, g *taskGroup) PendingReason {
	idle := "no suitable node is idle"
	if n := p.capacityAfterPlan().countFitsUpTo(&g.shape, int64(g.count)); n > 0 {
		idle = "only " + humanize.AppendIsOrAre(humanize.Plural(n, "suitable node")) + " idle"
	}
	return PendingReason{Cause: CauseCapacity,
		Text:   fmt.Sprintf("needs %s, but %s%s", humanize.Plural(g.count, "whole node"), idle, p.topHolders(job, &g.shape, filterCPU)),
		Remedy: "wait for all tasks on a node to finish, or submit the job without whole_node or --exclusive"}
}
