package taskenv

import (
	"strconv"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// setRankEnv sets the rank and rendezvous variables and returns MASTER_PORT, or 0 if there is none.
// Each task sees only its own devices, so it counts as one node with one process. LOCAL_RANK, which
// scripts use to select a device, is 0 regardless of other tasks on the host.
//
// If a task has several devices and its job specifies no framework, the script starts its own
// workers and LOCAL_RANK is omitted. Libraries treat that variable as a sign that a launcher has
// already started the workers:
//
//   - Lightning (LightningEnvironment.creates_processes_externally) with devices=4 would wait for
//     three other processes.
//   - Accelerate's PartialState, and therefore the Transformers Trainer, would use only the first
//     device.
//
// RANK and WORLD_SIZE count the tasks of g. They are read by torch.distributed's env:// and by
// scripts that call torchrun --nnodes $WORLD_SIZE --node_rank $RANK. Lightning reads NODE_RANK
// instead on multiple nodes. PET_MASTER_PORT is the default for torchrun's --master_port. Without
// it, all torchrun scripts on a host would use port 29500.
//
// TORCHELASTIC_RUN_ID is set only for framework: pytorch, because it makes Lightning's
// TorchElasticEnvironment expect one process per rank. Slurm variables are not set, because
// Lightning would expect srun. Open MPI's rank variables are not set, because MPI_Init would expect
// mpirun.
//
// testdata/shapes.txt lists the variables for each job shape.
func (s Site) setRankEnv(a *pb.Assignment, g rankGroup, set func(name, value string)) (port int) {
	rank := strconv.Itoa(g.rank)
	set("RANK", rank)
	set("WORLD_SIZE", strconv.Itoa(g.size))
	if !spawnsOwnWorkers(a) {
		set(localRankEnvVar, "0")
		set(localWorldSizeEnvVar, "1")
	}
	set("NODE_RANK", rank)
	set("MASTER_ADDR", g.host)
	if port = s.masterPort(a, g); port > 0 {
		set("MASTER_PORT", strconv.Itoa(port))
		set("PET_MASTER_PORT", strconv.Itoa(port))
	}
	set(taskconventions.EnvLocalRank, strconv.Itoa(g.localRank))
	set(taskconventions.EnvLocalWorldSize, strconv.Itoa(g.localSize))
	return port
}

const (
	localRankEnvVar      = "LOCAL_RANK"
	localWorldSizeEnvVar = "LOCAL_WORLD_SIZE"
)

// spawnsOwnWorkers reports whether the task's program is expected to start one process per device
// itself.
func spawnsOwnWorkers(a *pb.Assignment) bool {
	named := a.GetFramework() != pb.Framework_FRAMEWORK_UNSPECIFIED && a.GetFramework() != pb.Framework_FRAMEWORK_NONE
	return !named && len(a.GetAllocation().GetDevices()) > 1
}

// masterPort returns the port on which rank 0 listens: the ledger's rendezvous port, or a locally
// allocated port for a group with one task.
func (s Site) masterPort(a *pb.Assignment, g rankGroup) int {
	if g.port > 0 {
		return g.port
	}
	if s.SoloPorts == nil || g.size > 1 {
		return 0
	}
	// Probing a block takes about 100 system calls, so tasks that cannot be engines skip it.
	mayBeEngine := a.GetService() != nil || len(a.GetAllocation().GetDevices()) > 0
	return s.SoloPorts.Allocate(a.GetTask().GetId(), mayBeEngine)
}
