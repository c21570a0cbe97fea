package slurm

import (
	"slices"
	"strconv"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// This file checks a step before its job exists.

// The size of a node that is assumed to be large enough for any job.
const (
	ampleCPUs   = 4096
	ampleGPUs   = 64
	ampleMemory = 1 << 30 // MiB
)

// CheckLayoutOptions returns an error if the layout options of a step are invalid in any job.
func CheckLayoutOptions(v Values) error {
	if _, err := ParseResources(v); err != nil {
		return err
	}
	r := stepRequest{gpuBind: v["gpu-bind"]}
	_, err := r.bindGPUs(make([]int, ampleGPUs), 1)
	return err
}

// CheckStepFits returns an error if a step does not fit a job with the given options on large nodes.
func CheckStepFits(job, step Values) error {
	r, err := ParseResources(job)
	if err != nil {
		return err
	}
	node := Share{CPUs: ampleCPUs, GPUs: ampleGPUs, Memory: ampleMemory}
	count := min(max(r.MaxNodes, r.Tasks, r.GPUs, 1), limits.Tasks)
	shares, err := LayOutJob(r, slices.Repeat([]Capacity{{Total: node, Free: node}}, count))
	if err != nil {
		return err
	}
	allocation := &pb.SlurmAllocation{Spec: &pb.SlurmSpec{Options: job}}
	var hosts []string
	for i, share := range shares {
		if TakesWholeNodes(job) {
			share = node
		}
		allocation.Nodes = append(allocation.Nodes, &pb.SlurmNode{Cpus: int32(share.CPUs), Gpus: int32(share.GPUs)})
		hosts = append(hosts, strconv.Itoa(i))
	}
	if job.Has("ntasks") && !step.Has("ntasks-per-node") { // srun reads SLURM_NTASKS
		step = Merge(Values{"ntasks": job["ntasks"]}, step)
	}
	_, err = NewStepLedger(allocation, hosts).Acquire(step)
	return err
}
