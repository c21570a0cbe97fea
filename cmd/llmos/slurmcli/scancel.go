package slurmcli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"llmos/agent/slurmnode"
	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

func (c *command) scancel(ctx context.Context) error {
	v := c.options
	sig := taskconventions.ParseSignal(cmp.Or(v["signal"], "KILL"))
	if sig == 0 {
		//lint:ignore ST1005 Slurm's words
		return fmt.Errorf("Unknown job signal: %s", v["signal"])
	}
	filter, err1 := c.newJobFilter("states", "account")
	ids, err2 := expandJobIDs(c.operands...)
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	if i := slices.IndexFunc(ids, func(id string) bool { return strings.Trim(strings.TrimSuffix(id, ".batch"), "0123456789_.") != "" }); i >= 0 {
		//lint:ignore ST1005 Slurm's words
		return fmt.Errorf("Invalid job id %s; to cancel by name, use --name", ids[i])
	}
	if len(ids) == 0 {
		if !slices.ContainsFunc([]string{"user", "name", "partition", "account", "qos", "nodelist", "states"}, func(name string) bool { return len(v.List(name)) > 0 }) && !v.Has("me") {
			//lint:ignore ST1005 Slurm's words
			return errors.New("No job identification provided")
		}
		if err := c.onlyOwnJobs(ctx, &filter); err != nil {
			return err
		}
	}
	jobs, err := c.listJobs(ctx, &pb.ListJobsRequest{Jobs: withoutSteps(ids)}, filter)
	if err != nil {
		return err
	}
	jobs = slices.DeleteFunc(jobs, func(j *job) bool {
		return j.isFinished() || len(ids) == 0 && j.Replica != nil // a filter must not stop a service
	})
	var result error
	var whole []*job
	report := func(id string, err error) {
		if err != nil {
			//lint:ignore ST1005 Slurm's words
			c.printError(fmt.Errorf("Kill job error on job id %s: %w", id, err))
			result = exitCode(1)
		}
	}
	for _, j := range jobs {
		signals := c.signalsFor(j, ids, sig)
		if len(signals) == 0 {
			whole = append(whole, j)
		}
		for _, s := range signals {
			report(j.id(), c.signalJob(ctx, j, s))
		}
	}
	targets := gatherArrays(whole)
	targetIDs := make([]string, len(targets))
	for i, target := range targets {
		targetIDs[i] = target.Id
	}
	for i, stopped := range c.cluster.Client.StopEach(ctx, targetIDs, "", callTimeout) {
		report(numberOrID(targets[i]), withoutField(stopped.Err))
	}
	return result
}

// signalsFor returns the signals to send to a job. Without signals, the job is cancelled.
func (c *command) signalsFor(j *job, ids []string, sig syscall.Signal) (signals []slurmnode.Signal) {
	for _, id := range ids {
		if jobID, step, isStep := strings.Cut(id, "."); isStep && (jobID == j.id() || jobID == j.rawID()) {
			number, _ := strconv.Atoi(step)
			signals = append(signals, slurmnode.Signal{Number: int(sig), Script: step == "batch", Tasks: step != "batch", OneStep: true, Step: number})
		}
	}
	if len(signals) > 0 || sig == syscall.SIGKILL {
		return signals
	}
	v := c.options
	return []slurmnode.Signal{{Number: int(sig), Script: v.Has("batch", "full"), Children: v.Has("full"), Tasks: !v.Has("batch") || v.Has("full")}}
}

func (c *command) signalJob(ctx context.Context, j *job, s slurmnode.Signal) error {
	if j.state() != "RUNNING" {
		return nil
	}
	if j.Spec.Slurm == nil {
		_, err := call(ctx, c, (*client.Client).SignalJob, &pb.SignalJobRequest{JobId: j.Id, Signal: strconv.Itoa(s.Number), Force: true})
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	nodes, err := c.connectToJob(ctx, j.view)
	if err != nil {
		return err
	}
	return nodes.Signal(ctx, s)
}

// gatherArrays returns the jobs, with an array in place of its elements if all unfinished elements are
// included. Pending jobs come first, so that none starts in the place of a job that was just stopped.
func gatherArrays(jobs []*job) (targets []*pb.Job) {
	included := map[*pb.Job]int32{}
	for _, j := range jobs {
		included[j.array]++
	}
	seen := map[*pb.Job]bool{}
	for _, pending := range []bool{true, false} {
		for _, j := range slices.Backward(jobs) { // dependents come before their dependencies
			target := j.Job
			if j.array != nil && included[j.array] == j.array.CopiesUnfinished {
				target = j.array
			}
			if j.isPending() == pending && !seen[target] {
				seen[target], targets = true, append(targets, target)
			}
		}
	}
	return targets
}
