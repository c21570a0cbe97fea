// Package slurm defines the behavior of Slurm's commands that llmos reproduces: options, directives,
// host lists, the layout of jobs and steps, and environment variables. The reference is Slurm 22.05.
// The package is pure.
//
// A Slurm job is an llmos job with one task on each node. Package agent/slurmnode implements those
// tasks, and package cmd/llmos/slurmcli implements the commands.
package slurm

import pb "llmos/proto/llmos/v1"

// Version is the release of Slurm that the commands report.
const Version = "22.05.8"

// Commands lists the names under which the llmos binary acts as a Slurm command.
var Commands = []string{"sbatch", "srun", "salloc", "squeue", "scancel", "sacct", "scontrol", "sinfo"}

const (
	// NodeCommand is the hidden subcommand that every task of a Slurm job runs.
	NodeCommand = "slurm-node"
	// PortName is the first port of every role. The task accepts steps on that port.
	PortName = "slurm"

	// AllocationFile is delivered to rank 0 like a secret. A user's secret cannot have this name.
	AllocationFile = "slurm allocation"
	// PayloadFile is delivered in the same way.
	PayloadFile = "slurm payload"

	// WarningSignal is the time limit warning that a task receives. The task converts it to the signal in
	// --signal, which can be the stop signal.
	WarningSignal = "SIGXCPU"

	// MaxTasksPerNode is the default of Slurm's setting of the same name.
	MaxTasksPerNode = 512
	// BatchStep is the step ID of the batch script.
	BatchStep = -1
	// OutOfMemorySignal takes the place of the signal in the record of a step that ran out of memory.
	OutOfMemorySignal = 125
)

// StepPort returns the port on which a task accepts steps.
func StepPort(a *pb.Allocation) int32 {
	ports := a.GetPorts()
	if a.GetHoldsRendezvous() && len(ports) > 0 {
		ports = ports[1:]
	}
	if len(ports) == 0 {
		return 0
	}
	return ports[0]
}

// RoleCPUs returns the whole CPUs of one task of a role.
func RoleCPUs(role *pb.RoleSpec) int32 { return WholeCPUs(role.GetResources().GetCpuMilli()) }

// WholeCPUs converts millicores to whole CPUs. Every task counts as at least one CPU.
func WholeCPUs(milli int64) int32 { return int32(max(1, milli/1000)) }
