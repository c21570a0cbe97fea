package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

const (
	minOperatorPause = 300 * time.Millisecond
	maxOperatorPause = 1500 * time.Millisecond
)

// runOperator simulates a cluster operator until ctx is done. It changes the scheduler policy and
// the queue tree, and drains one node at a time.
func (w *workload) runOperator(ctx context.Context, rng *rand.Rand) {
	drained := ""
	for ctx.Err() == nil {
		switch rng.IntN(3) {
		case 0:
			w.runOp(ctx, "policy", func(ctx context.Context) error { return w.setPolicy(ctx, randomPolicy(rng)) })
		case 1:
			lend, weight := int64(rng.IntN(5)*1000-1), int32(1+rng.IntN(5))
			w.runOp(ctx, "queues", func(ctx context.Context) error { return w.setQueues(ctx, queueTree(lend, weight)) })
		case 2:
			w.runOp(ctx, "drain", func(ctx context.Context) (err error) {
				drained, err = w.toggleDrain(ctx, drained, rng)
				return err
			})
		}
		_ = ctxtime.Sleep(ctx, minOperatorPause+time.Duration(rng.Int64N(int64(maxOperatorPause-minOperatorPause))))
	}
}

// runOp runs an operator action and records the outcome.
func (w *workload) runOp(ctx context.Context, kind string, act func(context.Context) error) {
	opCtx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	o := op{kind: kind}
	o.outcome, o.err = classifyOutcome(act(opCtx))
	w.record(o)
}

func (w *workload) setPolicy(ctx context.Context, config *pb.SchedulerConfig) error {
	_, err := w.api().SetSchedulerConfig(ctx, &pb.SetSchedulerConfigRequest{Config: config})
	return err
}

func (w *workload) setQueues(ctx context.Context, queues []*pb.Queue) error {
	_, err := w.api().SetQueues(ctx, &pb.SetQueuesRequest{Queues: queues})
	return err
}

// toggleDrain undrains the drained node, or drains a random node if drained is empty. A drain
// either only blocks new work or also stops running work after a delay. toggleDrain returns the ID
// of the node that may be drained afterwards.
func (w *workload) toggleDrain(ctx context.Context, drained string, rng *rand.Rand) (string, error) {
	if drained != "" {
		_, err := w.api().DrainNode(ctx, &pb.DrainNodeRequest{NodeId: drained, Undo: true})
		if err != nil {
			return drained, err
		}
		return "", nil
	}
	nodes, err := w.client.ListNodes(ctx, &pb.ListNodesRequest{})
	if err != nil || len(nodes.Nodes) == 0 {
		return "", err
	}
	id := nodes.Nodes[rng.IntN(len(nodes.Nodes))].Node.Id
	// The drain may succeed even if the response is lost, so return the ID for the next call to
	// undo.
	_, err = w.api().DrainNode(ctx, &pb.DrainNodeRequest{NodeId: id, StopAfterMs: int64(rng.IntN(2) * 300), Reason: "chaos"})
	return id, err
}

// prepare sets the initial queue tree and scheduler policy.
func (w *workload) prepare(ctx context.Context) error {
	if err := w.setQueues(ctx, queueTree(-1, 1)); err != nil {
		return fmt.Errorf("create the queues: %w", err)
	}
	if err := w.setPolicy(ctx, &pb.SchedulerConfig{HoldAfterMs: holdAfterMS, MinRunMs: 1, ElasticEveryMs: elasticEveryMS, ClaimMs: claimMS}); err != nil {
		return fmt.Errorf("set the policy: %w", err)
	}
	return nil
}

// undrain undrains all nodes.
func (w *workload) undrain(ctx context.Context) error {
	nodes, err := w.client.ListNodes(ctx, &pb.ListNodesRequest{})
	if err != nil {
		return fmt.Errorf("list the nodes: %w", err)
	}
	for _, n := range nodes.Nodes {
		if n.Node.Drain == nil {
			continue
		}
		if _, err := w.api().DrainNode(ctx, &pb.DrainNodeRequest{NodeId: n.Node.Id, Undo: true}); err != nil {
			return fmt.Errorf("undrain node %s: %w", n.Node.Name, err)
		}
	}
	return nil
}
