package slurmcluster

import (
	"cmp"
	"strconv"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Allocation identifies one run of a Slurm job. A requeued job keeps its ID.
type Allocation struct {
	Cluster  string `json:"cluster"`
	JobID    int    `json:"job"`
	Restarts int    `json:"restarts"`
	Nodes    int    `json:"-"`
}

// CurrentAllocation returns the allocation that the environment describes.
func CurrentAllocation(getenv func(string) string) (Allocation, error) {
	if getenv("SLURM_JOB_ID") == "" {
		return Allocation{}, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "this command must run in a Slurm allocation, but SLURM_JOB_ID is not set").
			Hint("put the command in a batch script, and submit the script with sbatch")
	}
	env := numberReader{getenv: getenv}
	a := Allocation{Cluster: getenv("SLURM_CLUSTER_NAME"), JobID: env.required("SLURM_JOB_ID"),
		Restarts: env.optional("SLURM_RESTART_COUNT"), Nodes: env.required("SLURM_JOB_NUM_NODES")}
	return a, env.err
}

// Grant describes the resources that a job step has on one node.
type Grant struct {
	NodeIndex   int // position of the node in the step
	CPUs, GPUs  int
	MissingGPUs int   // GPUs that the job has on this node, but the step lacks; known only on the batch node
	MemoryBytes int64 // 0 if Slurm does not limit the memory
}

// CurrentGrant returns the grant that the environment of a job step describes.
func CurrentGrant(getenv func(string) string) (Grant, error) {
	env := numberReader{getenv: getenv}
	g := Grant{NodeIndex: env.optional("SLURM_NODEID"), CPUs: env.required("SLURM_CPUS_ON_NODE"), GPUs: env.optional("SLURM_GPUS_ON_NODE")}
	mib := cmp.Or(env.optional("SLURM_MEM_PER_NODE"), env.optional("SLURM_MEM_PER_GPU")*g.GPUs, env.optional("SLURM_MEM_PER_CPU")*g.CPUs)
	g.MemoryBytes = int64(mib) << 20
	if ids := getenv("SLURM_JOB_GPUS"); ids != "" && g.NodeIndex == 0 { // the step inherits the batch node's value
		g.MissingGPUs = max(len(strings.Split(ids, ","))-g.GPUs, 0)
	}
	return g, env.err
}

// numberReader parses environment variables, and keeps the first error.
type numberReader struct {
	getenv func(string) string
	err    error
}

func (r *numberReader) optional(name string) int {
	if r.getenv(name) == "" {
		return 0
	}
	return r.parse(name, 0)
}

func (r *numberReader) required(name string) int { return r.parse(name, 1) }

func (r *numberReader) parse(name string, least int) int {
	n, err := strconv.Atoi(r.getenv(name))
	if (err != nil || n < least) && r.err == nil {
		r.err = fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s is %q, but must be a number of at least %d", name, r.getenv(name), least).
			Hint("Slurm sets this environment variable; do not change it in the batch script")
	}
	return n
}
