package slurmcluster

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file runs Slurm's client commands and parses their output.

// commandTimeout is longer than the time for which a client retries a busy controller.
const commandTimeout = time.Minute

// Unlimited is the time left of a job without a time limit.
const Unlimited = time.Duration(math.MaxInt64)

// environWithout returns the environment without the entries that start with one of the prefixes.
func environWithout(prefixes ...string) []string {
	return slices.DeleteFunc(os.Environ(), func(entry string) bool {
		return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(entry, p) })
	})
}

func run(ctx context.Context, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = environWithout("SQUEUE_", "SLURM_CLUSTERS=") // a user's default filters would hide jobs
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s failed: %s", name, cmp.Or(strings.TrimSpace(stderr.String()), err.Error()))
	}
	return string(out), nil
}

// jobField returns one squeue field of a job, or "" if the controller no longer lists the job.
func jobField(ctx context.Context, job int, format string) (string, error) {
	id := strconv.Itoa(job)
	out, err := run(ctx, "squeue", "--noheader", "--all", "--states=all", "--jobs="+id, "--format=%A "+format)
	if err != nil && !strings.Contains(err.Error(), "Invalid job id specified") {
		return "", err
	}
	for line := range strings.Lines(out) { // the ID of a job array selects all of its jobs
		if value, found := strings.CutPrefix(strings.TrimSpace(line), id+" "); found {
			return value, nil
		}
	}
	return "", nil
}

// JobState returns the state of a job, such as RUNNING, or "" if the controller no longer lists the
// job.
func JobState(ctx context.Context, job int) (string, error) { return jobField(ctx, job, "%T") }

// TimeLeft returns the time until the job's time limit.
func (a Allocation) TimeLeft(ctx context.Context) (time.Duration, error) {
	text, err := jobField(ctx, a.JobID, "%L")
	if err != nil {
		return 0, err
	}
	return parseTimeLeft(text)
}

var timeLeftPattern = regexp.MustCompile(`^(?:(\d{1,4})-)?(?:(\d\d?):)?(\d\d?):(\d\d)$`)

func parseTimeLeft(text string) (left time.Duration, _ error) {
	switch text {
	case "UNLIMITED", "NOT_SET":
		return Unlimited, nil
	case "INVALID": // the limit has passed
		return 0, nil
	}
	match := timeLeftPattern.FindStringSubmatch(text)
	if match == nil {
		return 0, fmt.Errorf("squeue printed %q as the job's remaining time", text)
	}
	for i, unit := range []time.Duration{24 * time.Hour, time.Hour, time.Minute, time.Second} {
		n, _ := strconv.Atoi(match[i+1]) // an omitted part is 0
		left += time.Duration(n) * unit
	}
	return left, nil
}

var killWaitPattern = regexp.MustCompile(`(?m)^KillWait\s*= (\d{1,5}) sec`)

// KillWait returns the time between Slurm's SIGTERM and SIGKILL.
func KillWait(ctx context.Context) (time.Duration, error) {
	out, err := run(ctx, "scontrol", "show", "config")
	if err != nil {
		return 0, err
	}
	match := killWaitPattern.FindStringSubmatch(out)
	if match == nil {
		return 0, fmt.Errorf("scontrol show config did not print KillWait")
	}
	return time.ParseDuration(match[1] + "s")
}

// Requeue puts the job back into Slurm's queue. Slurm then terminates the allocation.
func (a Allocation) Requeue(ctx context.Context) error {
	_, err := run(ctx, "scontrol", "requeue", strconv.Itoa(a.JobID))
	return err
}

// OnEachNode returns an srun command that runs argv once on each node, with all of the job's
// resources on that node. Every process receives a copy of the command's standard input.
func (a Allocation) OnEachNode(argv ...string) *exec.Cmd {
	nodes := strconv.Itoa(a.Nodes)
	args := []string{"--job-name=llmos", "--nodes=" + nodes, "--ntasks=" + nodes, "--ntasks-per-node=1",
		"--whole", "--overlap", "--cpu-bind=none", "--mpi=none", "--export=ALL", "--input=all", "--kill-on-bad-exit=0", "--wait=0"}
	// The step would inherit the job's GPUs per task. With 0, Slurm 22.05 gives the step all GPUs of
	// such a job, but no GPUs of a job that requested them in another way.
	if os.Getenv("SLURM_GPUS_PER_TASK") != "" {
		args = append(args, "--gpus-per-task=0")
	}
	cmd := exec.Command("srun", append(args, argv...)...)
	// These variables describe the tasks of the batch script, or redirect the step's output.
	cmd.Env = environWithout("SLURM_NTASKS", "SLURM_NPROCS=", "SLURM_CPUS_PER_TASK=", "SRUN_CPUS_PER_TASK=", "SLURM_TRES_PER_TASK=",
		"SLURM_GPUS_PER_TASK=", "SLURM_GPU_BIND=", "SLURM_TRES_BIND=", "SLURM_DISTRIBUTION=", "SLURM_EXACT=", "SLURM_LABELIO=",
		"SLURM_STDOUTMODE=", "SRUN_OUTPUT=")
	return cmd
}
