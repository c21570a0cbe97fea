package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// This file has the job whose files travel through the cluster, and the loss of its node.

// loseNodeAtStep is the fraction of the steps after which the demo destroys a node.
const loseNodeAtStep = 0.3

const jobSpec = `name: charlm
count: 4
command: [./charlm, -steps, "500", -checkpoint, out, -checkpoint-every, "50"]
code: upload
resources: {cpu: 500m, memory: 256Mi, gpus: 1}
retries: 3
lost_after: 5s
checkpoint: {path: out}
`

// writeProject fills dir with the program, the training text and the job file, and returns the job file's path.
func writeProject(dir, bin string) (string, error) {
	root, err := rig.Root()
	if err != nil {
		return "", err
	}
	if err := os.CopyFS(filepath.Join(dir, "docs"), os.DirFS(filepath.Join(root, "docs"))); err != nil {
		return "", err
	}
	program, err := os.ReadFile(filepath.Join(bin, "charlm"))
	if err != nil {
		return "", err
	}
	if err := os.WriteFile(filepath.Join(dir, "charlm"), program, 0o755); err != nil {
		return "", err
	}
	jobFile := filepath.Join(dir, "charlm.yaml")
	return jobFile, os.WriteFile(jobFile, []byte(jobSpec), 0o644)
}

// loseNode destroys the node of rank 0, which has written all checkpoints, once a checkpoint has a second copy.
func (r *demoRun) loseNode(ctx context.Context, v *pb.JobView) error {
	agent, task, err := r.findRank0(ctx, v)
	if err != nil {
		return err
	}
	if err := agent.SignalTask(task, syscall.SIGSTOP); err != nil { // a fast machine would finish the job meanwhile
		return err
	}
	err = wait.Poll(ctx, func() error {
		checkpoints, err := r.client.ListCheckpoints(ctx, &pb.ListCheckpointsRequest{JobId: r.job})
		r.lostAtStep = checkpoints.GetProtection().GetNodeLoss().GetStep()
		if err == nil && r.lostAtStep == 0 {
			return errors.New("no checkpoint has a second copy")
		}
		return err
	})
	if err != nil {
		return err
	}
	fmt.Printf("\n\x1b[31m  Killing %s, which has written all checkpoints, and deleting its files\x1b[0m\n", agent.Name)
	fmt.Printf("  The cluster has another copy of step %d\n\n", r.lostAtStep)
	r.lostNode = agent.Name
	agent.KillHost()
	return os.RemoveAll(agent.DataDir)
}

// findRank0 returns the agent and the ID of the job's first task.
func (r *demoRun) findRank0(ctx context.Context, v *pb.JobView) (*rig.Process, string, error) {
	nodes, err := r.client.ListNodes(ctx, &pb.ListNodesRequest{})
	if err != nil {
		return nil, "", err
	}
	for _, n := range nodes.Nodes {
		task := slices.IndexFunc(v.Tasks, func(t *pb.Task) bool { return t.Rank == 0 && t.NodeId == n.Node.Id })
		agent := slices.IndexFunc(r.cluster.Agents, func(p *rig.Process) bool { return p.Name == n.Node.Name })
		if task >= 0 && agent >= 0 {
			return r.cluster.Agents[agent], v.Tasks[task].Id, nil
		}
	}
	return nil, "", fmt.Errorf("no agent runs rank 0 of %s", r.job)
}

// verifyResume checks that the second attempt has lost no step that had a second copy.
func (r *demoRun) verifyResume(ctx context.Context) error {
	log, err := r.cluster.Run(ctx, "logs", "--rank", "0", r.job)
	if err != nil {
		return err
	}
	_, rest, _ := strings.Cut(log, "resumed from the checkpoint at step ")
	var step int64
	if _, err := fmt.Sscanf(rest, "%d", &step); err != nil || step < r.lostAtStep {
		return fmt.Errorf("the job did not resume from step %d or later:\n%s", r.lostAtStep, log)
	}
	fmt.Printf("\n\x1b[32m  Attempt 2 ran on the other nodes, and resumed from the checkpoint at step %d\x1b[0m\n", step)
	return nil
}
