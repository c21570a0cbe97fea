package hostcheck

import (
	"fmt"
	"io/fs"
	"slices"

	"llmos/agent/tasknet"
)

// Facts is the information collected from a host. Anything absent or unreadable has its zero value.
type Facts struct {
	Trial   *Trial        // set by the caller of CollectFacts; nil if no task was run
	Network *tasknet.Host // set by the caller of CollectFacts; may be nil

	NVIDIA     NVIDIAFacts
	AMD        AMDFacts
	InfiniBand InfiniBandFacts
	ACS        ACSFacts
	Containers ContainerFacts
	Kernel     KernelFacts

	TaskUser           User // default user for tasks
	AgentUser          User // user that runs the agent, assumed to be the current user
	DataDir            DirFacts
	Tmp                MountFacts
	SharedMem          MountFacts // /dev/shm
	LogoutRemovesIPC   bool       // systemd-logind deletes the files of TaskUser in /dev/shm at logout
	Clock              ClockState
	HostName           string
	HostAddrs          []string // addresses of HostName in /etc/hosts
	Limits             ResourceLimits
	ListeningPorts     []int  // TCP ports in the LISTEN state
	EphemeralPorts     [2]int // range of local ports for outgoing connections
	UnreachableServers []string
}

// PCIDevice is a device on the PCI bus.
type PCIDevice struct {
	Address string // for example, 0000:19:00.0
	Driver  string // empty if no driver is bound
}

// NVIDIAFacts describes the host's NVIDIA GPUs and driver.
type NVIDIAFacts struct {
	GPUs                 []PCIDevice
	Switches             int
	ModuleVersion        string   // version of the loaded kernel module; empty if not loaded
	OpenModule           bool     // the loaded module is the open-source variant
	BuiltForKernels      []string // kernel releases for which the module is installed
	Libraries            []string // installed versions of libcuda and libnvidia-ml
	Files                []string // base names of /dev/nvidia*
	FabricManagerRunning bool
	SMI                  *SMIReport // nil if nvidia-smi was not run or failed

	// NVLink 5 switches, as on HGX B200, are not on the PCI bus. The host manages the switches
	// through InfiniBand adapters.
	SwitchManagers       []string // PCI addresses of those adapters
	SubnetManagerRunning bool     // nvlsm is running
	UMADLoaded           bool     // the ib_umad module is loaded

	Domain      string // multi-node NVLink domain; empty if there is none
	DomainError string // why the domain could not be read
	IMEXRunning bool
	IMEXChannel bool
}

// AMDFacts describes the host's AMD GPUs and driver.
type AMDFacts struct {
	GPUs []PCIDevice
	KFD  FilePermissions
	// RenderNodes is the number of /dev/dri/renderD* files.
	RenderNodes int
}

// InfiniBandFacts describes the host's InfiniBand and RoCE adapters.
type InfiniBandFacts struct {
	Adapters int
	Active   int  // number of active ports
	PeerMem  bool // nvidia-peermem is loaded
	Library  bool // libibverbs is installed
	EFA      bool // an adapter is an AWS Elastic Fabric Adapter

	OFIPlugin string // path of NCCL's libfabric plugin, which EFA needs; empty if none was found

	// These fields cover only the adapters that have an active port.
	ActiveAdapters    []string // names
	Addresses         []string // PCI addresses
	WithoutProvider   []string // adapters for which libibverbs has no provider
	WithoutDeviceFile []string // adapters that have no file in /dev/infiniband
	DeniedFiles       []string // device files that the task user cannot open
}

// ACSFacts describes Access Control Services on the PCI switch ports above the GPUs and adapters.
type ACSFacts struct {
	Ports       int
	Unreadable  int      // number of ports whose configuration could not be read
	Redirecting []string // addresses of the ports that redirect peer-to-peer traffic
}

// ContainerFacts describes the host's support for container images.
type ContainerFacts struct {
	Socket        string // socket of the container runtime; empty if none was found
	NVIDIARuntime bool   // Docker is configured with the NVIDIA container runtime
	CDI           bool   // a CDI spec describes the NVIDIA GPUs

	Apptainer    string // path of apptainer or singularity; empty if neither is installed
	NoNamespaces bool   // unprivileged user namespaces, which Apptainer needs, are disabled
}

// KernelFacts describes the kernel's features.
type KernelFacts struct {
	Release      string
	Landlock     int  // ABI version; 0 if unsupported
	NoNamespaces bool // the agent cannot create mount and PID namespaces
	SecureBoot   bool
	Cgroups      string   // "v2", "v1", or empty if not mounted
	HasCgroupV2  bool     // cgroup v2 is mounted, possibly next to v1
	Controllers  []string // available cgroup controllers
	ReadOnly     bool     // the cgroup file system is mounted read-only
}

// isOlderThan returns false if the release is unknown.
func (k KernelFacts) isOlderThan(wantMajor, wantMinor int) bool {
	var major, minor int
	_, err := fmt.Sscanf(k.Release, "%d.%d", &major, &minor)
	return err == nil && (major < wantMajor || major == wantMajor && minor < wantMinor)
}

// User is a user account on the host.
type User struct {
	Name   string
	UID    int
	Groups []int
}

// FilePermissions holds a file's mode and owner. The zero value means that the file does not exist.
type FilePermissions struct {
	Mode     fs.FileMode
	UID, GID int
	Exists   bool
}

// DirFacts describes the agent's data directory.
type DirFacts struct {
	UntraversableDir string // first ancestor that the task user cannot traverse; empty if none
	UnwritableDir    string // deepest existing directory of the path, if the agent cannot write there
	Free, Total      int64  // bytes in the file system; 0 if unknown
	Mount            MountFacts
	// If the directory is on the root file system: the local disk with the most free space, if any.
	OtherDisk     string
	OtherDiskFree int64
}

// MountFacts describes a mounted file system.
type MountFacts struct {
	Exists bool
	NoExec bool
	Bytes  int64 // size limit of a tmpfs
}

// ClockState indicates whether the system clock is synchronized with a time server.
type ClockState int

// Values of ClockState.
const (
	ClockUnknown ClockState = iota
	ClockUnsynchronized
	ClockSynchronized
)

// ResourceLimits are the limits that the agent would inherit. A negative value means unlimited or
// unknown.
type ResourceLimits struct{ LockedBytes, Files int64 }

// allows reports whether u has all the permissions in bits, where 4 is read, 2 is write and 1 is
// execute.
func (f FilePermissions) allows(u User, bits fs.FileMode) bool {
	switch {
	case u.UID == 0:
		return true
	case f.UID == u.UID:
		return f.Mode>>6&bits == bits
	case slices.Contains(u.Groups, f.GID):
		return f.Mode>>3&bits == bits
	}
	return f.Mode&bits == bits
}

// Trial is the result of a real task that ran with the agent's settings.
type Trial struct {
	Err error

	// On a host with EFA, a task also loads NCCL's network plugin, unless Err is set.
	Plugin    string // the library that the task loaded
	PluginErr error
}
