package scheduler

import (
	"fmt"
	"math"
	"strings"

	"llmos/proto/util/humanize"
)

// PendingCause classifies a PendingReason.
type PendingCause int

// The causes for which a job can be pending.
const (
	CauseNone             PendingCause = iota // nothing prevents the job from starting
	CauseNeverFits                            // the request exceeds what the registered nodes could ever provide
	CauseNoModel                              // no node has the requested GPU model
	CauseNoNodes                              // no node has joined the cluster
	CauseNotReady                             // the job fits only on unavailable nodes or unhealthy devices
	CauseCapacity                             // other jobs use the needed devices, CPU, memory or ports
	CauseFragmented                           // enough is free in total, but not on the same nodes
	CauseCPU                                  // devices are free, but their nodes lack CPU
	CauseMemory                               // devices are free, but their nodes lack memory
	CausePorts                                // no ports are free
	CauseBehind                               // the needed capacity is kept for an earlier job
	CauseNextPass                             // the pass reached a limit before considering the job
	CauseQuota                                // a quota or limit of the queue or user is exhausted
	CauseArray                                // the array has reached its limit of running jobs
	CauseVictims                              // preempted jobs are still stopping
	CauseRepair                               // the job lost a node and needs a replacement
	CauseReserved                             // the job could overlap a reserved window, or waits for one
	CauseConstraint                           // no node with enough capacity satisfies the constraints
	CauseDisk                                 // devices are free, but their nodes lack disk space
	CauseContainerRuntime                     // the job has an image, and no node with a container runtime fits
)

var causeNames = [...]string{"none", "never-fits", "no-model", "no-nodes", "not-ready", "capacity", "fragmented",
	"cpu", "memory", "ports", "behind", "next-pass",
	"quota", "array", "victims", "repair", "reserved", "constraint", "disk", "engine"}

func (c PendingCause) String() string { return causeNames[c] }

// PendingReason explains why a job is pending. Text is the dominant reason, as a sentence without a
// final period. Remedy describes what would let the job start, and Details holds additional facts.
// The zero value means that there is no obstacle.
type PendingReason struct {
	Cause   PendingCause
	Text    string
	Remedy  string
	Field   string // responsible job file field, such as placement.where; may be empty
	Details []string

	BlockedByUnbounded bool   // with CauseCapacity: the job can start only after a user stops an unbounded attempt
	ClaimedBy          string // with CauseBehind: ID of the job whose claim withholds the free capacity; may be empty
}

// CheckFeasible checks whether the job could run if all nodes were empty, ready and healthy. It
// uses only the capacities of the nodes.
//
// The zero PendingReason means that the job was not proven impossible. CauseNoNodes means that
// there are no nodes to check against. Any other cause, such as CauseNeverFits, CauseNoModel or
// CauseConstraint, means that the job cannot start unless nodes join or change.
func CheckFeasible(job Job, nodes []Node) PendingReason {
	if len(nodes) == 0 {
		return noNodesReason()
	}
	return checkFeasibleOnSorted(&job, sortNodesByID(nodes))
}

func noNodesReason() PendingReason {
	return PendingReason{Cause: CauseNoNodes, Text: "no node has joined the cluster",
		Remedy: "to add a node, run on that host: llmos agent --join ADDRESS --token-file FILE"}
}

// checkResourcesFeasible returns a reason if the job's resource requests provably exceed fc, which
// must be in modeRegistered.
func (fc *freeCapacity) checkResourcesFeasible(job *Job) PendingReason {
	groups := fc.taskGroupsWithCounts(job, minRoleCounts(job))
	for i := range groups {
		role := &job.Roles[i]
		if reason := fc.checkTaskFeasible(job, role, &groups[i].shape); reason.Cause != CauseNone {
			return reason
		}
		if reason := fc.checkRoleFeasible(job, role, &groups[i]); reason.Cause != CauseNone {
			return reason
		}
	}
	return fc.checkTotalsFeasible(groups)
}

// requestSentencePrefix returns the start of a sentence about the request of one task of role.
func requestSentencePrefix(job *Job, role *Role) string {
	s := "needs"
	if role.Count > 1 {
		s = "each task needs"
	}
	if len(job.Roles) > 1 {
		s = "role " + role.Name + ": " + s
	}
	return s
}

// checkTaskFeasible returns a reason if a single task of role fits on no node.
func (fc *freeCapacity) checkTaskFeasible(job *Job, role *Role, s *taskShape) PendingReason {
	var admitted [filterContainerRuntime + 1]bool // by filter: whether some node passes that filter
	for node := range fc.nodes {
		if fc.tasksThatFit(node, s) > 0 {
			return PendingReason{}
		}
		for i := range resourceFilters {
			if !admitted[i] {
				admitted[i] = resourceFilters[i].fit(fc, node, s) > 0
			}
		}
	}
	for i := range resourceFilters {
		if admitted[i] {
			continue
		}
		switch i {
		case filterDevices:
			return fc.explainInfeasibleDevices(job, role, s)
		case filterContainerRuntime:
			return PendingReason{Cause: CauseContainerRuntime, Text: "needs a container runtime for its image, but no node has a working container runtime",
				Remedy: "install or start Docker, Podman or Apptainer on a node, or set the runtime's socket with llmos agent --engine"}
		}
		q := scalarResources[i]
		largest, total := fc.maxAndTotalFree(q)
		if unified := fc.describeUnifiedMemory(s); i == filterMemory && unified != "" {
			return neverFitsReason(fmt.Sprintf("%s %s%s, but the largest node has %s", requestSentencePrefix(job, role), q.format(s.memory), unified, q.format(largest)),
				"request less memory or less gpu_memory")
		}
		return neverFitsReason(fmt.Sprintf("%s %s, but the largest node has %s (%s in the whole cluster)", requestSentencePrefix(job, role), q.format(q.requested(s)), q.format(largest), q.format(total)),
			fc.reservedMemoryHint(i, s)+"request less per task and split the work across more tasks")
	}
	return neverFitsReason(fmt.Sprintf("%s %s, but no single node has all of these resources", requestSentencePrefix(job, role), fc.describeTaskRequest(role, s)),
		"request fewer resources per task; to see each node's resources, run: llmos nodes")
}

// describeUnifiedMemory returns a suffix for the memory request of s that names its GPU memory. The
// result is empty unless s accepts a device that uses the host's memory.
func (fc *freeCapacity) describeUnifiedMemory(s *taskShape) string {
	for node := range fc.nodes {
		extra := fc.nodes[node].hostMemoryFor(s) - s.memory
		if extra > 0 && fitByDevices(fc, node, s) > 0 {
			return " plus " + humanize.Bytes(extra) + " for GPUs that use the host's memory"
		}
	}
	return ""
}

// reservedMemoryHint returns a prefix for a remedy. The prefix names a node on which the task would
// fit without the memory that the node reserves for the system. The result is empty if there is no
// such node.
func (fc *freeCapacity) reservedMemoryHint(filter int, s *taskShape) string {
	for i := range fc.specs {
		if n := &fc.specs[i]; filter == filterMemory && s.memory <= n.Memory+n.MemReserved {
			return fmt.Sprintf("node %s has %s but reserves %s for the system; request at most %s, or ", n.Name, humanize.Bytes(n.Memory+n.MemReserved), humanize.Bytes(n.MemReserved), humanize.Bytes(n.Memory))
		}
	}
	return ""
}

func neverFitsReason(text, remedy string) PendingReason {
	return PendingReason{Cause: CauseNeverFits, Text: text, Remedy: remedy}
}

// describeTaskRequest formats the resources that a task requests.
func (fc *freeCapacity) describeTaskRequest(role *Role, s *taskShape) string {
	text := ""
	if s.gpus > 0 {
		text = describeDeviceRequest(role) + ", "
	}
	if s.disk > 0 {
		text += humanize.Bytes(s.disk) + " of disk, "
	}
	text += humanize.CPUCount(s.cpu) + " and " + humanize.Bytes(s.memory) + " of memory"
	if s.image {
		text += ", plus a container runtime"
	}
	return text
}

// describeDeviceRequest formats the devices that one task of role requests.
func describeDeviceRequest(role *Role) string {
	t := &role.Task
	switch {
	case t.Share > 0 && t.Share < wholeDeviceShare && t.GPUs == 1:
		return humanize.Thousandths(int64(t.Share)) + " of a " + gpuModelLabel(t.describeDeviceType())
	case t.Share > 0 && t.Share < wholeDeviceShare:
		return humanize.Thousandths(int64(t.Share)) + " of " + humanize.GPUCount(int64(t.GPUs), t.describeDeviceType())
	}
	return humanize.GPUCount(int64(t.GPUs), t.describeDeviceType())
}

// describeDeviceType returns the requested model, list of models or MIG profile. The result is
// empty if any model is acceptable.
func (t *TaskRequest) describeDeviceType() string {
	switch {
	case t.usesMIG():
		return "MIG " + t.Profile
	case t.Models != nil:
		return strings.Join(t.Models, " or ")
	}
	return t.Model
}

// usesMIG reports whether the task requests MIG slices.
func (t *TaskRequest) usesMIG() bool { return t.Profile != "" && t.Profile != ProfileTPU }

func gpuModelLabel(model string) string {
	if model == "" {
		return "GPU"
	}
	return model + " GPU"
}

func (fc *freeCapacity) explainInfeasibleDevices(job *Job, role *Role, s *taskShape) PendingReason {
	prefix := requestSentencePrefix(job, role)
	largest, total := fc.countMatchingDevices(s)
	whole, sliced := fc.matchingDeviceForms(&role.Task)
	switch {
	case len(fc.models) == 0:
		return neverFitsReason(fmt.Sprintf("%s %s, but no node has GPUs", prefix, describeDeviceRequest(role)),
			"add a node with GPUs, or remove the GPU request")
	case s.model == noModel:
		return PendingReason{Cause: CauseNoModel, Text: fmt.Sprintf("%s %s, but no node has that model; the cluster has %s", prefix, describeDeviceRequest(role), fc.describeGPUInventory()),
			Remedy: "request an available model, or omit gpu_model; to list the models, run: llmos nodes"}
	case total == 0 && role.Task.usesMIG():
		return neverFitsReason(fmt.Sprintf("%s %s, but no node has a MIG instance with that profile", prefix, describeDeviceRequest(role)),
			"request an available MIG profile, or use gpu_share instead; to list the profiles, run: llmos nodes")
	case s.numa && largest >= int64(s.gpus):
		return neverFitsReason(fmt.Sprintf("%s %s on one NUMA node, but no NUMA node has that many", prefix, describeDeviceRequest(role)),
			"request fewer GPUs per task, or omit numa")
	case total == 0 && role.Task.Profile == "" && !whole && sliced:
		return neverFitsReason(fmt.Sprintf("%s %s, but all matching GPUs are partitioned into MIG instances", prefix, describeDeviceRequest(role)),
			"request a MIG instance with resources.mig, or add a node with whole GPUs; to list the profiles, run: llmos nodes")
	case total == 0 && role.Task.Profile == "" && !whole:
		return neverFitsReason(fmt.Sprintf("%s %s, but all matching devices are TPUs", prefix, describeDeviceRequest(role)),
			"to use the TPUs, list only TPU models in gpu_model; otherwise, add a node with GPUs")
	case total == 0:
		return neverFitsReason(fmt.Sprintf("%s %s of memory per GPU, but the largest GPU has %s", prefix, humanize.Bytes(s.gpuMemory), humanize.Bytes(fc.maxDeviceMemory(&role.Task))),
			"request less gpu_memory, or a different gpu_model")
	}
	return neverFitsReason(fmt.Sprintf("%s %s, but the largest node has %d (%d in the whole cluster)", prefix, describeDeviceRequest(role), largest, total),
		fmt.Sprintf("request at most %s per task and split the work across more tasks", humanize.GPUCount(largest, "")))
}

// matchingDeviceForms reports whether the devices of the models that t accepts include whole GPUs
// and MIG slices. If both results are false, any matching devices are TPUs.
func (fc *freeCapacity) matchingDeviceForms(t *TaskRequest) (whole, sliced bool) {
	for i := range fc.kinds {
		k := &fc.kinds[i]
		named := t.AcceptsModel(fc.models[k.model])
		whole = whole || named && k.profile == ""
		sliced = sliced || named && k.profile != "" && k.profile != ProfileTPU
	}
	return whole, sliced
}

// countMatchingDevices returns the largest number of devices that match s on one node, and the
// total across all nodes.
func (fc *freeCapacity) countMatchingDevices(s *taskShape) (largest, total int64) {
	for node := range fc.nodes {
		var here int64
		for _, d := range fc.nodeDevices(node) {
			if d.matchesShape(s) {
				here++
			}
		}
		largest, total = max(largest, here), total+here
	}
	return largest, total
}

func (fc *freeCapacity) maxDeviceMemory(t *TaskRequest) int64 {
	var highest int64
	for _, k := range fc.kinds {
		if t.AcceptsModel(fc.models[k.model]) {
			highest = max(highest, k.memory)
		}
	}
	return highest
}

// describeGPUInventory formats the cluster's device models with their counts. MIG slices are not
// counted as devices.
func (fc *freeCapacity) describeGPUInventory() string {
	counts := make([]int64, len(fc.models))
	for i := range fc.devices {
		if k := fc.devices[i].kind; k < 0 || fc.kinds[k].profile == "" || fc.kinds[k].profile == ProfileTPU {
			counts[fc.devices[i].model]++
		}
	}
	var parts []string
	for i, name := range fc.models {
		if counts[i] == 0 {
			parts = append(parts, "MIG instances of "+name)
			continue
		}
		parts = append(parts, fmt.Sprintf("%d %s", counts[i], name))
	}
	return humanize.TruncatedList(parts, 5)
}

// checkRoleFeasible returns a reason if the nodes cannot fit all tasks of one role at the same
// time.
func (fc *freeCapacity) checkRoleFeasible(job *Job, role *Role, g *taskGroup) PendingReason {
	fits := fc.countFitsUpTo(&g.shape, int64(g.count))
	if fits >= int64(g.count) {
		return PendingReason{}
	}
	prefix := ""
	if len(job.Roles) > 1 {
		prefix = "role " + role.Name + ": "
	}
	s := &g.shape
	if _, total := fc.countMatchingDevices(s); s.gpus > 0 && s.share == 0 && total < int64(g.count)*int64(s.gpus) {
		all := int64(g.count) * int64(s.gpus)
		return neverFitsReason(fmt.Sprintf("%sneeds %s in total (%d tasks with %d each), but the cluster has %d", prefix, humanize.GPUCount(all, role.Task.describeDeviceType()), g.count, s.gpus, total),
			fmt.Sprintf("request fewer tasks, or add nodes with %s", humanize.GPUCount(all-total, role.Task.describeDeviceType())))
	}
	return neverFitsReason(fmt.Sprintf("%sneeds %d tasks at the same time (%s per task), but the cluster fits at most %d", prefix, g.count, fc.describeTaskRequest(role, s), fits),
		"request fewer or smaller tasks, or add nodes")
}

// countFitsUpTo returns how many tasks of shape s fit on the nodes. It stops counting once the
// count reaches sufficient.
func (fc *freeCapacity) countFitsUpTo(s *taskShape, sufficient int64) int64 {
	var fits int64
	for node := 0; node < len(fc.nodes) && fits < sufficient; node++ {
		fits += int64(fc.tasksThatFit(node, s))
	}
	return fits
}

// checkTotalsFeasible returns a reason if the summed requests of all roles exceed the cluster's
// capacity.
func (fc *freeCapacity) checkTotalsFeasible(groups []taskGroup) PendingReason {
	if len(groups) < 2 {
		return PendingReason{}
	}
	var share, free int64
	for _, g := range groups {
		share += int64(g.count) * g.shape.totalDeviceShare()
	}
	for i := range fc.nodes {
		free += fc.nodes[i].freeShare
	}
	if share > free {
		return neverFitsReason(fmt.Sprintf("the job's roles need %s GPUs in total, but the cluster has %s", humanize.Thousandths(share), humanize.Thousandths(free)),
			"request fewer tasks, or add nodes")
	}
	for _, i := range []int{filterCPU, filterMemory, filterDisk} {
		q := scalarResources[i]
		var requested int64
		for _, g := range groups {
			requested += int64(g.count) * q.requested(&g.shape)
		}
		if _, total := fc.maxAndTotalFree(q); requested > total {
			return neverFitsReason(fmt.Sprintf("the job's roles need %s in total, but the cluster has %s", q.format(requested), q.format(total)),
				"request fewer tasks, or add nodes")
		}
	}
	return PendingReason{}
}

// scalarResource describes a node resource that is a single number, such as CPU or memory.
type scalarResource struct {
	cause     PendingCause // reported if devices are free but this resource is not
	requested func(*taskShape) int64
	free      func(*nodeCapacity) int64
	format    func(int64) string
	held      func(*Slot) int64
}

// scalarResources has the same indexes as resourceFilters. The entry for filterDevices is unused.
var scalarResources = [...]scalarResource{
	filterCPU: {CauseCPU, func(s *taskShape) int64 { return s.cpu }, func(n *nodeCapacity) int64 { return n.cpu }, humanize.CPUCount,
		func(h *Slot) int64 { return h.CPU }},
	filterMemory: {CauseMemory, func(s *taskShape) int64 { return s.memory }, func(n *nodeCapacity) int64 { return n.memory },
		func(n int64) string { return humanize.Bytes(n) + " of memory" }, func(h *Slot) int64 { return h.Memory }},
	filterDisk: {CauseDisk, func(s *taskShape) int64 { return s.disk }, func(n *nodeCapacity) int64 { return n.disk },
		func(n int64) string { return humanize.Bytes(n) + " of disk" }, func(h *Slot) int64 { return h.Disk }},
	filterPorts: {CausePorts, func(s *taskShape) int64 { return int64(s.ports) }, func(n *nodeCapacity) int64 { return int64(n.ports) }, humanize.PortCount,
		func(h *Slot) int64 { return int64(h.Ports) }},
}

// maxAndTotalFree returns the largest free amount of q on one usable node, and the sum over all
// usable nodes.
func (fc *freeCapacity) maxAndTotalFree(q scalarResource) (highest, total int64) {
	for i := range fc.nodes {
		if fc.nodes[i].usable {
			free := max(0, q.free(&fc.nodes[i]))
			highest = max(highest, free)
			total = min(total, math.MaxInt64-free) + free // saturate, because unaccounted disk is huge
		}
	}
	return highest, total
}
