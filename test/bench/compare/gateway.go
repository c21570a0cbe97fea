package main

import (
	"context"
	"fmt"

	"llmos/test/bench/trivial"
	"llmos/test/harness/rig"
)

const (
	requestsPerRound = 1600
	requestConns     = 16
)

// gatewayWorkload sends requests to a service through a server's gateway. Only the server is
// measured, because the agent and the replica are not started from the launcher thread.
type gatewayWorkload struct {
	cluster *rig.Cluster
	service *trivial.Service
}

func startGateway(ctx context.Context, s *side) (workload, error) {
	port, err := rig.FreePort()
	if err != nil {
		return nil, err
	}
	addr := fmt.Sprintf("127.0.0.1:%d", port)
	cluster, err := s.startCluster(ctx, rig.Config{Servers: 1, Devices: "none", ServerArgs: func(int) []string { return []string{"--gateway", addr} }})
	if err != nil {
		return nil, err
	}
	d := &gatewayWorkload{cluster: cluster}
	if err := d.startService(ctx, addr); err != nil {
		cluster.Close()
		return nil, err
	}
	return d, nil
}

// startService starts an agent and the service, and waits until the service responds.
func (w *gatewayWorkload) startService(ctx context.Context, gateway string) error {
	if _, err := w.cluster.AddAgent(ctx, 0); err != nil {
		return err
	}
	if err := w.cluster.WaitReady(ctx); err != nil {
		return err
	}
	var err error
	w.service, err = trivial.StartService(ctx, w.cluster, gateway)
	return err
}

func (w *gatewayWorkload) round(ctx context.Context, _ int) error {
	return w.service.SendRequests(ctx, requestsPerRound, requestConns)
}

func (w *gatewayWorkload) stop() {
	w.service.Close()
	w.cluster.Close()
}
