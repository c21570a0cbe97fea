package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

//go:embed train.py
var trainProgram string

const (
	trainTimeout  = 10 * time.Minute
	killAfterStep = 60
)

const trainJob = `name: ddp
queue: team-a
image: %s
command: [python, -c, %q]
framework: pytorch
count: 2
one_per_node: true
lost_after: 10s
checkpoint: {every: 5s}
resources: {cpu: 1}
`

// trainAndKillNode trains on two of three nodes as a member of an isolated queue, and kills the node of rank 0.
// It prints the member's commands with their output.
func trainAndKillNode(ctx context.Context) error {
	c, end, err := startCluster(ctx, 3)
	if err != nil {
		return err
	}
	defer end()
	if err := c.setUpTeams(ctx); err != nil {
		return err
	}
	if err := os.WriteFile(tempPath("ddp.yaml"), fmt.Appendf(nil, trainJob, firstImage, trainProgram), 0o644); err != nil {
		return err
	}
	if err := c.showAsMember(ctx, "nodes", "run ddp.yaml"); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, trainTimeout)
	defer cancel()
	err = c.killRankZero(ctx)
	if err == nil {
		err = c.showAsMember(ctx, "wait ddp")
	}
	ctx = context.WithoutCancel(ctx)
	if err := errors.Join(err, c.showAsMember(ctx, "why ddp", "logs ddp --attempt 1", "logs ddp", "nodes")); err != nil {
		return err
	}
	log, err := c.Run(ctx, "logs", "ddp")
	if err == nil && !strings.Contains(log, "resumed from step") {
		err = errors.New("the job did not resume from a checkpoint")
	}
	return err
}

// setUpTeams creates two teams with one member each.
func (c *cluster) setUpTeams(ctx context.Context) error {
	if err := os.WriteFile(tempPath("queues.yaml"), []byte("queues: [{name: team-a}, {name: team-b}]\n"), 0o644); err != nil {
		return err
	}
	if _, err := c.Run(ctx, "queue", "apply", tempPath("queues.yaml")); err != nil {
		return err
	}
	if _, err := c.Run(ctx, "config", "set", "security.multi_team=on"); err != nil {
		return err
	}
	for _, team := range []string{"team-a", "team-b"} {
		token, err := c.Run(ctx, "token", "create", "--quiet", "--for", team+"-member", "--role", "member", "--queue", team)
		if err != nil {
			return err
		}
		_, err = c.Run(ctx, "login", strings.TrimSpace(token), "--server", c.ServerAddrs(), "--client-dir", tempPath(team))
		if err != nil {
			return err
		}
	}
	_, err := c.Run(ctx, "access", "close")
	return err
}

func (c *cluster) showAsMember(ctx context.Context, commands ...string) error {
	for _, command := range commands {
		fmt.Println("$ llmos", command)
		cmd := c.Command(ctx, strings.Fields(command)...)
		cmd.Env = append(cmd.Env, "LLMOS_CLIENT_DIR="+tempPath("team-a"))
		cmd.Dir = os.TempDir()
		cmd.Stdout = os.Stdout
		cmd.Stderr = os.Stdout
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("llmos %s: %w", command, err)
		}
	}
	return nil
}

// killRankZero waits until a checkpoint has two copies, and then kills the agent of rank 0 with its tasks.
func (c *cluster) killRankZero(ctx context.Context) error {
	connection, err := c.Client()
	if err != nil {
		return err
	}
	defer connection.Close()
	api := pb.NewClusterServiceClient(connection)
	isReplicated := func(v *pb.CheckpointView) bool { return v.Step >= killAfterStep && len(v.NodeNames) > 1 }
	err = wait.Poll(ctx, func() error {
		view, err := api.GetJob(ctx, &pb.GetJobRequest{JobId: "ddp"})
		if err == nil && view.Job.State == pb.JobState_JOB_STATE_FAILED {
			return wait.Permanent(errors.New("the job has failed"))
		}
		list, err := api.ListCheckpoints(ctx, &pb.ListCheckpointsRequest{JobId: "ddp"})
		if err == nil && !slices.ContainsFunc(list.Checkpoints, isReplicated) {
			err = errors.New("no checkpoint has two copies")
		}
		return err
	})
	if err != nil {
		return err
	}
	for _, agent := range c.Agents {
		if agent.HasTask(state.TaskID("ddp-1", 1, 0)) {
			fmt.Println("killing", agent.Name, "with its tasks")
			agent.KillHost()
			return nil
		}
	}
	return errors.New("no agent has rank 0")
}
