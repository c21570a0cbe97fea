package simulate

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// GangSimulation simulates one endless training job on whole nodes, with injected device failures.
// It shows whether the job recovers. Messages take no time, so a caller that measures wall-clock
// time gets the leader's processing cost for a recovery.
type GangSimulation struct {
	sim         *simulation
	failedAgent *simulatedAgent // the node that failed last
}

// NewGangSimulation starts a job with one task on each of hosts nodes. The cluster has one spare
// node, and each node has the given number of devices.
func NewGangSimulation(ctx context.Context, hosts, devices int) (*GangSimulation, error) {
	o := Options{Jobs: []TraceJob{{Name: "gang", Tasks: hosts, GPUs: devices, GPUMilli: 1000, CPUMilli: 1000, MemoryBytes: 1 << 30, Duration: maxStallDuration.Milliseconds()}}}
	for i := range hosts + 1 {
		o.Nodes = append(o.Nodes, Node{Name: fmt.Sprintf("host-%d", i), GPUs: devices, Model: "H100-80GB", CPUMilli: 64_000, MemoryBytes: 1 << 40})
	}
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	policy, err := findPolicy(o.Policy)
	if err != nil {
		return nil, err
	}
	w, err := newSimulation(ctx, o, policy)
	if err != nil {
		return nil, err
	}
	w.submitDueJobs()
	g := &GangSimulation{sim: w}
	return g, g.runUntilNewAttempt(ctx, 0)
}

// RunFor repairs the node that failed last and advances virtual time by duration.
func (g *GangSimulation) RunFor(ctx context.Context, duration time.Duration) error {
	if g.failedAgent != nil {
		g.sim.controller.Step(controller.InventoryChanged{NodeID: g.failedAgent.node.Id, Node: g.failedAgent.node}, g.sim.now)
		g.failedAgent = nil
	}
	g.sim.advanceClock(g.sim.now + duration)
	return g.sim.runUntilIdle(ctx)
}

// InjectDeviceFailure simulates an agent's report that a device error has stopped a task and made
// the node unfit. It returns when the job is running again.
func (g *GangSimulation) InjectDeviceFailure(ctx context.Context, task int) error {
	w := g.sim
	r := w.stats.liveAttempts[w.jobs[0]]
	t := r.tasks[task%len(r.tasks)]
	unfit := proto.CloneOf(t.agent.node)
	unfit.Unfit, g.failedAgent = "a device has failed", t.agent
	w.controller.Step(controller.InventoryChanged{NodeID: unfit.Id, Node: unfit}, w.now)
	t.agent.queueReport(w, &pb.TaskReport{TaskId: t.id, Epoch: r.epoch, State: pb.TaskState_TASK_STATE_STOPPED, Reason: unfit.Unfit})
	return g.runUntilNewAttempt(ctx, r.epoch)
}

// runUntilNewAttempt advances time until an attempt later than epoch after is running. It gives up
// after one hour of virtual time, which covers the longest delay between attempts.
func (g *GangSimulation) runUntilNewAttempt(ctx context.Context, after uint64) error {
	w := g.sim
	for end := w.now + time.Hour; ; {
		if err := w.runUntilIdle(ctx); err != nil {
			return err
		}
		if r := w.stats.liveAttempts[w.jobs[0]]; r != nil && r.running && r.epoch > after {
			return nil
		}
		at, ok := w.controller.NextTick()
		if !ok || at > end {
			return fmt.Errorf("the job did not restart after attempt %d: %s", after, w.explainFirstPending())
		}
		w.advanceClock(max(at, w.now+time.Millisecond))
	}
}
