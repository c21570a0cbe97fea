// Package slurmcli implements sbatch, srun, salloc, squeue, scancel, sacct, scontrol and sinfo on an
// llmos cluster. Standard output and exit codes match those of Slurm, because programs parse them.
// Everything that llmos adds goes to standard error.
package slurmcli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"llmos/agent/slurmnode"
	"llmos/proto/client"
	"llmos/proto/fault"
	"llmos/proto/slurm"
)

// callTimeout limits one request to the servers. It is longer than a leader election.
const callTimeout = 30 * time.Second

// Cluster is a connection to the servers.
type Cluster struct {
	*client.Client
	Login        string // identifies the user's credential; see slurmnode.EnvLogin
	TaskJob      string // the ID of the job whose rights the connection has; empty for a login
	ContextQueue string // the default queue of the user's context, if any
	DefaultQueue func(context.Context) (string, error)
	NameUsers    func(ctx context.Context, ids []*string) // replaces user IDs with names
	Finish       func()                                   // saves what the client has learned about the servers
	Diagnose     func(error) error                        // explains an unreachable cluster
}

// command is one invocation of a Slurm command.
type command struct {
	kind     slurm.Command
	args     []string
	options  slurm.Values // from flags and variables
	operands []string
	env      slurm.Env
	now      time.Time
	out      *bufio.Writer

	connect func(context.Context) (*Cluster, error)
	cluster *Cluster // nil until dial
}

// exitCode ends a command without a message.
type exitCode int

func (e exitCode) Error() string { return "exit status " + strconv.Itoa(int(e)) }

// Main runs a command and returns its exit code.
func Main(kind slurm.Command, args []string, connect func(context.Context) (*Cluster, error)) int {
	c := &command{kind: kind, args: args, env: slurm.ParseEnv(os.Environ()), now: time.Now(), out: bufio.NewWriter(os.Stdout), connect: connect}
	err := c.run(context.Background())
	if flushErr := c.out.Flush(); err == nil {
		err = flushErr
	}
	if c.cluster != nil {
		defer c.cluster.Finish()
	}
	var code exitCode
	if err == nil || errors.As(err, &code) {
		return int(code)
	}
	c.printError(err)
	if c.kind == slurm.Srun && c.env[slurmnode.EnvJob] != "" {
		slurmnode.ReportStepError(context.Background(), err)
	}
	return 1
}

func (c *command) run(ctx context.Context) (err error) {
	if c.options, c.operands, err = slurm.Parse(c.kind, c.args, c.env.Lookup); err != nil {
		return err
	}
	switch {
	case c.options.Has("version"):
		return c.printVersion()
	case c.options.Has("help"):
		c.printHelp()
		return nil
	}
	return map[slurm.Command]func(context.Context) error{slurm.Sbatch: c.sbatch, slurm.Srun: c.srun, slurm.Salloc: c.salloc, slurm.Squeue: c.squeue,
		slurm.Scancel: c.scancel, slurm.Sacct: c.sacct, slurm.Scontrol: c.scontrol, slurm.Sinfo: c.sinfo}[c.kind](ctx)
}

func (c *command) printVersion() error {
	c.printf("slurm %s\n", slurm.Version)
	err := c.out.Flush() // programs that merge both streams parse the first line
	c.notef("this command is provided by llmos")
	return err
}

func (c *command) printHelp() {
	operands := map[slurm.Command]string{slurm.Sbatch: " [SCRIPT [ARGUMENT...]]", slurm.Srun: " COMMAND [ARGUMENT...]", slurm.Salloc: " [COMMAND [ARGUMENT...]]",
		slurm.Scancel: " [JOB...]", slurm.Scontrol: " " + scontrolUsage}
	c.printf("Usage: %s [OPTION...]%s\n\nThis command is provided by llmos. These options behave as in Slurm %s:\n\n", c.kind, operands[c.kind], slurm.Version)
	for _, o := range slurm.Options {
		if o.Commands&c.kind == 0 || o.Support != slurm.Supported {
			continue
		}
		short := "   "
		if o.Short != 0 {
			short = fmt.Sprintf("-%c,", o.Short)
		}
		c.printf("%s\n", strings.TrimRight(fmt.Sprintf("  %s %-26s %s", short, "--"+o.Name+[...]string{"", "=VALUE", "[=VALUE]"}[o.Argument], o.Note), " "))
	}
	c.printf("\nTo see how llmos treats the other options of a script, run: llmos slurm check SCRIPT\n")
}

func (c *command) printf(format string, args ...any) { fmt.Fprintf(c.out, format, args...) }

// notef prints a line to standard error, unless --quiet is set.
func (c *command) notef(format string, args ...any) {
	if !c.options.Has("quiet") {
		fmt.Fprintf(os.Stderr, "%s: %s\n", c.kind, slurm.Printable(fmt.Sprintf(format, args...)))
	}
}

func (c *command) printError(err error) {
	if c.cluster != nil {
		err = c.cluster.Diagnose(err)
	}
	fmt.Fprintf(os.Stderr, "%s: error: %s\n", c.kind, slurm.Printable(err.Error()))
}

// withoutField removes the job file field from a server's error, because a Slurm user wrote no such
// field.
func withoutField(err error) error {
	if f := new(fault.Error); errors.As(err, &f) {
		f.Fault.Field = ""
	}
	return err
}

// dial connects to the cluster once.
func (c *command) dial(ctx context.Context) (err error) {
	if c.cluster == nil {
		c.cluster, err = c.connect(ctx)
	}
	return err
}

// call connects to the cluster and makes one request with a timeout.
func call[Req, Resp, Option any](ctx context.Context, c *command, method func(*client.Client, context.Context, Req, ...Option) (Resp, error), req Req) (resp Resp, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := c.dial(ctx); err != nil {
		return resp, err
	}
	resp, err = method(c.cluster.Client, ctx, req)
	return resp, withoutField(err)
}
