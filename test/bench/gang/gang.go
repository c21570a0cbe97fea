package main

import (
	"context"
	"fmt"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/test/bench/simagent"
	"llmos/test/harness/rig"
)

const (
	// steadySaves is the number of saves after which each further save replaces an old one.
	steadySaves = simagent.KeptSaves
	spareNodes  = 16
	// reportSpacing is the time between the saves of two nodes.
	reportSpacing = 5 * time.Millisecond
	ticksPerS     = 100
	// An event has ended after a quietPeriod without messages, in which the leader was nearly idle.
	quietPeriod    = time.Second
	maxIdleTicks   = 20
	clusterTimeout = 30 * time.Minute
)

// event is something that happens to a running gang.
type event struct {
	name       string
	ranks      int
	priorSaves int
	// The limit also applies to the sent bytes. Those of a save have always been linear in the gang.
	limitsBytes bool
	run         func(*gang, context.Context) error
}

// result is the cost of an event for the leader.
type result struct {
	cpuSeconds    float64
	sentBytes     int64 // to agents
	leaderChanged bool  // since the start of the cluster
}

// gang is a running job in a cluster of its own.
type gang struct {
	api      *client.Client
	leader   *rig.Process
	agents   *simagent.Group
	jobID    string
	ranks    int
	lastStep int64
}

// measure starts a cluster and a gang, and returns the cost of the event.
func measure(ctx context.Context, bin string, servers, ranksPerNode int, e event) (result, error) {
	ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	cluster, stop, err := rig.StartTemp(ctx, bin, rig.Config{Servers: servers})
	if err != nil {
		return result{}, err
	}
	defer stop()
	g := &gang{ranks: e.ranks}
	if g.api, err = cluster.Client(); err != nil {
		return result{}, err
	}
	defer g.api.Close()
	if g.leader, err = cluster.Leader(ctx); err != nil {
		return result{}, err
	}
	first, err := cluster.Status(ctx)
	if err != nil {
		return result{}, err
	}
	if g.agents, err = simagent.Connect(ctx, cluster, e.ranks/ranksPerNode+spareNodes); err != nil {
		return result{}, err
	}
	if err := g.start(ctx, simagent.GPUs/ranksPerNode); err != nil {
		return result{}, err
	}
	for range e.priorSaves {
		if err := g.save(ctx); err != nil {
			return result{}, err
		}
	}

	ticks := g.leader.CPUTicks()
	bytes := g.agents.Status("").ReceivedBytes
	if err := e.run(g, ctx); err != nil {
		return result{}, err
	}
	r := result{
		cpuSeconds: float64(g.leader.CPUTicks()-ticks) / ticksPerS,
		sentBytes:  g.agents.Status("").ReceivedBytes - bytes,
	}

	last, err := cluster.Status(ctx)
	if err != nil {
		return r, err
	}
	r.leaderChanged = last.LeaderId != first.LeaderId || last.Term != first.Term
	list, err := g.api.ListCheckpoints(ctx, &pb.ListCheckpointsRequest{JobId: g.jobID})
	if err != nil {
		return r, err
	}
	return r, simagent.CheckSaves(list, g.lastStep, g.ranks)
}

func (g *gang) start(ctx context.Context, gpusPerRank int) error {
	role := &pb.RoleSpec{
		Name:      "worker",
		Count:     int32(g.ranks),
		Command:   []string{"python", "train.py"},
		Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: 1 << 30, Gpus: int32(gpusPerRank)},
	}
	spec := &pb.JobSpec{
		Name:       "gang",
		Kind:       pb.JobKind_JOB_KIND_BATCH,
		Roles:      []*pb.RoleSpec{role},
		Retries:    1,
		Checkpoint: &pb.CheckpointSpec{Path: "ckpt", Keep: simagent.KeptSaves},
	}
	resp, err := g.api.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: "gang", Spec: spec})
	if err != nil {
		return err
	}
	g.jobID = resp.JobId
	return g.settle(ctx, "the gang to start", func(s simagent.Status) bool { return s.Running == g.ranks })
}

// save makes every rank save a shard, and waits for the second copies.
func (g *gang) save(ctx context.Context) error {
	g.lastStep += 100
	wanted := g.agents.Status("").Fetched + g.ranks
	if err := g.agents.Each(ctx, reportSpacing, func(h *simagent.Host) { h.Save(g.jobID, g.lastStep, time.Now()) }); err != nil {
		return err
	}
	return g.settle(ctx, "the second copies", func(s simagent.Status) bool { return s.Fetched >= wanted })
}

// restart fails one rank, and waits until all ranks have resumed from the latest save.
func (g *gang) restart(ctx context.Context) error {
	wanted := g.agents.Status("").Started + g.ranks
	if err := g.agents.Each(ctx, 0, func(h *simagent.Host) { h.FailFirstRank(g.jobID, time.Now()) }); err != nil {
		return err
	}
	return g.settle(ctx, "the gang to restart", func(s simagent.Status) bool { return s.Started >= wanted && s.Running == g.ranks })
}

// settle waits until isDone returns true, all reports are acknowledged and the leader is quiet.
func (g *gang) settle(ctx context.Context, what string, isDone func(simagent.Status) bool) error {
	for {
		before := g.agents.Status("")
		ticks := g.leader.CPUTicks()
		if err := ctxtime.Sleep(ctx, quietPeriod); err != nil {
			return fmt.Errorf("wait for %s; the agents have %+v: %w", what, before, err)
		}
		after := g.agents.Status("")
		isQuiet := after.ReceivedBytes == before.ReceivedBytes && g.leader.CPUTicks()-ticks <= maxIdleTicks
		if isQuiet && after.Unacked == 0 && isDone(after) {
			return nil
		}
	}
}
