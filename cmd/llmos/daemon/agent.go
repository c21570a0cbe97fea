//go:build linux

package daemon

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"llmos/agent"
	"llmos/agent/device/xid"
	"llmos/agent/hostcheck"
	"llmos/agent/taskenv"
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/cmd/llmos/daemon/daemonutil"
	"llmos/proto/fault"
	"llmos/server/jobspec"
)

// agentFlags holds the flags of `llmos agent`.
type agentFlags struct {
	processFlags
	hooks          hookFlags
	devices        string
	taskNetwork    string
	sharedDir      string
	logStore       string
	labels         []string
	user           string
	allowedDevices []string
	allowedMounts  []string
	taskEnv        []string
	taskMounts     []string
	noLandlock     bool
	noImageSandbox bool
	trustedQueues  []string
	registryQueues []string
	runtimeSocket  string
	portRange      string
	cpu            string
	memory         string
	disk           string
	noGossip       bool
	timing         string
	xidActions     string
	memoryOverrun  string
	linkLimit      string
	transferIPs    []string
	cacheDir       string
	memoryDir      string
	cacheSize      string
	foreignMemory  string
	shutdown       string
	allowMIG       bool
	check          bool
	wantsJSON      func() bool
}

// agentGCPercent is the agent's GOGC value. The agent shares the node's memory with tasks. Half the
// Go default saves 5 MiB with 200 tasks and adds 10% to the agent's small CPU usage.
const agentGCPercent = 50

const agentLong = `Run the llmos agent, which makes this host a node of the cluster. The agent detects the host's GPUs
and runs the tasks that the servers assign to the node. Tasks keep running while the agent or the
servers restart.

The first start requires --join and --token-file. Create the token with
"llmos token create --role agent", and save the token in the file. Later starts need neither flag.
--join can name a server, another agent, or a DNS name with several addresses.

If the agent runs as root, set --user to an unprivileged Unix account. Without --user, tasks run as
root by default. Only cluster operators and administrators can run tasks as root, so other users'
jobs stay pending if no agent sets --user.

Use --check to verify the host's drivers and configuration without starting the agent. The check
prints each problem with a suggested fix. With --check, the command exits with code 0 if the host
can run jobs.`

// Agent returns the `llmos agent` command.
func (c *Commands) Agent() *cobra.Command {
	o := &agentFlags{}
	cmd := &cobra.Command{
		Use: "agent", Short: "Run the agent that executes tasks on this host", Long: agentLong, Args: cmdutil.RequireArgCount(0, 0, "no arguments"),
		Example: "  llmos agent --join 10.0.0.1:7300 --token-file agent.token --shared-dir /srv/shared\n" +
			"  sudo llmos agent --join 10.0.0.1:7300 --token-file agent.token --user train\n" +
			"  llmos agent --join 10.0.0.1:7300 --token-file agent.token --devices 4xH100-80GB   # simulate four GPUs\n" +
			"  llmos agent --check",
		RunE: WithInit(func(cmd *cobra.Command, _ []string) error {
			file, err := o.loadSettingsFile(c, cmd, "agent")
			if err != nil {
				return err
			}
			cfg, err := c.agentConfig(cmd.Context(), o)
			if err != nil {
				return daemonconfig.AddErrorLocation(cmd.Flags(), err)
			}
			shutdown, err := c.shutdownPolicy(o.shutdown)
			if err != nil {
				return daemonconfig.AddErrorLocation(cmd.Flags(), err)
			}
			if o.check {
				return c.checkHost(cmd.Context(), cfg, o.wantsJSON())
			}
			if cmd.Flags().Changed("output") {
				return cmdutil.InvalidInputf("--output cannot be used without --check").Hint("to print the host check as JSON, run: llmos agent --check -o json")
			}
			if cfg.Token, err = o.takeJoinToken(c, cmd, cfg.DataDir); err != nil {
				return err
			}
			if os.Getenv("GOGC") == "" {
				daemonutil.SetGCPercent(agentGCPercent)
			}
			return daemonconfig.AddErrorLocation(cmd.Flags(), c.runAgent(cmd.Context(), cfg, shutdown, func() { file.PersistFlags(o.save, cfg.Log) }))
		}),
	}
	o.addFlags(cmd)
	o.wantsJSON = c.AddOutputFlag(cmd)
	f := cmd.Flags()
	f.Lookup("output").Usage = "with --check, print the report in this `FORMAT`: table or json"
	f.BoolVar(&o.check, "check", false, "check whether this host is ready to run jobs, print any problems, and exit")
	daemonconfig.MarkActionFlags(f, "output", "check")
	shown := &agentFlags{}
	cmd.AddCommand(c.processConfigCommand("agent", &shown.processFlags, shown.addFlags), c.agentLeaveCommand(), c.agentReadyCommand())
	return cmd
}

// addFlags registers the flags that configure an agent.
func (a *agentFlags) addFlags(cmd *cobra.Command) {
	a.processFlags.addFlags(cmd, "agent", agent.DefaultListen)
	f := cmd.Flags()
	f.StringVar(&a.devices, "devices", "", "simulate the GPUs in `SPEC`, which is a YAML file or a count and model such as 4xH100-80GB; for a node without GPUs, use --devices none (default: detect the real GPUs)")
	f.StringVar(&a.taskNetwork, "task-network", "", "send traffic between the ranks of a job over `NETWORK`: an interface such as ib0, an IP address, or a CIDR range (default: the agent's own address)")
	f.StringVar(&a.sharedDir, "shared-dir", "", "give each job a subdirectory ($LLMOS_JOB_DIR) in `DIR`, which must be on a filesystem that all nodes share, such as NFS")
	f.StringVar(&a.logStore, "log-store", "", "copy task logs to this `LOCATION`: a directory on durable storage, or s3://BUCKET/PREFIX?endpoint=URL (default: copy logs to two other nodes)")
	f.StringArrayVar(&a.labels, "label", nil, "add a node label as `NAME=VALUE`, such as rack=r7, for use in placement constraints (repeatable)")
	f.StringVar(&a.user, "user", "", "run tasks as this Unix `USER` unless the job specifies a user (default: the user that runs the agent)")
	f.StringArrayVar(&a.allowedDevices, "allow-device", nil, "allow all tasks to open this device `FILE`, such as /dev/fuse (repeatable)")
	f.StringArrayVar(&a.allowedMounts, "allow-mount", nil, "allow jobs to mount a host directory into containers, given as `[NAME=]DIR[:ro]`, such as datasets=/mnt/datasets:ro (repeatable)")
	f.StringArrayVar(&a.taskEnv, "task-env", nil, "set an environment variable in all tasks on this node, given as `NAME=VALUE`; a job can override the variable (repeatable)")
	f.StringArrayVar(&a.taskMounts, "task-mount", nil, "mount a host file or directory read-only into all containers on this node, given as `SOURCE[:TARGET]` (repeatable)")
	f.StringVar(&a.runtimeSocket, "engine", "", "path to the container runtime's `SOCKET` (default: detect Docker or Podman)")
	f.BoolVar(&a.noLandlock, "no-landlock", false, "disable the Landlock sandbox, so that tasks can mount filesystems and only Unix file permissions isolate tasks from each other")
	f.BoolVar(&a.noImageSandbox, "no-image-sandbox", false, "run all images with the container runtime, instead of the agent's own sandbox")
	f.StringArrayVar(&a.trustedQueues, "trust-queue", nil, cmdutil.TrustQueueUsage)
	f.StringArrayVar(&a.registryQueues, "registry-queue", nil,
		"let the members of `QUEUE` and its child queues use the node's registry logins and images; / means all queues (repeatable)")
	f.StringVar(&a.portRange, "port-range", "20000-29999", "range of ports that the agent assigns to tasks, as `FIRST-LAST`")
	f.StringVar(&a.cpu, "cpu", "", "number of CPU `CORES` that tasks can use on this node, such as 8 (default: all cores)")
	f.StringVar(&a.memory, "memory", "", "let the tasks on this node use up to `SIZE` of memory in total, such as 64Gi (default: all memory minus a system reserve)")
	f.StringVar(&a.disk, "disk", "", "let the tasks on this node request up to `SIZE` of disk space in total, such as 500Gi (default: 90% of the data directory's disk, minus the size of the download cache)")
	f.StringVar(&a.linkLimit, "link-limit", "", "limit artifact and checkpoint transfers to each other node to `SIZE` bytes per second, such as 100M (default: no limit)")
	f.StringArrayVar(&a.transferIPs, "transfer-ip", nil, "also send large artifacts and checkpoints through the network interface that has this `IP` address (repeatable)")
	f.StringVar(&a.memoryDir, "memory-dir", "", "store in-memory checkpoints in `DIR`, which is a directory on a tmpfs (default: /dev/shm)")
	f.StringVar(&a.cacheDir, "cache-dir", "", "cache task downloads (Hugging Face, pip) and compiled kernels in `DIR`; to disable the cache, use --cache-dir none (default: a cache inside the data directory)")
	f.StringVar(&a.cacheSize, "cache-size", "", "limit the cache of task downloads to `SIZE`, such as 200Gi (default: 10% of the disk)")
	f.StringVar(&a.xidActions, "xid-actions", "", "override the responses to NVIDIA Xid errors with `RULES`: a file, or a list such as '79=drain node,31=ignore' (default: see \"llmos xid\")")
	f.StringVar(&a.memoryOverrun, "memory-overrun", agent.OverrunEnd, "take this `ACTION` when a task on a shared GPU exceeds its GPU memory allocation: end (kill the task), warn (only warn) or off (do nothing)")
	f.StringVar(&a.foreignMemory, "stranger-memory", "", "stop scheduling tasks on a GPU when processes outside llmos use more than `SIZE` of its memory; to disable the check, use --stranger-memory off (default: 512Mi)")
	f.StringVar(&a.shutdown, "shutdown-deadline", "", "on SIGTERM or SIGINT, drain the node for up to `DURATION` before exiting; to leave the tasks running, use --shutdown-deadline off (default: 25s as the main process of a container or in a Slurm job, otherwise off)")
	f.BoolVar(&a.allowMIG, "allow-mig", false, `allow "llmos mig" to create and delete MIG instances on this node's GPUs`)
	f.BoolVar(&a.noGossip, "no-gossip", false, "disable server discovery through gossip, and find servers only through --join")
	f.StringVar(&a.timing, "timing", "lan", "use the gossip intervals of this `PROFILE`: lan for production, or fast for single-host tests")
	a.hooks.addFlags(f)
	daemonconfig.BindEnv(f, "engine", "LLMOS_ENGINE")
	daemonconfig.BindEnv(f, "devices", "LLMOS_DEVICES_SPEC")
	daemonconfig.BindEnv(f, "shared-dir", "LLMOS_SHARED_DIR")
	daemonconfig.BindEnv(f, "log-store", "LLMOS_LOG_STORE")
	daemonconfig.BindEnv(f, "user", "LLMOS_TASK_USER")
	daemonconfig.BindEnv(f, "trust-queue", "LLMOS_TRUST_QUEUE")
	daemonconfig.BindEnv(f, "registry-queue", "LLMOS_REGISTRY_QUEUE")
	daemonconfig.BindEnv(f, "link-limit", "LLMOS_LINK_LIMIT")
	daemonconfig.BindEnv(f, "memory-dir", "LLMOS_MEMORY_DIR")
	daemonconfig.BindEnv(f, "cache-dir", "LLMOS_CACHE_DIR")
	daemonconfig.BindEnv(f, "cache-size", "LLMOS_CACHE_SIZE")
	daemonconfig.BindEnv(f, "port-range", "LLMOS_PORT_RANGE")
	daemonconfig.BindEnv(f, "xid-actions", "LLMOS_XID_ACTIONS")
	daemonconfig.BindEnv(f, "memory-overrun", "LLMOS_MEMORY_OVERRUN")
	daemonconfig.BindEnv(f, "stranger-memory", "LLMOS_STRANGER_MEMORY")
	daemonconfig.BindEnv(f, "allow-mig", "LLMOS_ALLOW_MIG")
	daemonconfig.MarkPathFlags(f, "devices", "shared-dir", "log-store", "engine", "cache-dir", "xid-actions")
}

func (c *Commands) agentConfig(ctx context.Context, o *agentFlags) (agent.Config, error) {
	cfg := agent.DefaultConfig()
	var err error
	if cfg.DataDir, err = o.resolveDataDir(c, "agent"); err != nil {
		return cfg, err
	}
	if cfg.Log, err = o.newLogger(c.ErrOut); err != nil {
		return cfg, err
	}
	if cfg.PortMin, cfg.PortMax, err = daemonconfig.ParsePortRange(o.portRange); err != nil {
		return cfg, err
	}
	if cfg.Labels, err = daemonconfig.ParseLabels(o.labels); err != nil {
		return cfg, err
	}
	if cfg.SharedDir, err = c.AbsPath(o.sharedDir); err != nil {
		return cfg, err
	}
	if cfg.LogStore = o.logStore; cfg.LogStore != "" && !strings.Contains(cfg.LogStore, "://") {
		if cfg.LogStore, err = c.AbsPath(cfg.LogStore); err != nil {
			return cfg, err
		}
	}
	if cfg.MountDirs, err = taskenv.ParseMountDirs(o.allowedMounts); err != nil {
		return cfg, cmdutil.ErrorAtField(err, "--allow-mount")
	}
	if cfg.Hooks, err = c.hookConfig(&o.hooks); err != nil {
		return cfg, err
	}
	cfg.TaskEnv = o.taskEnv
	if cfg.TaskMounts, err = taskenv.ParseNodeMounts(o.taskMounts); err != nil {
		return cfg, cmdutil.ErrorAtField(err, "--task-mount")
	}
	for _, amount := range []struct {
		text, flag string
		parse      func(string) (int64, error)
		into       *int64
	}{
		{o.cpu, "--cpu", jobspec.ParseCPU, &cfg.CPUMilli}, {o.memory, "--memory", jobspec.ParseBytes, &cfg.MemoryBytes},
		{o.disk, "--disk", jobspec.ParseBytes, &cfg.DiskBytes}, {o.linkLimit, "--link-limit", jobspec.ParseBytes, &cfg.LinkBytes},
		{o.cacheSize, "--cache-size", jobspec.ParseBytes, &cfg.CacheBytes},
	} {
		if amount.text == "" {
			continue
		}
		if *amount.into, err = amount.parse(amount.text); err != nil {
			return cfg, cmdutil.ErrorAtField(err, amount.flag)
		}
	}
	for _, text := range o.transferIPs {
		ip, err := netip.ParseAddr(text)
		if err != nil {
			return cfg, cmdutil.InvalidInputf("%s is not an IP address", fault.Quoted(text)).At("--transfer-ip", 0).Hint("use an address of this host without a port, such as 10.1.0.7")
		}
		cfg.TransferIPs = append(cfg.TransferIPs, ip)
	}
	if cfg.MemoryDir, err = c.AbsPath(o.memoryDir); err != nil {
		return cfg, err
	}
	if cfg.CacheDir = o.cacheDir; cfg.CacheDir != agent.NoCache {
		if cfg.CacheDir, err = c.AbsPath(cfg.CacheDir); err != nil {
			return cfg, err
		}
	}
	if cfg.XIDs, err = xid.ParseOverrides(ctx, o.xidActions); err != nil {
		return cfg, cmdutil.ErrorAtFlagKeepLine(err, "--xid-actions")
	}
	if o.foreignMemory == "off" {
		cfg.ForeignMemoryBytes = -1
	} else if o.foreignMemory != "" {
		if cfg.ForeignMemoryBytes, err = jobspec.ParseBytes(o.foreignMemory); err != nil {
			return cfg, cmdutil.ErrorAtField(err, "--stranger-memory")
		}
	}
	if cfg.FastGossip = o.timing == "fast"; !cfg.FastGossip && o.timing != "lan" {
		return cfg, cmdutil.InvalidInputf("invalid timing profile %q: must be lan or fast", o.timing).At("--timing", 0)
	}
	cfg.Listen, cfg.Advertise, cfg.Name, cfg.Join, cfg.Token = o.listen, o.advertise, o.name, o.join, o.token
	cfg.OverrunPolicy, cfg.AllowMIG, cfg.TaskNetwork = o.memoryOverrun, o.allowMIG, o.taskNetwork
	cfg.Devices, cfg.TaskUser, cfg.Gossip, cfg.Version = o.devices, o.user, !o.noGossip, c.Version()
	cfg.AllowDevices, cfg.NoLandlock, cfg.RuntimeSocket = o.allowedDevices, o.noLandlock, o.runtimeSocket
	cfg.NoImageSandbox = o.noImageSandbox
	if cfg.RegistryQueues, err = cmdutil.ParseQueues("--registry-queue", o.registryQueues); err != nil {
		return cfg, err
	}
	cfg.TrustedQueues, err = cmdutil.ParseTrustedQueues(o.trustedQueues)
	return cfg, err
}

// RunGuestAgent runs an agent whose tasks cannot outlive it. When ctx is canceled, the agent drains
// its node for up to deadline.
func (c *Commands) RunGuestAgent(ctx context.Context, cfg agent.Config, deadline time.Duration) error {
	return c.runAgent(ctx, cfg, shutdownPolicy{deadline: deadline}, func() {})
}

func (c *Commands) runAgent(ctx context.Context, cfg agent.Config, shutdown shutdownPolicy, whenReady func()) error {
	syscall.Umask(daemonUmask)
	defer daemonutil.TuneGC(agentGCPercent)()
	g, err := agent.New(cfg)
	if err != nil {
		return err
	}
	return errors.Join(daemonutil.RunWithSystemdNotify(ctx, c.Getenv(daemonutil.NotifySocketEnvVar), shutdown.apply(g, cfg), whenReady), g.Close())
}

// checkHost runs the preflight checks and prints a report. It returns ErrCheckFailed if the
// host cannot run jobs.
func (c *Commands) checkHost(ctx context.Context, cfg agent.Config, asJSON bool) error {
	syscall.Umask(daemonUmask) // for the trial task
	list := agent.CheckHost(ctx, cfg)
	if err := hostcheck.WriteReport(c.Out, list, asJSON, c.OutputWidth(), c.Color); err != nil || hostcheck.IsReady(list) {
		return err
	}
	return cmdutil.ErrCheckFailed
}
