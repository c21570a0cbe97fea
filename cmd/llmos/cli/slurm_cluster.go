//go:build linux

package cli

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

	"llmos/cmd/llmos/credentials"
	"llmos/cmd/llmos/daemon"
	"llmos/cmd/llmos/daemon/daemonutil"
	"llmos/cmd/llmos/slurm"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/proto/util/humanize"
	"llmos/server"
)

const (
	slurmJobPollInterval = time.Second
	// slurmRetireTimeout limits how long a cluster without jobs keeps running to remove surplus nodes.
	// The next allocation continues the removal.
	slurmRetireTimeout = time.Minute
)

// slurmClusterFlags holds the flags of `llmos slurm cluster`.
type slurmClusterFlags struct {
	stateDir   string
	clientDir  string
	stopBefore string
	requeue    int
	stay       bool
}

const slurmClusterLong = `Run a personal cluster in the current Slurm allocation, without root. The command starts a server on
the batch node, and uses srun to start an agent on each allocated node. Start the command with "exec"
as the last line of a batch script.

The state directory stores the cluster's jobs, checkpoints and logs, and must be on a filesystem
that all nodes share. Unfinished jobs continue in the next allocation that uses the directory.

The command submits each job file once per state directory. To submit more jobs or to read logs, use
the context that the command saves. The command exits when all jobs have finished. Before the time
limit and on SIGTERM, the command stops the tasks so that they can save a checkpoint.

The exit code is 75 if unfinished jobs remain, 1 if the job of a job file failed or was stopped, and
0 otherwise.`

func (a *app) slurmClusterCommand() *cobra.Command {
	o := &slurmClusterFlags{}
	cmd := &cobra.Command{
		Use: "cluster --state-dir DIR [FILE...]", Short: "Run a personal cluster in a Slurm allocation", Long: slurmClusterLong, Args: cobra.ArbitraryArgs,
		Example: "  llmos slurm cluster --state-dir /scratch/me/llmos --requeue 10 train.yaml\n" +
			"  llmos slurm cluster --state-dir /scratch/me/llmos --stay",
		RunE: daemon.WithInit(func(cmd *cobra.Command, args []string) error {
			return a.runSlurmCluster(cmd.Context(), o, args)
		}),
	}
	f := cmd.Flags()
	f.StringVar(&o.stateDir, "state-dir", "", "store the cluster's state in `DIR`, which must be on a filesystem that all nodes share (required)")
	f.StringVar(&o.clientDir, "client-dir", "", "save your credentials in `DIR` (default: ~/.config/llmos)")
	f.StringVar(&o.stopBefore, "stop-before", "", "stop the cluster `DURATION` before the time limit; tasks get up to half of that time to save (default: 2m, or 25% of a shorter allocation)")
	f.IntVar(&o.requeue, "requeue", 0, "if unfinished jobs remain at the time limit, requeue the Slurm job, up to `N` times")
	f.BoolVar(&o.stay, "stay", false, "keep the cluster running when no unfinished jobs remain")
	bindFlagToEnv(f, "client-dir", "LLMOS_CLIENT_DIR")
	return cmd
}

// slurmCluster is the cluster that `llmos slurm cluster` runs in one allocation.
type slurmCluster struct {
	a            *app
	flags        *slurmClusterFlags
	allocation   slurm.Allocation
	dir          slurmStateDir
	lock         slurm.Lock
	jobs         *slurmJobFiles
	stopBefore   time.Duration
	signalWindow time.Duration     // how long agents can drain their nodes after SIGTERM
	interrupt    func(cause error) // begins the orderly stop

	serverAddr    string
	session       *session
	agents        *slurmAgents // nil until srun has started
	surplusAgents map[int]*slurmAgents
	agentsRemain  bool // an agent may still be running after the stop
}

func (a *app) newSlurmCluster(ctx context.Context, o *slurmClusterFlags, files []string) (*slurmCluster, error) {
	if o.stateDir == "" {
		return nil, invalidInputf("--state-dir is required").Hint("pass a directory on a filesystem that all nodes share, such as --state-dir ~/llmos-state")
	}
	if o.requeue < 0 {
		return nil, invalidInputf("invalid count %d: must not be negative", o.requeue).At("--requeue", 0)
	}
	dir, err := a.absPath(o.stateDir)
	if err != nil {
		return nil, err
	}
	c := &slurmCluster{a: a, flags: o, dir: slurmStateDir(dir), surplusAgents: map[int]*slurmAgents{}}
	if o.stopBefore != "" {
		if c.stopBefore, err = daemon.ParseDeadline("--stop-before", o.stopBefore); err != nil {
			return nil, err
		}
	}
	if c.jobs, err = a.loadSlurmJobFiles(ctx, files); err != nil {
		return nil, err
	}
	if c.allocation, err = slurm.CurrentAllocation(a.getenv); err != nil {
		return nil, err
	}
	return c, c.dir.create()
}

func (a *app) runSlurmCluster(signaled context.Context, o *slurmClusterFlags, files []string) error {
	daemonutil.UnsetTokenEnv()
	ignoreRepeatedSIGTERM(signaled)
	c, err := a.newSlurmCluster(signaled, o, files)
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
	if c.lock, err = c.allocation.Acquire(ctx, c.dir.lockDir(), slurm.JobState); err != nil {
		return err
	}
	locked, unlock := context.WithCancel(context.Background())
	go a.exitOnLockLoss(locked, c.lock)
	code, err := c.runServer(ctx)
	unlock()
	if !c.agentsRemain {
		_ = c.lock.Release() // the lock also ends with the allocation
	}
	if err != nil || code == exitOK {
		return err
	}
	if code == exitUnfinished {
		// After a signal, a requeue could undo the user's scancel.
		c.requeueOrExplain(context.Cause(ctx) == errSlurmTimeLimit && signaled.Err() == nil)
	}
	return exitStatus(code)
}

// runServer runs the server for the whole life of the cluster, and returns the exit code.
func (c *slurmCluster) runServer(ctx context.Context) (code int, err error) {
	cfg := server.DefaultConfig()
	cfg.DataDir, cfg.ClientDir, cfg.Listen, cfg.Advertise = c.dir.path("server"), c.dir.clientDir(), ":0", addressOfHostname(ctx)
	cfg.Name, cfg.ClusterName, cfg.Bootstrap, cfg.Version = "slurm", "slurm", true, readBuildInfo(version).Version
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
		code = exitUnfinished
	}
	stopServer()
	return code, cmp.Or(<-ended, err)
}

// addressOfHostname returns the local address to which this host's name resolves, or "" to let the
// server detect its address. A cluster's hosts reach each other by name, whereas the default route
// can lead to another network.
func addressOfHostname(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, defaultCallTimeout)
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
func (c *slurmCluster) runAgents(ctx context.Context) (code int, err error) {
	// The server adds its address to those of earlier allocations.
	if err := setOnlyServer(c.dir.clientDir(), c.serverAddr); err != nil {
		return 0, err
	}
	if c.session, err = c.a.openSession(ctx, &connectionFlags{clientDir: c.dir.clientDir(), servers: []string{c.serverAddr}}); err != nil {
		return 0, err
	}
	defer c.session.close()
	err = c.runJobs(ctx)
	window := c.signalWindow
	if cause := context.Cause(ctx); cause != nil {
		c.a.eprintf("stopping the cluster: %v\n", cause)
		if err = nil; cause == errSlurmTimeLimit {
			window = drainWindow(c.stopBefore)
		} else if errors.Is(cause, errSlurmAgentFailed) {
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
	ctx, cancel := context.WithTimeout(context.Background(), defaultCallTimeout)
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
func (c *slurmCluster) runJobs(ctx context.Context) error {
	if err := c.startAgents(ctx); err != nil {
		return err
	}
	usage, err := c.saveContext()
	if err != nil {
		c.a.eprintf("warning: cannot save the context: %v\n", err)
		usage = "--client-dir " + c.dir.clientDir()
	}
	c.a.eprintf("the cluster is running on %s in Slurm job %d; on the login node, run: llmos ps %s\n", humanize.Plural(c.allocation.Nodes, "node"), c.allocation.JobID, usage)
	if err := c.submitNewJobFiles(ctx); err != nil {
		return err
	}
	for lastBusy := time.Now(); ; {
		retiring, err := c.retireSurplusNodes(ctx)
		busy, listErr := c.hasUnfinishedJobs(ctx)
		switch err = cmp.Or(err, listErr); {
		case err != nil: // a slow filesystem can delay the server, which must not end the jobs
			if ctx.Err() == nil && exitCodeByKind[fault.Kind(err)] != exitUnavailable {
				return err
			}
		case busy || c.flags.stay:
			lastBusy = time.Now()
		case !retiring || time.Since(lastBusy) > slurmRetireTimeout:
			c.a.eprintf("stopping the cluster: no unfinished jobs remain; to keep the cluster running, use --stay\n")
			return nil
		}
		if err := ctxtime.Sleep(ctx, slurmJobPollInterval); err != nil {
			return err
		}
	}
}

// saveContext saves the credentials in the user's client directory, and returns the flag that
// selects them. It replaces only this cluster's context, and never selects a context.
func (c *slurmCluster) saveContext() (flag string, _ error) {
	contexts, err := c.a.listContexts(c.flags.clientDir)
	if err != nil {
		return "", err
	}
	cluster := c.session.creds.Identity().ClusterID
	dir := contexts.NewDir(cluster)
	name := contexts.UnusedName("slurm", dir)
	if old := contexts.OfCluster(cluster); old != nil {
		dir, name = old.Dir, old.Name
	}
	if err := credentials.Save(dir, &credentials.ClientConfig{ClusterID: cluster, Servers: []string{c.serverAddr}}, c.session.creds); err != nil {
		return "", err
	}
	return "--context " + name, credentials.SetContextName(dir, cluster, name)
}

func (c *slurmCluster) requeueOrExplain(reachedTimeLimit bool) {
	if reachedTimeLimit && c.allocation.Restarts < c.flags.requeue {
		c.a.eprintf("unfinished jobs remain; requeueing Slurm job %d (%d of %d)\n", c.allocation.JobID, c.allocation.Restarts+1, c.flags.requeue)
		err := c.allocation.Requeue(context.Background())
		if err == nil {
			return
		}
		c.a.eprintf("warning: cannot requeue the job: %v; add the line #SBATCH --requeue to the script\n", err)
	}
	c.a.eprintf("unfinished jobs remain; to continue the jobs, submit the script again\n")
}
