package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

//go:embed train.sh
var script string

const jobFile = `name: %s
count: %d
command: [sh, %q]
where: node in (%s)
resources: {gpus: 1, cpu: 100m}
retries: 1
checkpoint: {path: out, ranks: each}
env: {CONTROL: %q, SUMS: %q, SHARDS: "%d", SHARD_BYTES: "%d"}
`

// job runs train.sh with one rank on each of its nodes.
type job struct {
	c         *cluster
	name      string
	firstNode int // index of the first of the job's consecutive agents
	ranks     int
	shards    int    // of each rank
	resume    string // the job whose checkpoint this job starts from, or ""

	step     int64         // the latest save
	loadTime time.Duration // the longest time that a rank took to read its shards
}

func (j *job) rankBytes() int64 { return int64(j.shards) * j.c.shardBytes }

func (j *job) controlFile(format string, args ...any) string {
	return filepath.Join(j.c.Dir, j.name, fmt.Sprintf(format, args...))
}

// start submits the job, and waits until all ranks have loaded j.step.
func (j *job) start(ctx context.Context) error {
	control := filepath.Join(j.c.Dir, j.name)
	sums := filepath.Join(j.c.Dir, "sums")
	for _, dir := range []string{control, sums} {
		if err := errors.Join(os.MkdirAll(dir, 0o777), os.Chmod(dir, 0o777)); err != nil {
			return err
		}
	}
	var nodes []string
	for _, agent := range j.c.Agents[j.firstNode:][:j.ranks] {
		nodes = append(nodes, agent.Name)
	}
	scriptPath := j.controlFile("train.sh")
	if err := os.WriteFile(scriptPath, []byte(script), 0o644); err != nil {
		return err
	}
	spec := fmt.Sprintf(jobFile, j.name, j.ranks, scriptPath, strings.Join(nodes, ", "), control, sums, j.shards, j.c.shardBytes)
	if j.resume != "" {
		spec += "resume: " + j.resume
	}
	specPath := j.controlFile("job.yaml")
	if err := os.WriteFile(specPath, []byte(spec), 0o644); err != nil {
		return err
	}
	if _, err := j.c.Run(ctx, "run", specPath); err != nil {
		return err
	}
	return j.waitForLoad(ctx, 1)
}

// restart crashes rank 0 of the first attempt, and waits until the second attempt has loaded j.step.
func (j *job) restart(ctx context.Context) error {
	if err := os.WriteFile(j.controlFile("crash-1-0"), nil, 0o644); err != nil {
		return err
	}
	return j.waitForLoad(ctx, 2)
}

func (j *job) stop(ctx context.Context) error {
	_, err := j.c.Run(ctx, "stop", j.name)
	return err
}

func (j *job) waitForLoad(ctx context.Context, epoch int) error {
	j.loadTime = 0
	for rank := range j.ranks {
		var step int64
		var took time.Duration
		err := wait.Poll(ctx, func() error {
			text, err := os.ReadFile(j.controlFile("loaded-%d-%d", epoch, rank))
			if err == nil {
				_, err = fmt.Sscan(string(text), &step, &took)
			}
			return err
		})
		if err != nil {
			why, _ := j.c.Run(context.WithoutCancel(ctx), "why", j.name)
			return fmt.Errorf("rank %d of job %s has not verified its shards: %w\n%s", rank, j.name, err, why)
		}
		if step != j.step {
			return fmt.Errorf("rank %d of job %s loaded step %d instead of step %d", rank, j.name, step, j.step)
		}
		j.loadTime = max(j.loadTime, took)
	}
	return nil
}

// save makes the ranks save the next step, and waits until every part of the step has two copies.
func (j *job) save(ctx context.Context) error {
	j.step++
	if err := os.WriteFile(j.controlFile("save-%d", j.step), nil, 0o644); err != nil {
		return err
	}
	return wait.Poll(ctx, func() error {
		list, err := j.c.api.ListCheckpoints(ctx, &pb.ListCheckpointsRequest{JobId: j.name})
		if err != nil {
			return err
		}
		if list.GetProtection().GetNodeLoss().GetStep() != j.step {
			return fmt.Errorf("step %d of job %s is not protected", j.step, j.name)
		}
		return nil
	})
}

// saveTimes returns an action that saves n steps.
func (j *job) saveTimes(n int) func(context.Context) error {
	return func(ctx context.Context) error {
		for range n {
			if err := j.save(ctx); err != nil {
				return err
			}
		}
		return nil
	}
}
