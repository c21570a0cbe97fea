package slurm

import (
	"strings"
)

// Resources holds the options that size a job or a step. A count of 0 means that its option is unset.
type Resources struct {
	MinNodes, MaxNodes                 int
	Tasks, TasksPerNode, TasksPerGPU   int
	CPUsPerTask, CPUsPerGPU, MinCPUs   int
	GPUs, GPUsPerNode, GPUsPerTask     int
	GPUType                            string
	Memory, MemoryPerCPU, MemoryPerGPU int64 // MiB
	AllMemory                          bool  // --mem=0
	Overcommit                         bool
	Cyclic                             bool // --distribution=cyclic
}

// gpuOptions are the options that request GPUs.
var gpuOptions = []string{"gres", "gpus", "gpus-per-node", "gpus-per-task"}

// ParseResources reads the resource options.
func ParseResources(v Values) (Resources, error) {
	n := &numberReader{values: v}
	r := Resources{Tasks: n.count("ntasks"), TasksPerNode: n.count("ntasks-per-node"), TasksPerGPU: n.count("ntasks-per-gpu"),
		CPUsPerTask: n.count("cpus-per-task"), CPUsPerGPU: n.count("cpus-per-gpu"), MinCPUs: n.count("mincpus"), Overcommit: v.Has("overcommit")}
	if v.Has("nodes") {
		least, most, isRange := strings.Cut(v["nodes"], "-")
		r.MinNodes = n.parse("nodes", least, 1)
		if r.MaxNodes = r.MinNodes; isRange {
			r.MaxNodes = n.parse("nodes", most, r.MinNodes)
		}
	}
	r.readGPUs(n)
	r.readMemory(n)
	switch method, _, _ := strings.Cut(strings.Split(v["distribution"], ",")[0], ":"); method {
	case "", "*", "block", "pack", "nopack":
	case "cyclic":
		r.Cyclic = true
	default:
		n.fail("llmos does not support --distribution=%s; use block or cyclic", method)
	}
	return r, n.err
}

func (r *Resources) readGPUs(n *numberReader) {
	read := func(name, text string) int {
		if model, count, hasModel := strings.Cut(text, ":"); hasModel {
			r.GPUType, text = model, count
		}
		return n.parse(name, text, 0)
	}
	for _, gres := range n.values.List("gres") {
		kind, rest, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(gres, "gres:"), "gres/"), ":")
		switch {
		case strings.EqualFold(gres, "none"):
		case kind != "gpu":
			n.fail("llmos does not support --gres=%s; the only generic resource is gpu", gres)
		case r.GPUsPerNode > 0:
			n.fail("llmos does not support several GPU types in --gres; use a job file with several roles")
		case rest == "":
			r.GPUsPerNode = 1
		case strings.Trim(rest, "0123456789") != "" && !strings.Contains(rest, ":"):
			r.GPUType, r.GPUsPerNode = rest, 1
		default:
			r.GPUsPerNode = read("gres", rest)
		}
	}
	for _, o := range []struct {
		name string
		into *int
	}{{"gpus", &r.GPUs}, {"gpus-per-node", &r.GPUsPerNode}, {"gpus-per-task", &r.GPUsPerTask}} {
		if n.values.Has(o.name) {
			*o.into = read(o.name, n.values[o.name])
		}
	}
}

func (r *Resources) readMemory(n *numberReader) {
	given := 0
	for _, o := range []struct {
		name string
		into *int64
	}{{"mem", &r.Memory}, {"mem-per-cpu", &r.MemoryPerCPU}, {"mem-per-gpu", &r.MemoryPerGPU}} {
		if !n.values.Has(o.name) {
			continue
		}
		var err error
		if *o.into, err = ParseMemory(n.values[o.name]); err != nil {
			n.fail("--%s: %w", o.name, err)
		}
		r.AllMemory = *o.into == 0
		given++
	}
	if given > 1 {
		n.fail("--mem, --mem-per-cpu, and --mem-per-gpu are mutually exclusive")
	}
}

// MatchesGPUType reports whether a GPU type such as h100 names a model such as NVIDIA-H100-80GB. The
// type must match whole words of the model, or the start of its last matched word up to a letter. So
// a100 matches A100X, but a10 does not match A100.
func MatchesGPUType(gpuType, model string) bool {
	normalize := strings.NewReplacer("_", "-", " ", "-").Replace
	_, rest, found := strings.Cut("-"+normalize(strings.ToLower(model)), "-"+normalize(strings.ToLower(gpuType)))
	return found && (rest == "" || rest[0] < '0' || rest[0] > '9')
}
