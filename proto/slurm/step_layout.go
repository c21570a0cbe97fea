package slurm

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// Step is the layout of a step in its job.
type Step struct {
	Nodes    []StepNode
	Tasks    int
	Cyclic   bool
	Overlaps bool     // the step holds no resources
	Warnings []string // for the user of srun
}

// StepNode is the part of a step on one node.
type StepNode struct {
	Index    int     // position in the job's nodes
	CPUs     int     // held by the step
	GPUs     []int   // held by the step, as positions in the job's GPUs on the node
	Tasks    []int   // IDs in the step
	TaskGPUs [][]int // for each task, the part of GPUs that the task sees
}

// StepLedger accounts for the CPUs and GPUs that the running steps of a job hold.
type StepLedger struct {
	job      *pb.SlurmAllocation
	hosts    []string
	usedCPUs []int
	usedGPUs [][]bool
}

// NewStepLedger returns the ledger of a job without steps. hosts are the names in SLURM_JOB_NODELIST.
func NewStepLedger(job *pb.SlurmAllocation, hosts []string) *StepLedger {
	l := &StepLedger{job: job, hosts: hosts, usedCPUs: make([]int, len(job.Nodes))}
	for _, n := range job.Nodes {
		l.usedGPUs = append(l.usedGPUs, make([]bool, n.Gpus))
	}
	return l
}

// ErrBusy means that a step fits the job, but must wait for other steps.
//
//lint:ignore ST1005 Slurm's words, which scripts search for
var ErrBusy = errors.New("Requested nodes are busy")

// Acquire lays out a step with the given srun options, and reserves its resources.
func (l *StepLedger) Acquire(v Values) (*Step, error) {
	r, err := l.parseStep(v)
	if err != nil {
		return nil, err
	}
	step, err := NewStepLedger(l.job, l.hosts).place(r)
	if err != nil || r.overlaps {
		return step, err
	}
	if step, err = l.place(r); err != nil {
		return nil, ErrBusy
	}
	l.account(step, 1)
	return step, nil
}

// Release frees the resources of a step that Acquire returned.
func (l *StepLedger) Release(step *Step) {
	if !step.Overlaps {
		l.account(step, -1)
	}
}

func (l *StepLedger) account(step *Step, sign int) {
	for _, n := range step.Nodes {
		l.usedCPUs[n.Index] += sign * n.CPUs
		for _, gpu := range n.GPUs {
			l.usedGPUs[n.Index][gpu] = sign > 0
		}
	}
}

// stepRequest holds the options of a step, completed with the defaults of its job.
type stepRequest struct {
	Resources
	required, others []int // indexes of the nodes that the step must and may use
	allGPUs          bool  // the step takes all GPUs of its nodes
	exact, overlaps  bool
	gpuBind          string
	warnings         []string
}

func (l *StepLedger) parseStep(v Values) (r stepRequest, err error) {
	job, inherited := Values(l.job.Spec.Options), Values{}
	names := []string{"overcommit", "distribution", "gpu-bind"}
	if !v.Has(gpuOptions...) {
		names = append(names, "gres", "gpus", "gpus-per-node", "gpus-per-task", "ntasks-per-gpu")
	}
	for _, name := range names {
		if job.Has(name) {
			inherited[name] = job[name]
		}
	}
	r.allGPUs = !v.Has(gpuOptions...) && !inherited.Has(gpuOptions...)
	maps.Copy(inherited, v)
	if r.Resources, err = ParseResources(inherited); err != nil {
		return r, err
	}
	r.exact, r.overlaps, r.gpuBind = v.Has("exact", "exclusive", "cpus-per-task"), v.Has("overlap"), inherited["gpu-bind"]
	if err := l.selectNodes(&r, v); err != nil {
		return r, err
	}
	return r, r.resolveCounts(len(l.hosts))
}

// selectNodes applies --nodelist, --exclude and --relative.
func (l *StepLedger) selectNodes(r *stepRequest, v Values) error {
	required, err1 := ExpandHosts(v["nodelist"])
	excluded, err2 := ExpandHosts(v["exclude"])
	n, first := &numberReader{values: v}, 0
	if v.Has("relative") {
		first = n.parse("relative", v["relative"], 0)
	}
	if err := cmp.Or(err1, err2, n.err); err != nil {
		return err
	}
	for i, node := range l.job.Nodes {
		isNode := func(name string) bool { return name == l.hosts[i] || name == node.Name || name == node.Host }
		switch {
		case slices.ContainsFunc(required, isNode):
			r.required, required = append(r.required, i), slices.DeleteFunc(required, isNode)
		case i >= first && !slices.ContainsFunc(excluded, isNode):
			r.others = append(r.others, i)
		}
	}
	if len(required) > 0 {
		return fmt.Errorf("node %s is not in the job, whose nodes are %s", required[0], FoldHosts(l.hosts))
	}
	return nil
}

// resolveCounts sets the number of nodes, in MinNodes, and the number of tasks.
func (r *stepRequest) resolveCounts(jobNodes int) error {
	available := len(r.required) + len(r.others)
	if r.MinNodes > jobNodes {
		return fmt.Errorf("the job has only %d nodes, and the step asks for %d", jobNodes, r.MinNodes)
	}
	if r.MinNodes > available || available == 0 {
		return errors.New("too few of the job's nodes are left after --exclude and --relative")
	}
	nodes := max(len(r.required), min(available, cmp.Or(r.MaxNodes, available)))
	if r.Tasks == 0 && r.GPUs > 0 && r.GPUsPerTask > 0 {
		r.Tasks = r.GPUs / r.GPUsPerTask
	}
	r.Tasks = cmp.Or(r.Tasks, nodes*max(1, r.TasksPerNode))
	if r.Tasks < len(r.required) {
		return fmt.Errorf("--nodelist has %d nodes, but the step has only %d tasks", len(r.required), r.Tasks)
	}
	if r.Tasks < cmp.Or(r.MinNodes, nodes) {
		r.warnings = append(r.warnings, fmt.Sprintf("can't run %d processes on %d nodes, setting nnodes to %d", r.Tasks, nodes, r.Tasks))
	}
	if r.MinNodes = min(nodes, r.Tasks); r.GPUs > 0 && r.MaxNodes == 0 {
		r.MinNodes = max(len(r.required), min(r.MinNodes, r.GPUs))
	}
	return nil
}

func (l *StepLedger) freeGPUs(node int) (free []int) {
	for gpu, used := range l.usedGPUs[node] {
		if !used {
			free = append(free, gpu)
		}
	}
	return free
}

// taskCapacity returns how many tasks of a step fit on a node now.
func (l *StepLedger) taskCapacity(r *stepRequest, node int) int {
	cpus, gpus := int(l.job.Nodes[node].Cpus)-l.usedCPUs[node], len(l.freeGPUs(node))
	if cpus == 0 || !r.exact && l.usedCPUs[node] > 0 || gpus < max(r.GPUsPerNode, min(r.GPUs, 1)) || r.allGPUs && gpus < len(l.usedGPUs[node]) {
		return 0
	}
	tasks := cpus / max(1, r.CPUsPerTask)
	if r.Overcommit {
		tasks = MaxTasksPerNode
	}
	if r.GPUsPerTask > 0 {
		tasks = min(tasks, gpus/r.GPUsPerTask)
	}
	return min(tasks, MaxTasksPerNode)
}

// place lays out a step on the resources that are free.
func (l *StepLedger) place(r stepRequest) (*Step, error) {
	capacity := func(node int) int { return l.taskCapacity(&r, node) }
	others := slices.DeleteFunc(slices.Clone(r.others), func(node int) bool { return capacity(node) == 0 })
	for range 2 { // the first nodes, and then the largest nodes
		nodes := slices.Concat(r.required, others)
		if len(nodes) < r.MinNodes {
			break
		}
		nodes = nodes[:r.MinNodes]
		slices.Sort(nodes)
		limits := make([]int, len(nodes))
		for i, node := range nodes {
			limits[i] = capacity(node)
		}
		if tasks := dealOut(r.Tasks, limits); tasks != nil && !slices.Contains(tasks, 0) {
			return l.assign(&r, nodes, tasks)
		}
		slices.SortStableFunc(others, func(a, b int) int { return capacity(b) - capacity(a) })
	}
	for _, n := range l.job.Nodes {
		if r.GPUsPerNode > int(n.Gpus) || r.GPUs > 0 && n.Gpus == 0 || r.GPUsPerTask*r.Tasks > int(n.Gpus)*r.MinNodes {
			//lint:ignore ST1005 Slurm's words
			return nil, errors.New("Invalid generic resource (gres) specification: the step asks for more GPUs than the job has")
		}
	}
	//lint:ignore ST1005 Slurm's words
	return nil, errors.New("More processors requested than permitted")
}

// dealOut distributes total items round-robin, up to each part's limit. It returns nil if the
// limits are too low.
func dealOut(total int, limits []int) []int {
	parts := make([]int, len(limits))
	for total > 0 {
		before := total
		for i := range parts {
			if total > 0 && parts[i] < limits[i] {
				parts[i]++
				total--
			}
		}
		if total == before {
			return nil
		}
	}
	return parts
}

// assign numbers the tasks of a step and selects their CPUs and GPUs.
func (l *StepLedger) assign(r *stepRequest, nodes, tasks []int) (*Step, error) {
	step := &Step{Tasks: r.Tasks, Cyclic: r.Cyclic || r.Tasks <= len(nodes), Overlaps: r.overlaps, Warnings: r.warnings}
	free := make([]int, len(nodes))
	for i, node := range nodes {
		free[i] = len(l.freeGPUs(node))
	}
	gpus := dealOut(r.GPUs, free)
	if gpus == nil {
		return nil, fmt.Errorf("the step's nodes have fewer than the %d GPUs of --gpus; give srun its own --gpus", r.GPUs)
	}
	for i, node := range nodes {
		n := StepNode{Index: node, CPUs: int(l.job.Nodes[node].Cpus) - l.usedCPUs[node], GPUs: l.freeGPUs(node)}
		if r.exact {
			n.CPUs = min(n.CPUs, tasks[i]*max(1, r.CPUsPerTask))
		}
		if r.GPUsPerTask > 0 {
			n.GPUs = n.GPUs[:tasks[i]*r.GPUsPerTask]
		} else if !r.allGPUs {
			n.GPUs = n.GPUs[:max(gpus[i], r.GPUsPerNode)]
		}
		var err error
		if n.TaskGPUs, err = r.bindGPUs(n.GPUs, tasks[i]); err != nil {
			return nil, err
		}
		step.Nodes = append(step.Nodes, n)
	}
	for id, i := 0, 0; id < r.Tasks; i = (i + 1) % len(nodes) {
		for n := &step.Nodes[i]; len(n.Tasks) < tasks[i]; {
			if n.Tasks, id = append(n.Tasks, id), id+1; r.Cyclic {
				break
			}
		}
	}
	return step, nil
}

// bindGPUs returns the GPUs that each task on a node sees.
func (r *stepRequest) bindGPUs(gpus []int, tasks int) ([][]int, error) {
	kind, list, _ := strings.Cut(strings.TrimPrefix(r.gpuBind, "verbose,"), ":")
	var numbers []int
	for text := range strings.SplitSeq(list, ",") {
		if n, err := strconv.ParseUint(text, 10, 16); err == nil {
			numbers = append(numbers, int(n))
		}
	}
	switch {
	case kind == "" && r.GPUsPerTask > 0:
		kind, numbers = "per_task", []int{r.GPUsPerTask}
	case kind == "" && r.TasksPerGPU > 0:
		kind, numbers = "single", []int{r.TasksPerGPU}
	}
	bound := make([][]int, tasks)
	for task := range bound {
		switch {
		case len(gpus) == 0 || kind == "" || kind == "none" || kind == "closest" || kind == "verbose":
			bound[task] = gpus
		case kind == "map_gpu" && len(numbers) > strings.Count(list, ",") && slices.Max(numbers) < len(gpus):
			bound[task] = []int{gpus[numbers[task%len(numbers)]]}
		case kind == "single" && len(numbers) == 1 && numbers[0] > 0:
			bound[task] = []int{gpus[task/numbers[0]%len(gpus)]}
		case kind == "per_task" && len(numbers) == 1 && numbers[0] > 0:
			for i := range min(numbers[0], len(gpus)) {
				bound[task] = append(bound[task], gpus[(task*numbers[0]+i)%len(gpus)])
			}
		default:
			return nil, fmt.Errorf("llmos does not support --gpu-bind=%s; use none, per_task:N, single:N, or map_gpu:LIST with indexes of the step's GPUs", r.gpuBind)
		}
	}
	return bound, nil
}
