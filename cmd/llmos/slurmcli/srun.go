package slurmcli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"syscall"

	"llmos/agent/slurmnode"
	"llmos/proto/slurm"
	"llmos/proto/util/lazyregexp"
)

func notifyStepSignals() chan os.Signal {
	signals := make(chan os.Signal, 16)
	for _, sig := range slurmnode.StepSignals {
		if sig != syscall.SIGHUP || !signal.Ignored(sig) { // as under nohup
			signal.Notify(signals, sig)
		}
	}
	return signals
}

var errTestOnlyStep = errors.New("--test-only applies only to a new job, not to a step")

func checkStepCommand(operands []string) error {
	if len(operands) == 0 {
		//lint:ignore ST1005 Slurm's words
		return errors.New("No command given to execute")
	}
	if isHeterogeneous(operands) {
		return slurm.ErrHeterogeneous
	}
	return nil
}

func (c *command) srun(ctx context.Context) error {
	if c.options["mpi"] == "list" {
		c.printf("MPI plugin types are...\n\tnone\n\tpmix\n")
		return nil
	}
	if err := checkStepCommand(c.operands); err != nil {
		return err
	}
	signals := notifyStepSignals()
	current := cmp.Or(c.env["SLURM_JOB_ID"], c.env["SLURM_JOBID"])
	number := cmp.Or(c.options["jobid"], current)
	if number == "" {
		return c.runInNewJob(ctx, signals)
	}
	if c.options.Has("test-only") {
		return errTestOnlyStep
	}
	job, isForeign, err := c.connectToNumber(ctx, number)
	if err != nil {
		return err
	}
	v := c.options
	if number == current && !v.Has("ntasks-per-node") {
		v = slurm.Merge(c.inheritedCounts(), v)
	}
	c.env["SLURM_JOB_ID"] = number
	conf := slurmnode.StepConfig{Options: v, Command: c.operands, Signals: signals}
	if isForeign {
		return c.runForeignStep(ctx, job, conf)
	}
	return c.runStep(ctx, job, conf)
}

// ownerTextPattern matches the parts of a file name pattern that the job's owner controls.
var ownerTextPattern = lazyregexp.New(`%[0-9]*[xu]`)

// runForeignStep runs a step in another user's job. That user can read the step's environment, so
// the step gets only the variables that the command line names.
func (c *command) runForeignStep(ctx context.Context, job *slurmnode.Client, conf slurmnode.StepConfig) error {
	for _, option := range []string{"input", "output", "error"} {
		if ownerTextPattern().MatchString(conf.Options[option]) {
			return fmt.Errorf("--%s cannot contain %%x or %%u in another user's job, because that user would choose the file; use %%j", option)
		}
	}
	flags, _, err := slurm.Parse(c.kind, c.args, slurm.Env{}.Lookup)
	if err != nil {
		return err
	}
	conf.Env, err = c.env.ExportNamed(flags["export"])
	if err != nil {
		return err
	}
	delete(conf.Options, "export") // the job receives the options, and SLURM_EXPORT_ENV can hold values
	number := c.env["SLURM_JOB_ID"]
	conf.Env["SLURM_JOB_ID"] = number
	if conf.Options.Has("pty") && c.env["TERM"] != "" {
		conf.Env["TERM"] = cmp.Or(conf.Env["TERM"], c.env["TERM"])
	}
	c.notef("job %s is another user's job, so the step gets only the environment variables that you name with --export", number)
	return runAttached(ctx, job, conf)
}

// isHeterogeneous reports whether a command line has the form "A : OPTIONS B".
func isHeterogeneous(operands []string) bool {
	for i, word := range operands {
		if word == ":" && (i == 0 || i+1 < len(operands) && len(operands[i+1]) > 1 && operands[i+1][0] == '-' && filepath.Base(operands[0]) != "mpirun") {
			return true
		}
	}
	return false
}

// inheritedCounts returns the task counts in the variables of the enclosing job.
func (c *command) inheritedCounts() slurm.Values {
	v := slurm.Values{"ntasks": cmp.Or(c.env["SLURM_NTASKS"], c.env["SLURM_NPROCS"]), "ntasks-per-node": c.env["SLURM_NTASKS_PER_NODE"]}
	maps.DeleteFunc(v, func(_, value string) bool { return value == "" })
	return v
}

// runInNewJob runs a step in a job of its own.
func (c *command) runInNewJob(ctx context.Context, signals <-chan os.Signal) error {
	a, err := c.allocate(ctx, filepath.Base(c.operands[0]), signals)
	if err != nil {
		return err
	}
	release := c.own(ctx, a)
	v := maps.Clone(c.options)
	for _, name := range []string{"time", "nodes", "nodelist", "exclude", "exclusive", "immediate", "gpus"} {
		delete(v, name) // the job has applied these options, and the step uses all of the job
	}
	if tasks, ok := a.spec.Slurm.Options["ntasks"]; ok {
		v["ntasks"] = tasks
	}
	c.env = c.env.Without(slurm.IsAllocationVariable)
	c.env["SLURM_JOB_ID"] = strconv.FormatUint(a.number, 10)
	err = c.runStep(ctx, a.Client, slurmnode.StepConfig{Options: v, Command: c.operands, Signals: signals})
	release(codeOf(err))
	return err
}

func codeOf(err error) int {
	code := exitCode(1)
	errors.As(err, &code)
	return int(code)
}

// runStep runs a step with the caller's environment, and returns its exit code as an error.
func (c *command) runStep(ctx context.Context, job *slurmnode.Client, conf slurmnode.StepConfig) (err error) {
	if conf.Env, err = c.env.Export(conf.Options["export"]); err != nil {
		return err
	}
	if c.cluster != nil {
		conf.Env[slurmnode.EnvLogin] = c.cluster.Login
	}
	return runAttached(ctx, job, conf)
}

// runAttached runs a step with the standard streams of this process.
func runAttached(ctx context.Context, job *slurmnode.Client, conf slurmnode.StepConfig) (err error) {
	if conf.Dir, err = filepath.Abs(conf.Options["chdir"]); err != nil {
		return fmt.Errorf("cannot determine the working directory: %w", err)
	}
	conf.Stdin, conf.Stdout, conf.Stderr = os.Stdin, os.Stdout, os.Stderr
	code, err := job.RunStep(ctx, conf)
	if err != nil {
		return err
	}
	return exitCode(code)
}

func (c *command) salloc(ctx context.Context) error {
	if len(c.operands) > 0 && c.operands[0] == ":" {
		return slurm.ErrHeterogeneous
	}
	signals := notifyStepSignals()
	a, err := c.allocate(ctx, "interactive", signals)
	if err != nil {
		return err
	}
	c.notef("Granted job allocation %d", a.number)
	if c.options.Has("no-shell") {
		return nil
	}
	release := c.own(ctx, a)
	err = c.runInAllocation(ctx, a, signals)
	c.notef("Relinquishing job allocation %d", a.number)
	release(codeOf(err))
	return err
}

// runInAllocation runs salloc's command on this host, or a shell on the job's first node.
func (c *command) runInAllocation(ctx context.Context, a *allocation, signals <-chan os.Signal) error {
	d, err := a.Describe(ctx)
	if err != nil {
		return err
	}
	c.env = c.env.Without(slurm.IsAllocationVariable)
	maps.Copy(c.env, slurm.AllocationEnv(d.Job, d.Hosts))
	if len(c.operands) == 0 {
		v := slurm.Values{"pty": "", "overlap": "", "nodes": "1", "ntasks": "1", "gpu-bind": "none", "chdir": c.options["chdir"], "gpus-per-node": strconv.Itoa(int(d.Job.Nodes[0].Gpus))}
		return c.runStep(ctx, a.Client, slurmnode.StepConfig{Options: v, Command: []string{cmp.Or(c.env["SHELL"], "/bin/sh")}, Signals: signals, Hidden: true})
	}
	cmd := exec.Command(c.operands[0], c.operands[1:]...)
	cmd.Env, cmd.Dir, cmd.Stdin, cmd.Stdout, cmd.Stderr = c.env.Entries(), c.options["chdir"], os.Stdin, os.Stdout, os.Stderr
	if err := cmd.Start(); err != nil {
		return err
	}
	go func() {
		for sig := range signals {
			if sig == syscall.SIGTERM || sig == syscall.SIGHUP { // a terminal sends the other signals to the command itself
				_ = cmd.Process.Signal(sig)
			}
		}
	}()
	_ = cmd.Wait() // the state has the result
	if status := cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
		return exitCode(128 + int(status.Signal()))
	}
	return exitCode(cmd.ProcessState.ExitCode())
}
