package agent

import (
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"llmos/agent/device"
	"llmos/agent/device/nvidia"
	"llmos/agent/device/sysfs"
	"llmos/agent/device/xid"
	"llmos/agent/exec"
	"llmos/agent/hooks"
	"llmos/agent/nodestatus"
	"llmos/agent/taskenv"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/gossip"
	"llmos/transport/swarm"
)

// Default values for Config.
const (
	DefaultListen  = ":7301"
	defaultPortMin = 20000 // start of the inclusive port range for tasks
	defaultPortMax = 29999
)

// Values for Config.OverrunPolicy.
const (
	OverrunEnd  = "end"  // warn, then kill the task if the next poll also shows an overrun
	overrunWarn = "warn" // only warn
	overrunOff  = "off"  // ignore overruns
)

const (
	warmShimCount            = 2                // shims started in advance to reduce task start latency
	defaultInventoryInterval = 15 * time.Second // time between device inventory scans
	fastInventoryInterval    = time.Second      // inventory interval with Config.FastGossip
	minLinkBytesPerSecond    = 100_000          // at this rate, sending one chunk takes about 10 s
	maxLabels                = 64
	maxLabelBytes            = 256
	grpcStopTimeout          = 5 * time.Second // time for active RPCs to finish at shutdown
	gossipLeaveTimeout       = time.Second
)

// NoCache is the value of Config.CacheDir that disables the shared download caches.
const NoCache = "none"

// Config configures an agent. Start from DefaultConfig and set DataDir.
type Config struct {
	// DataDir holds the agent's persistent state: identity, keys, journal, task directories and
	// logs. It is created if necessary. Task users need search permission on its parent
	// directories.
	DataDir string
	// PortableDataDir means that DataDir moves between hosts, and that the caller has ended the
	// previous agent and its tasks. The agent and the servers then accept a new host immediately.
	PortableDataDir bool
	// Listen is the host:port of the agent's only port (TCP and UDP). An empty host means all
	// interfaces, and port 0 selects a free port.
	Listen string
	// Advertise is the host or host:port at which servers reach the agent and remote tasks reach
	// local tasks. The host defaults to that of Listen, or else to the local address used to reach
	// the servers, which is detected again when it changes. The port defaults to the bound port.
	Advertise string
	// TaskNetwork is the interface, address or prefix (10.9.0.0/16) over which the tasks of a gang
	// communicate. It defaults to the advertised address.
	TaskNetwork string
	// Name is the node name. It defaults to the hostname, with part of the node ID appended if
	// another node already has that name.
	Name string
	// Join lists servers or other agents (host:port) through which to find the cluster.
	Join []string
	// Token is the join token. It is required for the first start, and is also used to rejoin after
	// the node was revoked or its certificate can no longer be renewed.
	Token string
	// Devices specifies simulated devices ("4xH100-80GB" or a YAML file) to use instead of the
	// hardware. "none" means no devices. If empty, the agent detects the hardware.
	Devices string
	// XIDs maps GPU errors to actions. The zero value is the built-in table.
	XIDs xid.Table
	// ForeignMemoryBytes is the device memory use by processes outside any task at which a device
	// stops accepting new tasks. 0 selects the default of package health, and a negative value
	// disables the check.
	ForeignMemoryBytes int64
	// OverrunPolicy determines what happens to a task that uses more memory of a shared device than
	// it was granted: "end" (the default), "warn" or "off".
	OverrunPolicy string
	// AllowMIG allows operators to create and destroy MIG slices through this agent.
	AllowMIG bool
	// CPUMilli and MemoryBytes override the node's CPU and memory capacity. 0 means the detected
	// capacity.
	CPUMilli, MemoryBytes int64
	// DiskBytes is the disk capacity that tasks can request on the file system of DataDir. 0 means
	// the size of the file system minus CacheBytes and minus 10% for checkpoints, logs and the
	// system.
	DiskBytes int64
	// CacheDir holds the download and compilation caches that tasks of the same queue and user
	// share. Each node uses its own subdirectory. It defaults to a directory in DataDir. NoCache
	// disables the caches.
	CacheDir string
	// CacheBytes limits the size of the caches. 0 means 10% of their file system. If the caches are
	// on the file system of DataDir, this amount is subtracted from the disk capacity for tasks.
	CacheBytes int64
	// LinkBytes limits the content sent to each other node, in bytes per second. 0 means no limit.
	LinkBytes int64
	// TransferIPs lists further addresses of this host, over which large transfers are spread.
	TransferIPs []netip.Addr
	MemoryDir   string // tmpfs for in-memory checkpoints; defaults to /dev/shm
	// SharedDir is an optional directory mounted on every node. Each job gets a subdirectory in it.
	SharedDir string
	// Labels describe the node for placement.
	Labels map[string]string
	// LogStore is where copies of this node's task logs are kept: the absolute path of a directory
	// that outlives the node, or s3://bucket/prefix. If empty, two other nodes keep the copies.
	LogStore string
	// TaskUser is the user for tasks that do not specify a user. It defaults to the agent's user.
	TaskUser string
	// AllowDevices lists patterns of device files, such as /dev/fuse, that every task may use in
	// addition to its allocated devices and the standard device files.
	AllowDevices []string
	// MountDirs lists the host directories that tasks may mount into their containers.
	MountDirs []*pb.HostFolder
	// TaskEnv lists NAME=VALUE entries that every task gets, unless its job sets the variable.
	TaskEnv []string
	// TaskMounts lists the read-only mounts that every container gets.
	TaskMounts []exec.Mount
	// Hooks names the site's prolog, epilog, health check and reboot program.
	Hooks hooks.Config
	// RuntimeSocket is the Unix socket of the container runtime. If empty, the agent tries the
	// default Docker and Podman sockets when a task needs a container.
	RuntimeSocket string
	// NoLandlock disables the sandbox of tasks that run as a different user than the agent. Only
	// file modes then protect the data directory and other tasks' files. The sandbox blocks that
	// access, but also prevents tasks from mounting file systems in their own namespaces.
	NoLandlock bool
	// TrustedQueues lists the queues whose tasks the node runs even if it cannot isolate them.
	TrustedQueues []string
	// NoImageSandbox leaves all images to the container runtime.
	NoImageSandbox bool
	// RegistryQueues lists the queues whose members may use the registry logins and all images of the node.
	RegistryQueues []string
	// PortMin and PortMax are the inclusive bounds of the ports allocated to tasks.
	PortMin, PortMax int
	// Executable is the path of the llmos binary, whose hidden subcommands implement the shim and
	// the NVML probe. It defaults to the running executable.
	Executable string
	// Version is the llmos version reported in the node record.
	Version string
	// Gossip enables gossip, through which the agent discovers additional servers. FastGossip
	// selects short intervals for tests on a single host.
	Gossip, FastGossip bool
	// Log is the agent's logger. DefaultConfig discards log output.
	Log *slog.Logger
}

// DefaultConfig returns the default configuration. The caller must set DataDir and, to join a
// cluster, Join and Token.
func DefaultConfig() Config {
	return Config{Listen: DefaultListen, PortMin: defaultPortMin, PortMax: defaultPortMax, Gossip: true,
		Log: slog.New(slog.DiscardHandler)}
}

// Validate checks the configuration. A returned error is a *fault.Error that names the invalid
// field and usually suggests a fix.
func (c Config) Validate() error {
	invalid := func(field, format string, args ...any) *fault.Error {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...).At(field, 0)
	}
	if c.DataDir == "" {
		return invalid("data-dir", "no data directory is set").Hint("set --data-dir to a directory that only this agent uses")
	}
	if _, _, err := net.SplitHostPort(c.Listen); err != nil {
		return invalid("listen", "invalid listen address %q: must be HOST:PORT", c.Listen).Hint("for example, use --listen :7301")
	}
	if c.Log == nil {
		return invalid("log", "no logger is configured")
	}
	for _, addr := range c.Join {
		if _, _, err := net.SplitHostPort(addr); err != nil {
			return invalid("join", "invalid server address %q: must be HOST:PORT", addr).Hint("for example, use --join 10.0.0.1:7300")
		}
	}
	if c.Name != "" && !nodestatus.IsValidNodeName(c.Name) {
		return invalid("name", "invalid node name %q", c.Name).
			Hint("use only letters, digits, '.', '_' and '-', and at most %d characters", nodestatus.MaxNodeNameBytes)
	}
	if err := c.Hooks.Validate(); err != nil {
		return err
	}
	return c.validateTaskSettings(invalid)
}

// validateTaskSettings checks the fields that affect tasks.
func (c Config) validateTaskSettings(invalid func(field, format string, args ...any) *fault.Error) error {
	if c.PortMin < 1 || c.PortMax > 65535 || c.PortMin > c.PortMax {
		return invalid("port-range", "invalid task port range %d-%d: must be an ascending range within 1-65535", c.PortMin, c.PortMax).
			Hint("for example, use --port-range 20000-29999")
	}
	switch c.OverrunPolicy {
	case "", OverrunEnd, overrunWarn, overrunOff:
	default:
		return invalid("memory-overrun", "unknown memory overrun policy %q", c.OverrunPolicy).Hint("use %s, %s or %s", OverrunEnd, overrunWarn, overrunOff)
	}
	if c.CPUMilli < 0 {
		return invalid("cpu", "invalid CPU capacity of %d millicores: must not be negative", c.CPUMilli)
	}
	if c.MemoryBytes < 0 {
		return invalid("memory", "invalid memory capacity of %d bytes: must not be negative", c.MemoryBytes)
	}
	if c.DiskBytes < 0 {
		return invalid("disk", "invalid disk capacity of %d bytes: must not be negative", c.DiskBytes)
	}
	if c.CacheDir != "" && c.CacheDir != NoCache && !filepath.IsAbs(c.CacheDir) {
		return invalid("cache-dir", "%q is not an absolute path", c.CacheDir)
	}
	if c.CacheBytes < 0 {
		return invalid("cache-size", "invalid cache size of %d bytes: must not be negative", c.CacheBytes).Hint("to disable the cache, use --cache-dir %s", NoCache)
	}
	if c.LinkBytes != 0 && c.LinkBytes < minLinkBytesPerSecond {
		return invalid("link-limit", "the bandwidth limit of %d bytes per second is too low for data transfers", c.LinkBytes).Hint("use at least 100K, or omit --link-limit for no limit")
	}
	if err := c.validateTransferIPs(invalid); err != nil {
		return err
	}
	if c.SharedDir != "" {
		if !filepath.IsAbs(c.SharedDir) {
			return invalid("shared-dir", "%q is not an absolute path", c.SharedDir)
		}
		if taskenv.IsMissingDir(c.SharedDir) {
			return invalid("shared-dir", "%s is not a directory on this node", c.SharedDir).Hint("create or mount the directory before you start the agent")
		}
	}
	if c.TaskUser != "" {
		if err := taskenv.CheckCanRunAsUser(c.TaskUser); err != nil {
			return invalid("user", "%w", err).Hint("use a user that exists on this node; to check, run: id %s", c.TaskUser)
		}
	}
	if c.RuntimeSocket != "" && !filepath.IsAbs(c.RuntimeSocket) {
		return invalid("engine", "the container runtime socket %q is not an absolute path", c.RuntimeSocket).Hint("for example, use --engine /run/docker.sock")
	}
	for _, pattern := range c.AllowDevices {
		if _, err := filepath.Match(pattern, ""); err != nil || !strings.HasPrefix(pattern, "/dev/") {
			return invalid("allow-device", "invalid device %q: must be a path or glob pattern under /dev/", pattern).Hint("for example, use --allow-device /dev/fuse or --allow-device '/dev/video*'")
		}
	}
	if err := taskenv.CheckMountDirs(c.MountDirs); err != nil {
		return fault.From(err).At("allow-mount", 0)
	}
	if err := taskenv.CheckNodeEnv(c.TaskEnv); err != nil {
		return fault.From(err).At("task-env", 0)
	}
	if len(c.Labels) > maxLabels {
		return invalid("labels", "the node has %d labels; the limit is %d", len(c.Labels), maxLabels)
	}
	for key, value := range c.Labels {
		if key == "" || len(key)+len(value) > maxLabelBytes {
			return invalid("labels", "invalid label %q: the key must not be empty, and the key and value together must be at most %d bytes", key+"="+value, maxLabelBytes)
		}
	}
	return nil
}

// RunsTasksAsRoot reports whether tasks that do not specify a user run as root.
func (c Config) RunsTasksAsRoot() bool { return c.TaskUser == "" && os.Geteuid() == 0 }

func (c Config) validateTransferIPs(invalid func(field, format string, args ...any) *fault.Error) error {
	if len(c.TransferIPs) > swarm.MaxStripeIPs {
		return invalid("transfer-ip", "%d addresses are given; the limit is %d", len(c.TransferIPs), swarm.MaxStripeIPs)
	}
	for _, ip := range c.TransferIPs {
		if !ip.IsGlobalUnicast() && !ip.IsLoopback() {
			return invalid("transfer-ip", "other nodes cannot connect to %s", ip).Hint("use the address of one network interface, such as 10.1.0.7")
		}
		if !net.ParseIP(c.listenHost()).IsUnspecified() {
			return invalid("transfer-ip", "the agent listens only on %s, so other nodes cannot connect to %s", c.listenHost(), ip).Hint("omit the host from --listen, as in --listen %s", DefaultListen)
		}
	}
	return nil
}

// listenHost returns the host on which tasks must listen to be reachable like the agent.
func (c Config) listenHost() string {
	if host, _, err := net.SplitHostPort(c.Listen); err == nil && host != "" {
		return host
	}
	return "0.0.0.0"
}

func (c Config) gossipProfile() gossip.TimingProfile {
	if c.FastGossip {
		return gossip.Fast
	}
	return gossip.LAN
}

// inventoryInterval returns the time between device inventory scans.
func (c Config) inventoryInterval() time.Duration {
	if c.FastGossip {
		return fastInventoryInterval
	}
	return defaultInventoryInterval
}

// deviceProbers returns the probers that discover this node's devices.
func (c Config) deviceProbers(nodeID string) ([]device.Prober, error) {
	switch c.Devices {
	case "":
		return []device.Prober{nvidia.NewProber(c.Executable, c.Log), sysfs.NewAMDProber("/"), sysfs.NewIntelProber("/"), sysfs.NewTPUProber("/")}, nil
	case "none":
		return nil, nil
	}
	p, err := device.NewSimulatedProber(c.Devices, nodeID)
	if err != nil {
		return nil, err
	}
	return []device.Prober{p}, nil
}
