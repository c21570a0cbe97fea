package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/bench/weights"
	"llmos/test/harness/rig"
)

const (
	// transferMiB is large enough that starting the push and pull commands is a small part of the
	// cost.
	transferMiB             = 64
	replicationPollInterval = 10 * time.Millisecond
	// linkLimit is low enough that compression is worthwhile, regardless of the loopback speed.
	linkLimit = "50M"
)

// transportWorkload pushes model weights to a cluster, waits for replication to the second agent,
// and pulls the weights back.
type transportWorkload struct {
	s       *side
	cluster *rig.Cluster
	client  *client.Client
}

func startTransport(ctx context.Context, s *side) (workload, error) {
	cluster, err := s.startCluster(ctx, rig.Config{Servers: 1, Agents: 2, Devices: "none", NoSharedDir: true,
		AgentArgs: func(int) []string { return []string{"--link-limit", linkLimit} }})
	if err != nil {
		return nil, err
	}
	cl, err := cluster.Client()
	if err != nil {
		cluster.Close()
		return nil, err
	}
	return &transportWorkload{s, cluster, cl}, nil
}

func (w *transportWorkload) round(ctx context.Context, round int) error {
	name := fmt.Sprintf("weights-%d", round)
	file, into := filepath.Join(w.s.dir, name), filepath.Join(w.s.dir, "pulled")
	if err := errors.Join(os.WriteFile(file, weights.BF16(transferMiB<<20, uint64(round)), 0o644), os.MkdirAll(into, 0o755)); err != nil {
		return err
	}
	if err := w.s.run(w.cluster.Command(ctx, "data", "push", file, name)); err != nil {
		return err
	}
	if err := w.waitForReplication(ctx, name); err != nil {
		return err
	}
	err := w.s.run(w.cluster.Command(ctx, "data", "pull", name, into))
	return errors.Join(err, os.Remove(file), os.RemoveAll(into))
}

// waitForReplication waits until both agents hold the artifact.
func (w *transportWorkload) waitForReplication(ctx context.Context, name string) error {
	tick := time.NewTicker(replicationPollInterval)
	defer tick.Stop()
	for {
		list, err := pb.NewClusterServiceClient(w.client).ListArtifacts(ctx, &pb.ListArtifactsRequest{Name: name})
		if err != nil {
			return err
		}
		if len(list.Artifacts) == 1 && len(list.Artifacts[0].Versions) == 1 && len(list.Artifacts[0].Versions[0].NodeIds) == 2 {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%s has no second copy: %w", name, ctx.Err())
		case <-tick.C:
		}
	}
}

func (w *transportWorkload) stop() {
	_ = w.client.Close()
	w.cluster.Close()
}
