package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"time"

	"llmos/test/bench/nomad"
	"llmos/test/harness/rig"
)

const comparisonConns = 8

// compareWithNomad submits the same number of unschedulable jobs to llmos and then to Nomad, and
// prints both rates. It returns the number of jobs submitted to llmos.
func compareWithNomad(ctx context.Context, cluster *rig.Cluster, o options) (jobs int, err error) {
	clients, err := connect(ctx, cluster, comparisonConns)
	if err != nil {
		return 0, err
	}
	defer clients.close()
	began := time.Now()
	took, _, err := clients.submit(ctx, o.submits)
	if err != nil {
		return 0, err
	}
	ours := float64(len(took)) / time.Since(began).Seconds()
	theirs, err := nomadRegistrationRate(ctx, o.nomad, len(cluster.Servers), len(took))
	if err != nil {
		return 0, err
	}
	line, err := json.Marshal(map[string]float64{"connections": comparisonConns, "submits_per_s": ours, "nomad_per_s": theirs, "over_nomad": ours / theirs})
	fmt.Println(string(line))
	return len(took), err
}

// nomadRegistrationRate returns the jobs per second that a Nomad cluster without clients registers.
func nomadRegistrationRate(ctx context.Context, program string, servers, jobs int) (float64, error) {
	dir, err := os.MkdirTemp("", "llmos-nomad-")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	peer, err := nomad.Start(ctx, program, dir, servers, 0)
	if err != nil {
		return 0, err
	}
	defer peer.Close()
	began := time.Now()
	_, err = peer.Register(ctx, jobs, comparisonConns, "/bin/true")
	return float64(jobs) / time.Since(began).Seconds(), err
}
