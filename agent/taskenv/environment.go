package taskenv

import (
	"maps"
	"net"
	"path/filepath"
	"slices"
	"sort"
	"strconv"
	"strings"

	"llmos/agent/exec"
	"llmos/agent/tasknet"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/proto/taskconventions"
)

const attemptKeyFile = "attempt.key"

// Site holds the settings that all tasks on this node share.
type Site struct {
	NodeID, NodeName string
	Host             string // address on which tasks listen for remote connections; empty if unknown
	TasksDir         string // parent of the task directories
	SharedDir        string // directory mounted on every node; may be empty
	Executable       string // path of the llmos binary, for subcommands that run inside a task
	TaskUser         string // default user for tasks; empty means the agent's user

	RegistryQueues []string // see agent.Config

	// Directories with the files of the agent and of all tasks, in the format of taskfs.NewAccess.
	PrivatePaths []string

	SoloPorts  *SoloPortAllocator // allocates MASTER_PORT for single-task attempts; may be nil
	MPSPipeDir func() string      // returns the MPS pipe directory, or "" without MPS; may be nil
	// Returns a device of this node, or nil for an unknown ID; may be nil.
	Device func(id string) *pb.Device
	// Returns the device files that grant access to one NVIDIA MIG slice; may be nil.
	MIGCapabilityFiles func(id string) ([]string, error)
	// Reports whether the node has a device from vendor; may be nil.
	HasVendor func(vendor string) bool
	Node      func() *pb.Node     // returns the current node record; may be nil
	Network   func() tasknet.Host // describes the node's network; may be nil
	Sysfs     string              // sysfs mount point; defaults to /sys

	Env    []string     // NAME=VALUE entries for every task; a job can override them
	Mounts []exec.Mount // read-only mounts for every container

	AllowedDevices []string // patterns of device files that every task may use
	RuntimeSocket  string   // container runtime socket; empty means the default locations
	HiddenDir      string   // the agent's data directory, which the sandbox hides; empty disables the sandbox
	TmpfsDirs      []string // parents of the tasks' secrets and in-memory checkpoints, which the sandbox hides

	Attempts      *AttemptDirs   // nil gives each task its own temporary directory and sandbox
	SharedEntries *SharedEntries // nil leaves all of SharedDir visible to tasks
	RealSharedDir func() string  // returns the cached real path of SharedDir; may be nil

	Caches       *DownloadCaches  // nil disables the shared download caches
	ProcessDirs  *ProcessDirIndex // nil disables process parking
	ShortLinkDir string           // directory for short symlinks to task directories; may be empty

	CanMountWorkdir bool // tasks without a container can get exec.StableWorkdir; see ProbeWorkdirMount
}

// buildEnv returns the task's complete environment as NAME=value strings in a fixed order. Nothing
// is inherited from the agent. The role may override any variable except the LLMOS_ variables and
// the MPS limits. localWorld is the number of the attempt's tasks on this node.
func (s Site) buildEnv(a *pb.Assignment, localWorld int) []string {
	return s.buildEnvOnNetwork(a, s.readTaskNetwork(a), localWorld)
}

func (s Site) buildEnvOnNetwork(a *pb.Assignment, network taskNetwork, localWorld int) []string {
	task, allocation, dir := a.GetTask(), a.GetAllocation(), s.TaskDir(a.GetTask().GetId())
	env, seen := map[string]string{}, s.visibleDeviceEnv(allocation.GetDevices())
	order := []string{}
	set := func(name, value string) {
		if _, there := env[name]; !there {
			order = append(order, name)
		}
		env[name] = value
	}
	s.setBaseEnv(a, set)
	group := rankGroupOf(a, localWorld)
	port := s.setRankEnv(a, group, set)
	var fromNode []string
	setFromNode := func(name, value string) {
		if _, isOverridden := a.GetRole().GetEnv()[name]; !isOverridden && !slices.Contains(fromNode, name) {
			fromNode = append(fromNode, name)
		}
		set(name, value)
	}
	s.setNetworkEnv(a, network, setFromNode)
	s.setTransportEnv(a, network, localWorld, setFromNode)
	setThreadCountEnv(a, localWorld, set)
	s.setNodeEnv(setFromNode)
	if needsNCCLConf(a, network, localWorld) {
		setFromNode(taskconventions.EnvNCCLConfFile, s.ncclConfPath(a))
	}
	for _, v := range seen.variables {
		set(v.name, v.value)
	}
	set("LLMOS_JOB_ID", task.GetJobId())
	set("LLMOS_JOB_NAME", a.GetJobName())
	set("LLMOS_TASK_ID", task.GetId())
	set("LLMOS_EPOCH", strconv.FormatUint(task.GetEpoch(), 10))
	set("LLMOS_ROLE", task.GetRole())
	set("LLMOS_ROLE_INDEX", strconv.Itoa(int(task.GetIndex())))
	if of := a.GetSpareOf(); of != "" {
		set("LLMOS_SPARE_OF", of)
	}
	if ms := a.GetLostAfterMs(); ms > 0 {
		set("LLMOS_LOST_AFTER_MS", strconv.FormatInt(ms, 10))
	}
	setArrayEnv(a, set)
	setParameterEnv(a, set)
	s.setFrameworkEnv(a, group, port, set)
	set("LLMOS_NODE_ID", s.NodeID)
	set("LLMOS_NODE_NAME", s.NodeName)
	if s.Host != "" {
		set(taskconventions.EnvHost, s.listenHost(a))
	}
	set("LLMOS_DEVICES", strings.Join(seen.ids, ","))
	set("LLMOS_TASK_DIR", dir)
	set("LLMOS_PROGRAM", s.Executable)
	set("LLMOS_ATTEMPT_KEY_FILE", filepath.Join(dir, attemptKeyFile))
	if jobDir := s.sharedJobDir(a); jobDir != "" {
		set("LLMOS_JOB_DIR", jobDir)
	}
	s.setCheckpointEnv(a, set)
	s.setVolumeEnv(a, set)
	setPortEnv(a, set)
	setRoleEnv(a, set)
	setServiceEnv(a, set)
	own := make([]string, 0, len(a.GetRole().GetEnv()))
	for name := range a.GetRole().GetEnv() {
		own = append(own, name)
	}
	sort.Strings(own)
	for _, name := range own {
		// Container steps reach the sockets of a Slurm job only in the task's own temporary directory.
		isReserved := strings.HasPrefix(name, taskconventions.EnvPrefix) || a.GetSlurm() && name == "TMPDIR"
		if !isReserved {
			set(name, roleEnvValue(a, name))
		}
	}
	s.setPythonPathEnv(a, set)
	s.setMPSEnv(a, set)
	set(taskconventions.EnvNodeVariables, taskconventions.FormatNodeVariables(fromNode, func(name string) string { return env[name] }))
	out := make([]string, len(order))
	for i, name := range order {
		out[i] = name + "=" + env[name]
	}
	return out
}

// setPortEnv sets one environment variable for each of the task's named ports.
func setPortEnv(a *pb.Assignment, set func(name, value string)) {
	ports := NamedPorts(a)
	for _, name := range a.GetRole().GetPorts() {
		if port := ports[name]; port > 0 && name != subjobs.GuardPort {
			set(taskconventions.PortEnvName(name), strconv.Itoa(port))
		}
	}
}

// NamedPorts returns the task's allocated ports, keyed by the names in its role.
func NamedPorts(a *pb.Assignment) map[string]int {
	ports, named := a.GetAllocation().GetPorts(), map[string]int{}
	if a.GetAllocation().GetHoldsRendezvous() && len(ports) > 0 {
		ports = ports[1:]
	}
	for i, name := range a.GetRole().GetPorts() {
		if i < len(ports) {
			named[name] = int(ports[i])
		}
	}
	return named
}

// setCheckpointEnv sets the checkpoint directory and, for in-memory checkpoints, the save interval.
func (s Site) setCheckpointEnv(a *pb.Assignment, set func(name, value string)) {
	if ms := a.GetCheckpoint().GetMemoryEveryMs(); ms > 0 {
		set("LLMOS_CHECKPOINT_SECONDS", strconv.FormatFloat(float64(ms)/1000, 'f', -1, 64))
	}
	dir := ""
	if UsesPrivateCheckpointDir(a) {
		dir = exec.DefaultCheckpointDir(s.TaskDir(a.GetTask().GetId()))
	} else if path := a.GetCheckpoint().GetPath(); path != "" {
		if rel, err := RelPathWithin(s.Workdir(a), path); err == nil {
			dir = filepath.Join(s.Workdir(a), filepath.FromSlash(rel))
		}
	}
	if dir == "" {
		return
	}
	if stable := s.StableWorkdir(a); stable != "" {
		dir = stable + strings.TrimPrefix(dir, s.Workdir(a))
	}
	set("LLMOS_CHECKPOINT_DIR", dir)
}

// setArrayEnv sets the index and bounds for an array task.
func setArrayEnv(a *pb.Assignment, set func(name, value string)) {
	if count := a.GetArrayCount(); count > 0 {
		set("LLMOS_ARRAY_INDEX", strconv.Itoa(int(a.GetArrayIndex())))
		set("LLMOS_ARRAY_COUNT", strconv.Itoa(int(count)))
		set("LLMOS_ARRAY_MIN", strconv.Itoa(int(a.GetArrayMin())))
		set("LLMOS_ARRAY_MAX", strconv.Itoa(int(a.GetArrayMax())))
	}
}

// setParameterEnv sets one environment variable for each parameter of a sweep.
func setParameterEnv(a *pb.Assignment, set func(name, value string)) {
	for _, name := range slices.Sorted(maps.Keys(a.GetParameters())) {
		set(taskconventions.ParameterEnvName(name), a.Parameters[name])
	}
}

// rendezvousHost returns host without a port, or the loopback address if host is empty.
func rendezvousHost(host string) string {
	if host != "" {
		if h, _, err := net.SplitHostPort(host); err == nil {
			return h
		}
		return host
	}
	return "127.0.0.1"
}
