package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"

	"llmos/cmd/llmos/slurmcli"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// listNodes makes the call of `llmos nodes`. The items are the listed nodes.
func (w *workload) listNodes() (int, error) {
	for range repeats {
		list, err := w.admin.ListNodes(context.Background(), &pb.ListNodesRequest{})
		if err != nil {
			return 0, err
		}
		if len(list.Nodes) != len(w.agents) {
			return 0, fmt.Errorf("ListNodes returned %d nodes, want %d", len(list.Nodes), len(w.agents))
		}
	}
	return repeats * len(w.agents), nil
}

// getStatus makes the call with which the console refreshes every page. The items are the nodes,
// because the status summarizes all nodes.
func (w *workload) getStatus() (int, error) {
	for range repeats {
		status, err := w.admin.GetStatus(context.Background(), &pb.GetStatusRequest{})
		if err != nil {
			return 0, err
		}
		if int(status.NodesReady) != len(w.agents) {
			return 0, fmt.Errorf("GetStatus returned %d ready nodes, want %d", status.NodesReady, len(w.agents))
		}
	}
	return repeats * len(w.agents), nil
}

// listOwnJobs runs the real `squeue -u`, with all the calls that it makes. The items are the listed jobs.
func (w *workload) listOwnJobs() (int, error) {
	poller := w.api.newClient(pollingUser)
	defer poller.Close()
	connect := func(context.Context) (*slurmcli.Cluster, error) {
		return &slurmcli.Cluster{
			Client:    poller,
			NameUsers: func(context.Context, []*string) {}, // a user's name is the ID
			Finish:    func() {},
			Diagnose:  func(err error) error { return err },
		}, nil
	}
	const calls = 100 // a call is so short that the first one, with cold caches, would dominate ten
	for range calls {
		var code int
		output, err := captureStdout(func() { code = slurmcli.Main(slurm.Squeue, []string{"-h", "-u", pollingUser}, connect) })
		if err != nil {
			return 0, err
		}
		if rows := bytes.Count(output, []byte("\n")); code != 0 || rows != ownJobs {
			return 0, fmt.Errorf("squeue printed %d jobs and exited with code %d, want %d jobs", rows, code, ownJobs)
		}
	}
	return calls * ownJobs, nil
}

// buildJobIndex runs the first queries, for which a server indexes all jobs once.
func (w *workload) buildJobIndex() error {
	_, err := w.listOwnJobs()
	return err
}

// captureStdout returns what run writes to standard output.
func captureStdout(run func()) (output []byte, err error) {
	file, err := os.CreateTemp("", "bench-busy-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, file.Close(), os.Remove(file.Name())) }()
	stdout := os.Stdout
	os.Stdout = file
	run()
	os.Stdout = stdout
	return os.ReadFile(file.Name())
}
