package main

import (
	"context"

	"llmos/proto/client"
	"llmos/test/bench/trivial"
	"llmos/test/harness/rig"
)

const (
	jobsPerRound = 25
	submitConns  = 4
)

// controlWorkload runs trivial jobs on a cluster. It exercises the servers, the agents and one shim
// per task.
type controlWorkload struct {
	cluster *rig.Cluster
	client  *client.Client
}

func startControl(ctx context.Context, s *side) (workload, error) {
	cluster, err := s.startCluster(ctx, rig.Config{Servers: 3, Agents: 2, Devices: "none"})
	if err != nil {
		return nil, err
	}
	cl, err := cluster.Client()
	if err != nil {
		cluster.Close()
		return nil, err
	}
	return &controlWorkload{cluster, cl}, nil
}

func (c *controlWorkload) round(ctx context.Context, _ int) error {
	if _, err := trivial.SubmitMany(ctx, c.cluster, jobsPerRound, submitConns, "true"); err != nil {
		return err
	}
	return trivial.WaitUntilIdle(ctx, c.client)
}

func (c *controlWorkload) stop() {
	_ = c.client.Close()
	c.cluster.Close()
}
