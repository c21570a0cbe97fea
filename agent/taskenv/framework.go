package taskenv

import (
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"llmos/agent/mpi"
	"llmos/agent/ray"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// frameworkName returns the framework's name as written in a job file, or "" if it is unspecified.
func frameworkName(f pb.Framework) string {
	if f == pb.Framework_FRAMEWORK_UNSPECIFIED {
		return ""
	}
	return strings.ToLower(strings.TrimPrefix(f.String(), "FRAMEWORK_"))
}

// setFrameworkEnv sets the framework-specific environment variables. All addresses come from the
// ledger, are the same for every rank, and change with each attempt. port is MASTER_PORT.
func (s Site) setFrameworkEnv(a *pb.Assignment, g rankGroup, port int, set func(name, value string)) {
	word := frameworkName(a.GetFramework())
	if word == "" {
		s.setLocalMPIEnv(a, set)
		return
	}
	set("LLMOS_FRAMEWORK", word)
	switch a.GetFramework() {
	case pb.Framework_FRAMEWORK_PYTORCH:
		setPyTorchEnv(a, g, set)
	case pb.Framework_FRAMEWORK_TENSORFLOW:
		if config := tensorflowConfig(a); config != "" {
			set("TF_CONFIG", config)
		}
	case pb.Framework_FRAMEWORK_JAX:
		if port > 0 { // JAX reads this variable itself; sitecustomize.py passes the next two to JAX
			set("JAX_COORDINATOR_ADDRESS", net.JoinHostPort(g.host, strconv.Itoa(port)))
		}
		set("JAX_NUM_PROCESSES", strconv.Itoa(g.size))
		set("JAX_PROCESS_ID", strconv.Itoa(g.rank))
	case pb.Framework_FRAMEWORK_MPI:
		addrs := make([]string, len(a.GetPeers()))
		for i, p := range a.GetPeers() {
			addrs[i] = peerAddr(p)
		}
		set(mpi.PeersEnvVar, strings.Join(addrs, ","))
	case pb.Framework_FRAMEWORK_RAY:
		s.setRayEnv(a, g, set)
	}
}

// setPyTorchEnv sets the additional variables that torchrun would set, treating each task as a node
// with one process. It also sets torchrun's flags as PET_ variables, so that a command that runs
// torchrun finds the other tasks without any flags.
func setPyTorchEnv(a *pb.Assignment, g rankGroup, set func(name, value string)) {
	task, attempt := a.GetTask(), a.GetAttempt()
	rank, world := strconv.Itoa(g.rank), strconv.Itoa(g.size)
	set("GROUP_RANK", rank)
	set("GROUP_WORLD_SIZE", world)
	set("ROLE_NAME", task.GetRole())
	set("ROLE_RANK", strconv.Itoa(int(task.GetIndex())))
	if size := a.GetGroup().GetRoleSize(); size > 0 {
		set("ROLE_WORLD_SIZE", strconv.Itoa(int(size)))
	} else if roles := attempt.GetCounts(); len(roles) == 1 || a.GetRole().GetCountMin() == 0 {
		size := a.GetRole().GetCount()
		if len(roles) == 1 {
			size = roles[0]
		}
		set("ROLE_WORLD_SIZE", strconv.Itoa(int(size)))
	}
	set("TORCHELASTIC_RUN_ID", task.GetJobId())
	set("TORCHELASTIC_RESTART_COUNT", strconv.FormatUint(max(task.GetEpoch(), 1)-1, 10))
	set("TORCHELASTIC_USE_AGENT_STORE", "False") // rank 0 hosts the store itself
	set("PET_NPROC_PER_NODE", strconv.Itoa(max(1, len(a.GetAllocation().GetDevices()))))
	set("PET_MAX_RESTARTS", "0") // llmos restarts the whole gang instead
	if g.port == 0 {
		set("PET_STANDALONE", "1") // a single task uses a free port instead of the shared default
		return
	}
	set("PET_NNODES", world)
	set("PET_NODE_RANK", rank)
	set("PET_RDZV_ID", fmt.Sprintf("%s.e%d", task.GetJobId(), task.GetEpoch()))
	set("PET_RDZV_BACKEND", "static")
	set("PET_RDZV_ENDPOINT", net.JoinHostPort(g.host, strconv.Itoa(g.port)))
	set("PET_MASTER_ADDR", g.host)
}

// setLocalMPIEnv configures Open MPI for a task that runs mpirun itself, with all ranks inside the
// task.
func (s Site) setLocalMPIEnv(a *pb.Assignment, set func(name, value string)) {
	settings := mpi.NoCPUBindingEnv // always set, because a script may run mpirun
	if taskconventions.IsMPICommand(a.GetRole().GetCommand()) && s.runsAsRoot(a) {
		settings = slices.Concat(settings, mpi.AllowRootEnv)
	}
	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		set(name, value)
	}
}

func peerAddr(p *pb.Peer) string {
	return net.JoinHostPort(p.GetHost(), strconv.Itoa(int(p.GetPort())))
}

// tensorflowConfig returns the value of TF_CONFIG: the task addresses by role, and this task's role
// and index. Evaluators receive the cluster but are not listed in it. It returns "" if any task has
// no port.
func tensorflowConfig(a *pb.Assignment) string {
	type self struct {
		Type  string `json:"type"`
		Index int32  `json:"index"`
	}
	cluster := map[string][]string{}
	for _, p := range a.GetPeers() {
		if p.GetPort() == 0 || p.GetHost() == "" {
			return ""
		}
		if p.GetRole() != "evaluator" {
			// Peers are in rank order, which is also index order.
			cluster[p.GetRole()] = append(cluster[p.GetRole()], peerAddr(p))
		}
	}
	if len(cluster) == 0 {
		return ""
	}
	config, err := json.Marshal(struct {
		Cluster map[string][]string `json:"cluster"`
		Task    self                `json:"task"`
	}{cluster, self{a.GetTask().GetRole(), a.GetTask().GetIndex()}})
	if err != nil {
		return "" // cannot happen with only strings and numbers
	}
	return string(config)
}

// buildCommand returns the command that the shim runs. For an MPI or Ray job, the role's command is
// wrapped in the framework's task command.
func (s Site) buildCommand(a *pb.Assignment) []string {
	command := a.GetRole().GetCommand()
	switch a.GetFramework() {
	case pb.Framework_FRAMEWORK_MPI:
		return append([]string{s.Executable, mpi.TaskCommand, "--"}, command...)
	case pb.Framework_FRAMEWORK_RAY:
		return append([]string{s.Executable, ray.TaskCommand, "--"}, command...)
	}
	return addLauncherFlags(a, command)
}
