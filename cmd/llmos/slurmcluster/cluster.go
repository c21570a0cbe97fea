//go:build linux

package slurmcluster

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/credentials"
	"llmos/cmd/llmos/daemon"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/cmd/llmos/daemon/daemonutil"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/proto/util/humanize"
	"llmos/server"
	"llmos/transport"
)

const (
	callTimeout     = 10 * time.Second
	jobPollInterval = time.Second
	// retireTimeout limits how long a cluster without jobs keeps running to remove surplus nodes.
	// The next allocation continues the removal.
	retireTimeout = time.Minute
)

// clusterFlags holds the flags of `llmos slurm cluster`.
type clusterFlags struct {
	stateDir   string
	clientDir  string
	stopBefore string
	requeue    int
	stay       bool
	trusted    []string
}

const clusterLong = `Run a personal cluster in the current Slurm allocation, without root. The command starts a server on
the batch node, and uses srun to start an agent on each allocated node. Start the command with "exec"
as the last line of a batch script.

The state directory stores the cluster's jobs, checkpoints and logs, and must be on a filesystem
that all nodes share. Unfinished jobs continue in the next allocation that uses the directory.

The command submits each job file once per state directory. To submit more jobs or to read logs, use
the context that the command saves. The command exits when all jobs have finished. Before the time
limit and on SIGTERM, the command stops the tasks so that they can save a checkpoint.

The exit code is 75 if unfinished jobs remain, 1 if the job of a job file failed or was stopped, and
0 otherwise.`

// Cluster returns the `llmos slurm cluster` command.
func (cmds *Commands) Cluster() *cobra.Command {
	o := &clusterFlags{}
	cmd := &cobra.Command{
		Use: "cluster --state-dir DIR [FILE...]", Short: "Run a personal cluster in a Slurm allocation", Long: clusterLong, Args: cobra.ArbitraryArgs,
		Example: "  llmos slurm cluster --state-dir /scratch/me/llmos --requeue 10 train.yaml\n" +
			"  llmos slurm cluster --state-dir /scratch/me/llmos --stay",
		RunE: daemon.WithInit(func(cmd *cobra.Command, args []string) error {
			return cmds.runCluster(cmd.Context(), o, args)
		}),
	}
	f := cmd.Flags()
	f.StringVar(&o.stateDir, "state-dir", "", "store the cluster's state in `DIR`, which must be on a filesystem that all nodes share (required)")
	f.StringVar(&o.clientDir, "client-dir", "", "save your credentials in `DIR` (default: ~/.config/llmos)")
	f.StringVar(&o.stopBefore, "stop-before", "", "stop the cluster `DURATION` before the time limit; tasks get up to half of that time to save (default: 2m, or 25% of a shorter allocation)")
	f.IntVar(&o.requeue, "requeue", 0, "if unfinished jobs remain at the time limit, requeue the Slurm job, up to `N` times")
	f.BoolVar(&o.stay, "stay", false, "keep the cluster running when no unfinished jobs remain")
	f.StringArrayVar(&o.trusted, "trust-queue", nil, cmdutil.TrustQueueUsage)
	daemonconfig.BindEnv(f, "client-dir", "LLMOS_CLIENT_DIR")
	return cmd
}

// cluster is the cluster that `llmos slurm cluster` runs in one allocation.
type cluster struct {
	cli          *Commands
	flags        *clusterFlags
	allocation   Allocation
	dir          stateDir
	lock         Lock
	jobFiles     []string // in submission order
	jobIDs       []string // of the files that this or an earlier allocation has submitted
	stopBefore   time.Duration
	signalWindow time.Duration     // how long agents can drain their nodes after SIGTERM
	interrupt    func(cause error) // begins the orderly stop

	trustedQueues []string
	serverAddr    string
	client        *client.Client
	creds         *transport.Credentials
	agents        *agentGroup // nil until srun has started
	surplusAgents map[int]*agentGroup
	agentsRemain  bool // an agent may still be running after the stop
}

func (cmds *Commands) newCluster(ctx context.Context, o *clusterFlags, files []string) (*cluster, error) {
	if o.stateDir == "" {
		return nil, cmdutil.InvalidInputf("--state-dir is required").Hint("pass a directory on a filesystem that all nodes share, such as --state-dir ~/llmos-state")
	}
	if o.requeue < 0 {
		return nil, cmdutil.InvalidInputf("invalid count %d: must not be negative", o.requeue).At("--requeue", 0)
	}
	dir, err := cmds.AbsPath(o.stateDir)
	if err != nil {
		return nil, err
	}
	c := &cluster{cli: cmds, flags: o, dir: stateDir(dir), surplusAgents: map[int]*agentGroup{}}
	if o.stopBefore != "" {
		if c.stopBefore, err = daemon.ParseDeadline("--stop-before", o.stopBefore); err != nil {
			return nil, err
		}
	}
	if c.trustedQueues, err = cmdutil.ParseTrustedQueues(o.trusted); err != nil {
		return nil, err
	}
	if c.jobFiles, err = cmds.Submitter.Load(ctx, files); err != nil {
		return nil, err
	}
	if c.allocation, err = CurrentAllocation(cmds.Getenv); err != nil {
		return nil, err
	}
	return c, c.dir.create()
}

func (cmds *Commands) runCluster(signaled context.Context, o *clusterFlags, files []string) error {
	daemonutil.UnsetTokenEnv()
	ignoreRepeatedSIGTERM(signaled)
	c, err := cmds.newCluster(signaled, o, files)
	if err != nil {
		return err
	}
	ctx, interrupt := context.WithCancelCause(signaled)
	defer interrupt(nil)
	c.interrupt = interrupt
	left, err := c.readTimeLimits(ctx)
	if err != nil {
		return err
	}
	go c.watchTimeLimit(ctx, left)
	if c.lock, err = c.allocation.Acquire(ctx, c.dir.lockDir(), JobState); err != nil {
		return err
	}
	locked, unlock := context.WithCancel(context.Background())
	go cmds.exitOnLockLoss(locked, c.lock)
	code, err := c.runServer(ctx)
	unlock()
	if !c.agentsRemain {
		_ = c.lock.Release() // the lock also ends with the allocation
	}
	if err != nil || code == 0 {
		return err
	}
	if code == c.cli.ExitUnfinished {
		// After a signal, a requeue could undo the user's scancel.
		c.requeueOrExplain(context.Cause(ctx) == errTimeLimit && signaled.Err() == nil)
	}
	return cmdutil.ExitStatus(code)
}

// runServer runs the server for the whole life of the cluster, and returns the exit code.
func (c *cluster) runServer(ctx context.Context) (code int, err error) {
	cfg := server.DefaultConfig()
	cfg.DataDir, cfg.ClientDir, cfg.Listen, cfg.Advertise = c.dir.path("server"), c.dir.clientDir(), ":0", addressOfHostname(ctx)
	cfg.Name, cfg.ClusterName, cfg.Bootstrap, cfg.Version = "slurm", "slurm", true, c.cli.Version()
	if cfg.Log, err = c.dir.openLog("server"); err != nil {
		return 0, err
	}
	s, err := server.New(ctx, cfg)
	if err != nil {
		return 0, err
	}
	serverCtx, stopServer := context.WithCancel(context.Background())
	defer stopServer()
	ended := make(chan error, 1)
	go func() {
		err := s.Run(serverCtx)
		c.interrupt(errors.New("the server has stopped"))
		ended <- err
	}()
	select {
	case <-s.Ready():
		c.serverAddr = s.Addr()
		code, err = c.runAgents(ctx)
	case <-ctx.Done():
		code = c.cli.ExitUnfinished
	}
	stopServer()
	return code, cmp.Or(<-ended, err)
}

// addressOfHostname returns the local address to which this host's name resolves, or "" to let the
// server detect its address. A cluster's hosts reach each other by name, whereas the default route
// can lead to another network.
func addressOfHostname(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	host, _ := os.Hostname()
	ips, _ := net.DefaultResolver.LookupIP(ctx, "ip", host)
	local, _ := net.InterfaceAddrs()
	for _, ip := range ips {
		if ip.IsGlobalUnicast() && slices.ContainsFunc(local, func(a net.Addr) bool { n, ok := a.(*net.IPNet); return ok && n.IP.Equal(ip) }) {
			return ip.String()
		}
	}
	return ""
}

// runAgents runs the agents until the jobs have finished or ctx is canceled, and then stops the
// agents.
func (c *cluster) runAgents(ctx context.Context) (code int, err error) {
	// The server adds its address to those of earlier allocations.
	if err := setOnlyServer(c.dir.clientDir(), c.serverAddr); err != nil {
		return 0, err
	}
	c.client, c.creds, err = c.cli.Submitter.Connect(ctx, c.dir.clientDir(), c.serverAddr)
	if err != nil {
		return 0, err
	}
	defer c.cli.Submitter.Close()
	err = c.runJobs(ctx)
	window := c.signalWindow
	if cause := context.Cause(ctx); cause != nil {
		c.cli.Eprintf("stopping the cluster: %v\n", cause)
		if err = nil; cause == errTimeLimit {
			window = drainWindow(c.stopBefore)
		} else if errors.Is(cause, errAgentFailed) {
			err = fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "%w", cause).Hint("read the messages above and the logs in %s, and then submit the script again", c.dir.path("log"))
		}
	}
	var stopping sync.WaitGroup
	for _, g := range c.surplusAgents {
		stopping.Go(func() { g.stop(window) })
	}
	c.agentsRemain = c.agents != nil && !c.agents.stop(window)
	stopping.Wait()
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return c.reportJobs(ctx)
}

func setOnlyServer(clientDir, addr string) error {
	config, err := credentials.ReadClientConfig(clientDir)
	if err != nil {
		return err
	}
	config.Servers = []string{addr}
	return config.Write(clientDir)
}

// runJobs starts the agents, submits the job files, and waits until no work remains.
func (c *cluster) runJobs(ctx context.Context) error {
	if err := c.startAgents(ctx); err != nil {
		return err
	}
	usage, err := c.saveContext()
	if err != nil {
		c.cli.Eprintf("warning: cannot save the context: %v\n", err)
		usage = "--client-dir " + c.dir.clientDir()
	}
	c.cli.Eprintf("the cluster is running on %s in Slurm job %d; on the login node, run: llmos ps %s\n", humanize.Plural(c.allocation.Nodes, "node"), c.allocation.JobID, usage)
	if err := c.submitNewJobFiles(ctx); err != nil {
		return err
	}
	for lastBusy := time.Now(); ; {
		retiring, err := c.retireSurplusNodes(ctx)
		busy, listErr := c.hasUnfinishedJobs(ctx)
		switch err = cmp.Or(err, listErr); {
		case err != nil: // a slow filesystem can delay the server, which must not end the jobs
			if ctx.Err() == nil && !c.cli.IsUnavailable(err) {
				return err
			}
		case busy || c.flags.stay:
			lastBusy = time.Now()
		case !retiring || time.Since(lastBusy) > retireTimeout:
			c.cli.Eprintf("stopping the cluster: no unfinished jobs remain; to keep the cluster running, use --stay\n")
			return nil
		}
		if err := ctxtime.Sleep(ctx, jobPollInterval); err != nil {
			return err
		}
	}
}

// saveContext saves the credentials in the user's client directory, and returns the flag that
// selects them. It replaces only this cluster's context, and never selects a context.
func (c *cluster) saveContext() (flag string, _ error) {
	contexts, err := c.cli.ListContexts(c.flags.clientDir)
	if err != nil {
		return "", err
	}
	clusterID := c.creds.Identity().ClusterID
	dir := contexts.NewDir(clusterID)
	name := contexts.UnusedName("slurm", dir)
	if old := contexts.OfCluster(clusterID); old != nil {
		dir, name = old.Dir, old.Name
	}
	if err := credentials.Save(dir, &credentials.ClientConfig{ClusterID: clusterID, Servers: []string{c.serverAddr}}, c.creds); err != nil {
		return "", err
	}
	return "--context " + name, credentials.SetContextName(dir, clusterID, name)
}

func (c *cluster) requeueOrExplain(reachedTimeLimit bool) {
	if reachedTimeLimit && c.allocation.Restarts < c.flags.requeue {
		c.cli.Eprintf("unfinished jobs remain; requeueing Slurm job %d (%d of %d)\n", c.allocation.JobID, c.allocation.Restarts+1, c.flags.requeue)
		err := c.allocation.Requeue(context.Background())
		if err == nil {
			return
		}
		c.cli.Eprintf("warning: cannot requeue the job: %v; add the line #SBATCH --requeue to the script\n", err)
	}
	c.cli.Eprintf("unfinished jobs remain; to continue the jobs, submit the script again\n")
}
