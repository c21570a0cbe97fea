//go:build linux

package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"llmos/agent"
	"llmos/agent/device/nvidia"
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/consoleproxy"
	"llmos/cmd/llmos/credentials"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/cmd/llmos/daemon/daemonutil"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server"
	"llmos/server/gateway"
	"llmos/transport"
)

const (
	devSimulatedDevices    = "4xH100-80GB" // used if the machine has no GPU
	devServerAddr          = "127.0.0.1:7300"
	devAgentAddr           = "127.0.0.1:7301"
	devGatewayAddr         = "127.0.0.1:" + defaultGatewayPort
	devStartTimeout        = 30 * time.Second
	devStopRounds          = 5                // limits how often Ctrl-C looks for jobs that were submitted meanwhile
	devStopTimeout         = 20 * time.Second // for tasks to exit after Ctrl-C, in addition to the grace period
	devGatewayDrainTimeout = time.Second      // short, because service replicas are already stopped
	devPollInterval        = 50 * time.Millisecond
	devGPUProbeTimeout     = 10 * time.Second
	devLogFile             = "llmos.log"
	devHeartbeatTimeout    = 200 * time.Millisecond // short, because a single server has no peers to wait for
	devLeaderLease         = 150 * time.Millisecond
)

// devFlags holds the flags of `llmos dev`.
type devFlags struct {
	dataDir       string
	clientDir     string
	trustedQueues []string
	devices       string
	listen        string
	agentListen   string
	gateway       string
	console       string
	runtimeSocket string
	user          string
	poolCommands  string
	keepTasks     bool
	plainHTTP     bool
	gatewayIfFree bool // --gateway was not set, so an address in use is not an error
}

const devLong = `Run a single-machine cluster for development and testing. The command starts a server and an agent
in one process. The server and the agent listen on the loopback interface and use mutual TLS.

The command saves your credentials, so other llmos commands work immediately in another terminal.
If you are logged in to another cluster, that cluster stays selected, and the command adds the
context "dev". The cluster state persists in the data directory.

If the machine has no NVIDIA GPU, the agent simulates four GPUs so that you can try multi-GPU jobs
and queues.

Ctrl-C stops all jobs and then the cluster. With --keep-tasks, tasks keep running, and the next
"llmos dev" resumes managing them.`

// Dev returns the `llmos dev` command.
func (c *Commands) Dev() *cobra.Command {
	o := &devFlags{}
	cmd := &cobra.Command{
		Use: "dev", Short: "Run a single-machine cluster for development", Long: devLong, Args: cmdutil.RequireArgCount(0, 0, "no arguments"),
		Example: "  llmos dev\n  llmos dev --devices 8xA100-40GB",
		RunE: WithInit(func(cmd *cobra.Command, _ []string) error {
			o.gatewayIfFree = !cmd.Flags().Changed("gateway")
			return c.runDev(cmd.Context(), o)
		}),
	}
	f := cmd.Flags()
	f.StringVar(&o.dataDir, "data-dir", "", "store the cluster's state and log in `DIR` (default: ~/.local/share/llmos/dev)")
	f.StringVar(&o.clientDir, "client-dir", "", "save your credentials in `DIR` (default: ~/.config/llmos)")
	f.StringVar(&o.devices, "devices", "", "simulate the GPUs in `SPEC`, such as 8xA100-40GB; for a node without GPUs, use --devices none (default: the real GPUs, or "+devSimulatedDevices+" if the machine has no GPU)")
	f.StringVar(&o.listen, "listen", devServerAddr, "run the server on `HOST:PORT`")
	f.StringVar(&o.agentListen, "agent-listen", devAgentAddr, "run the agent on `HOST:PORT`")
	f.StringVar(&o.gateway, "gateway", devGatewayAddr,
		"run the model gateway on `HOST:PORT`, where your local programs need no API key; to disable the gateway, use --gateway none")
	addPlainHTTPFlag(cmd, &o.plainHTTP)
	f.StringVar(&o.console, "console", "", "serve the web console on this loopback `HOST:PORT`; to disable the console, use --console none (default: 127.0.0.1:"+consoleproxy.DefaultPort+", or a free port)")
	f.StringVar(&o.runtimeSocket, "engine", "", "path to the container runtime's `SOCKET` (default: detect Docker or Podman)")
	f.StringVar(&o.user, "user", "", "run tasks as this Unix `USER` unless the job specifies a user (default: the current user)")
	f.StringArrayVar(&o.trustedQueues, "trust-queue", nil, cmdutil.TrustQueueUsage)
	f.StringVar(&o.poolCommands, "pool-commands", defaultPoolCommandDir, poolCommandsUsage)
	f.BoolVar(&o.keepTasks, "keep-tasks", false, `leave tasks running when "llmos dev" exits`)
	daemonconfig.BindEnv(f, "engine", "LLMOS_ENGINE")
	daemonconfig.BindEnv(f, "data-dir", "LLMOS_DEV_DIR")
	daemonconfig.BindEnv(f, "client-dir", "LLMOS_CLIENT_DIR")
	return cmd
}

// devCluster is the single-process cluster that `llmos dev` runs.
type devCluster struct {
	cli              *Commands
	flags            *devFlags
	dir              string
	log              *slog.Logger
	server           *server.Server
	client           *client.Client
	creds            *transport.Credentials
	simulationReason string // why the devices are simulated; empty for real devices
	contextToExport  string // LLMOS_CONTEXT for other shells; empty if not needed
	tasksRunAsRoot   bool   // applies to tasks that do not specify a user
}

func (c *Commands) runDev(ctx context.Context, o *devFlags) error {
	daemonutil.UnsetTokenEnv()
	d := &devCluster{cli: c, flags: o}
	logFile, err := d.initDataDirAndLog()
	if err != nil {
		return err
	}
	defer logFile.Close()
	serverCtx, stopServer := context.WithCancel(context.Background())
	defer stopServer()
	if err := d.startServer(ctx); err != nil {
		return err
	}
	serverEnded := make(chan error, 1)
	go func() { serverEnded <- d.server.Run(serverCtx) }()
	err = d.runAgentUntilShutdown(ctx, serverEnded)
	stopServer()
	return errors.Join(err, <-serverEnded)
}

// initDataDirAndLog creates the data directory and opens the log file. Logging to the terminal
// would bury the startup banner.
func (d *devCluster) initDataDirAndLog() (io.Closer, error) {
	dir, err := d.cli.AbsPath(d.flags.dataDir)
	if err == nil && dir == "" {
		dir, err = credentials.UserDataDir(d.cli.Getenv)
		dir = filepath.Join(dir, "dev")
	}
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, cmdutil.InvalidInputf("cannot create the data directory: %w", err).Hint("choose another directory with --data-dir")
	}
	d.dir = dir
	f, err := os.OpenFile(filepath.Join(dir, devLogFile), os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, cmdutil.InvalidInputf("cannot create the log file: %w", err)
	}
	d.log = slog.New(slog.NewTextHandler(f, nil))
	return f, nil
}

// ownerUIDs returns the Unix user that runs the cluster, and the default user of its tasks.
func (d *devCluster) ownerUIDs() []uint32 {
	uids := []uint32{uint32(os.Geteuid())}
	id, _, _ := strings.Cut(d.flags.user, ":")
	if u, err := user.Lookup(id); err == nil {
		id = u.Uid
	}
	if uid, err := strconv.ParseUint(id, 10, 32); err == nil { // the agent reports an invalid --user
		uids = append(uids, uint32(uid))
	}
	return uids
}

func (d *devCluster) startServer(ctx context.Context) error {
	cfg := server.DefaultConfig()
	cfg.DataDir, cfg.ClientDir = filepath.Join(d.dir, "server"), filepath.Join(d.dir, "client")
	cfg.Listen, cfg.Name, cfg.ClusterName, cfg.Bootstrap = d.flags.listen, "dev", "dev", true
	cfg.PoolCommandDir = d.flags.poolCommands
	cfg.Log, cfg.Version = d.log.With("process", "server"), d.cli.Version()
	cfg.Timing.HeartbeatTimeout, cfg.Timing.ElectionTimeout, cfg.Timing.LeaderLease = devHeartbeatTimeout, devHeartbeatTimeout, devLeaderLease
	if d.flags.gateway != disabledListenAddr {
		cfg.Gateway = gateway.Config{Listen: d.flags.gateway, KeylessUIDs: d.ownerUIDs(), AllowPlainHTTP: d.flags.plainHTTP,
			DrainTimeout: devGatewayDrainTimeout}
		cfg.GatewayOptional = d.flags.gatewayIfFree
	}
	s, err := server.New(ctx, cfg)
	if err != nil {
		return err
	}
	d.server = s
	return nil
}

// runAgentUntilShutdown waits for the server, starts the agent and prints the banner. It returns
// when ctx is canceled or either component exits.
func (d *devCluster) runAgentUntilShutdown(ctx context.Context, serverEnded chan error) error {
	select {
	case <-d.server.Ready():
	case err := <-serverEnded:
		serverEnded <- nil
		return err
	case <-ctx.Done():
		return nil
	}
	_, creds, err := credentials.Load(filepath.Join(d.dir, "client"))
	if err != nil {
		return err
	}
	d.creds = creds
	d.client = client.New([]string{d.server.Addr()}, func(addr string) (*grpc.ClientConn, error) {
		return transport.NewGRPCClient(addr, creds, pb.MemberRole_MEMBER_ROLE_SERVER)
	})
	defer d.client.Close()
	g, err := d.startAgent(ctx)
	if err != nil {
		return err
	}
	agentCtx, stopAgent := context.WithCancel(context.Background())
	defer stopAgent()
	agentEnded := make(chan error, 1)
	go func() { agentEnded <- errors.Join(g.Run(agentCtx), g.Close()) }()
	if err := d.installClientCredentials(); err != nil {
		stopAgent()
		return errors.Join(err, <-agentEnded)
	}
	if d.waitForNodeReady(ctx, agentEnded) && ctx.Err() == nil {
		d.printBanner(ctx)
	}
	select {
	case <-ctx.Done():
		d.stopJobs()
		stopAgent()
		return <-agentEnded
	case err := <-agentEnded:
		return err
	case err := <-serverEnded:
		serverEnded <- nil
		stopAgent()
		return errors.Join(err, <-agentEnded)
	}
}

func (d *devCluster) startAgent(ctx context.Context) (*agent.Agent, error) {
	cfg := agent.DefaultConfig()
	cfg.DataDir, cfg.Listen, cfg.Join = filepath.Join(d.dir, "agent"), d.flags.agentListen, []string{d.server.Addr()}
	cfg.Log, cfg.Version = d.log.With("process", "agent"), d.cli.Version()
	cfg.Devices, cfg.RuntimeSocket, cfg.TaskUser, cfg.MountDirs = d.flags.devices, d.flags.runtimeSocket, d.flags.user, []*pb.HostFolder{{Path: "/"}} // a single-user cluster allows any mount that the user can read
	trustedQueues, err := cmdutil.ParseTrustedQueues(d.flags.trustedQueues)
	if err != nil {
		return nil, err
	}
	cfg.TrustedQueues = trustedQueues
	if cfg.Devices == "" && !d.hasNVIDIAGPUs(ctx) {
		cfg.Devices, d.simulationReason = devSimulatedDevices, "no GPU was found; use --devices to simulate other GPUs"
	} else if cfg.Devices != "" {
		d.simulationReason = "set by --devices"
	}
	if _, err := os.Stat(filepath.Join(cfg.DataDir, "identity.json")); errors.Is(err, fs.ErrNotExist) {
		ctx, cancel := context.WithTimeout(ctx, devStartTimeout)
		defer cancel()
		resp, err := d.client.CreateJoinToken(ctx, &pb.CreateJoinTokenRequest{Role: pb.MemberRole_MEMBER_ROLE_AGENT})
		if err != nil {
			return nil, err
		}
		cfg.Token = resp.Token
	}
	d.tasksRunAsRoot = cfg.RunsTasksAsRoot()
	return agent.New(cfg)
}

// hasNVIDIAGPUs reports whether the machine has a usable NVIDIA GPU. It queries the driver in a
// child process.
func (d *devCluster) hasNVIDIAGPUs(ctx context.Context) bool {
	self, err := os.Executable()
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, devGPUProbeTimeout)
	defer cancel()
	return nvidia.HasUsableGPU(ctx, self)
}

// installClientCredentials saves the credentials as a context in the user's client directory. It
// replaces only the context of a development cluster, and never selects a context. If other commands
// would use a different context, contextToExport is set.
func (d *devCluster) installClientCredentials() error {
	contexts, err := d.cli.ListContexts(d.flags.clientDir)
	if err != nil {
		return err
	}
	cluster := d.creds.Identity().ClusterID
	old := contexts.First(func(c *credentials.Context) bool { return c.Config.Dev })
	if old == nil {
		old = contexts.OfCluster(cluster)
	}
	dir := contexts.NewDir(cluster)
	name := contexts.UnusedName("dev", dir)
	if old != nil {
		dir, name = old.Dir, old.Name
	}
	if dir != contexts.CurrentDir || cmp.Or(d.cli.Getenv(cmdutil.ContextEnvVar), name) != name {
		d.contextToExport = name
	}
	if err := credentials.Save(dir, &credentials.ClientConfig{ClusterID: cluster, Servers: []string{d.server.Addr()}, Dev: true}, d.creds); err != nil {
		return err
	}
	return credentials.SetContextName(dir, cluster, name)
}

// waitForNodeReady waits up to devStartTimeout for the node to become ready. It returns false only
// if the agent has exited, and then puts the agent's error back into ended.
func (d *devCluster) waitForNodeReady(ctx context.Context, ended chan error) bool {
	ctx, cancel := context.WithTimeout(ctx, devStartTimeout)
	defer cancel()
	tick := time.NewTicker(devPollInterval)
	defer tick.Stop()
	for {
		if nodes, err := d.client.ListNodes(ctx, &pb.ListNodesRequest{}); err == nil {
			for _, n := range nodes.Nodes {
				if n.GetNode().GetState() == pb.NodeState_NODE_STATE_READY {
					return true
				}
			}
		}
		select {
		case <-tick.C:
		case err := <-ended:
			ended <- err
			return false
		case <-ctx.Done():
			return true
		}
	}
}

func (d *devCluster) printBanner(ctx context.Context) {
	d.cli.Printf("%s\n", d.cli.Bold("The single-machine cluster is running."))
	line := func(name, text string) {
		d.cli.Printf("  %s %s\n", d.cli.Faint(fmt.Sprintf("%-8s", name)), text)
	}
	line("server", d.server.Addr())
	if nodes, err := d.client.ListNodes(ctx, &pb.ListNodesRequest{}); err == nil {
		for _, n := range nodes.Nodes {
			line("node", formatNodeSummary(n, d.simulationReason))
		}
	}
	if url := d.server.GatewayURL(); strings.HasPrefix(url, "http://127.") {
		line("gateway", url+"/v1 (base URL for OpenAI clients; your local programs can use any API key)")
	} else if url != "" {
		line("gateway", url+"/v1 (base URL for OpenAI clients; to create an API key, run: llmos key create)")
	} else if d.flags.gateway != disabledListenAddr {
		line("gateway", fmt.Sprintf("disabled because %s is in use; choose another address with --gateway", d.flags.gateway))
	}
	if d.flags.console != disabledListenAddr {
		if link, err := d.startConsoleProxy(ctx); err == nil {
			line("console", link+" (single-use link; for a new link, run: llmos console)")
		} else {
			line("console", "disabled: "+fault.From(err).Fault.Message)
		}
	}
	line("data", d.dir+", log file "+devLogFile)
	if d.tasksRunAsRoot {
		line("warning", "tasks run as root because llmos dev runs as root; to use another Unix user, set --user")
	}
	d.cli.Printf("\nIn another terminal, try:\n")
	if d.contextToExport != "" {
		d.cli.Printf("  export LLMOS_CONTEXT=%s   %s\n", d.contextToExport, d.cli.Faint("# needed because this cluster is not your current context"))
	}
	for _, next := range []string{"llmos run --follow -- echo hello", "llmos run -n 4 --gpus 1 --wait -- sleep 5", "llmos ps -a", "llmos nodes"} {
		d.cli.Printf("  %s\n", next)
	}
	ends := "Press Ctrl-C to stop all jobs and the cluster."
	if d.flags.keepTasks {
		ends = "Press Ctrl-C to stop the cluster. Tasks keep running, and the next llmos dev resumes managing them."
	}
	d.cli.Printf("\n%s\n", d.cli.Faint(ends))
}

func formatNodeSummary(n *pb.NodeView, simulationReason string) string {
	text := fmt.Sprintf("%s: %s CPUs, %s", n.GetNode().GetName(), humanize.Thousandths(n.GetNode().GetCpuMilli()), humanize.CompactBytes(n.GetNode().GetMemoryBytes()))
	total := map[string]int{}
	for _, d := range n.GetNode().GetDevices() {
		total[d.Model]++
	}
	for _, model := range slices.Sorted(maps.Keys(total)) {
		text += fmt.Sprintf(", %d × %s", total[model], model)
	}
	if simulationReason != "" && len(total) > 0 {
		text += " (simulated: " + simulationReason + ")"
	}
	return text
}

// stopJobs stops all unfinished jobs and waits a limited time for their tasks to exit. Once the
// cluster is down, the user could no longer list or stop leftover tasks.
func (d *devCluster) stopJobs() {
	if d.flags.keepTasks {
		d.cli.Eprintf("\nstopping the cluster; tasks keep running\n")
		return
	}
	for round := 0; ; round++ {
		ctx, cancel := context.WithTimeout(context.Background(), devStopTimeout)
		jobs, err := client.AllJobs(ctx, d.client.ListJobs, &pb.ListJobsRequest{StoredOnly: true, Brief: true})
		cancel()
		count := humanize.Plural(len(jobs), "job")
		switch {
		case err != nil:
			d.cli.Eprintf("\nllmos: cannot stop the jobs: %s\n", fault.From(err).Fault.Message)
			return
		case len(jobs) == 0:
			return
		case round == devStopRounds:
			d.cli.Eprintf("llmos: cannot stop %s, because new jobs keep arriving\n", count)
			return
		case round == 0:
			d.cli.Eprintf("\nstopping %s; press Ctrl-C again to exit immediately\n", count)
		}
		if !d.stopAndWait(jobs) {
			return
		}
	}
}

// stopAndWait stops jobs and waits for those that had started. It reports whether it succeeded.
func (d *devCluster) stopAndWait(jobs []*pb.JobView) bool {
	ok := true
	ids := d.cli.JobIDsInStopOrder(jobs)
	for i, result := range d.client.StopEach(context.Background(), ids, "llmos dev was stopped", devStopTimeout) {
		if result.Err != nil {
			d.cli.Eprintf("llmos: cannot stop job %s: %s\n", ids[i], fault.From(result.Err).Fault.Message)
			ok = false
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), devStopTimeout+maxGracePeriod(jobs))
	defer cancel()
	for _, v := range jobs {
		if v.Job.State == pb.JobState_JOB_STATE_PENDING {
			continue // if the job has started since, the next round waits for it
		}
		if err := d.client.WatchJob(ctx, v.Job.Id, func(*pb.JobView) error { return nil }); err != nil {
			d.cli.Eprintf("llmos: job %s has not finished stopping: %s\n", v.Job.Id, fault.From(err).Fault.Message)
			ok = false
		}
	}
	return ok
}

// maxGracePeriod returns the longest grace period among the jobs.
func maxGracePeriod(jobs []*pb.JobView) (longest time.Duration) {
	for _, v := range jobs {
		for _, r := range v.GetJob().GetSpec().GetRoles() {
			longest = max(longest, time.Duration(r.GraceMs)*time.Millisecond)
		}
	}
	return longest
}

// startConsoleProxy serves the web console in the background until ctx is canceled. It returns a
// single-use login URL.
func (d *devCluster) startConsoleProxy(ctx context.Context) (string, error) {
	l, err := consoleproxy.ListenLoopback(d.flags.console)
	if err != nil {
		return "", err
	}
	proxy := consoleproxy.New(consoleproxy.Config{Creds: d.creds, Servers: d.client.Servers, Now: time.Now})
	go func() {
		if err := proxy.Serve(ctx, l); err != nil {
			d.log.Error("web console stopped serving", "err", err)
		}
	}()
	return proxy.NewLoginURL(l.Addr()), nil
}
