//go:build linux

package slurmcluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

// This file maps the nodes of earlier allocations to the hosts of this allocation.
//
// An agent's data directory is a numbered slot in the state directory. A node therefore keeps its
// identity and its data on any host, and nothing has to be copied when an allocation ends. If the
// allocation has fewer hosts than slots, the agents of the surplus slots run on the batch host until
// the other nodes have their data.

const (
	agentStartTimeout = 5 * time.Minute
	pollInterval      = 250 * time.Millisecond
)

// slotOf returns the slot of a node, or -1 for a node that the user has added.
func slotOf(n *pb.NodeView) int {
	slot, err := strconv.Atoi(n.GetNode().GetLabels()[slotLabel])
	if err != nil {
		return -1
	}
	return slot
}

// hasConnected reports whether the node's agent has connected during this allocation.
func (c *cluster) hasConnected(n *pb.NodeView) bool {
	return n.GetNode().GetLabels()[lockLabel] == strconv.Itoa(c.lock.Number)
}

func (c *cluster) listSlotNodes(ctx context.Context) ([]*pb.NodeView, error) {
	resp, err := c.client.ListNodes(ctx, &pb.ListNodesRequest{})
	return slices.DeleteFunc(resp.GetNodes(), func(n *pb.NodeView) bool { return slotOf(n) < 0 }), err
}

// startAgents starts the agents of all slots. No task starts before every earlier node has
// connected, because a job could otherwise resume from an older checkpoint.
func (c *cluster) startAgents(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, agentStartTimeout)
	defer cancel()
	earlier, err := c.listSlotNodes(ctx)
	if err != nil {
		return err
	}
	token, err := c.client.CreateJoinToken(ctx, &pb.CreateJoinTokenRequest{Role: pb.MemberRole_MEMBER_ROLE_AGENT,
		Reusable: &pb.NodePresets{}, TtlMs: (2 * agentStartTimeout).Milliseconds()})
	if err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if c.agents, err = startAgentGroup(c.allocation.OnEachNode(self, "slurm", "node", string(c.dir)), c.interrupt); err != nil {
		return err
	}
	start := nodeMessage{Server: c.serverAddr, Token: token.Token, Lock: c.lock, SignalWindow: c.signalWindow}
	start.TrustedQueues = c.trustedQueues
	for _, n := range earlier {
		if _, err := c.client.DrainNode(ctx, &pb.DrainNodeRequest{NodeId: n.Node.Id, Reason: "the node belongs to an earlier Slurm allocation"}); err != nil {
			return err
		}
		slot := slotOf(n)
		if _, err := os.Stat(c.dir.slotDir(slot)); err != nil || slices.Contains(start.Start, slot) {
			continue
		}
		start.Start = append(start.Start, slot)
		if slot >= c.allocation.Nodes {
			g, err := startAgentGroup(exec.Command(self, "slurm", "node", string(c.dir), strconv.Itoa(slot)), func(cause error) {
				if cause == errAgentFailed { // any other exit is the expected end of the agent
					c.interrupt(cause)
				}
			})
			if err != nil {
				return err
			}
			c.surplusAgents[slot] = g
		}
	}
	if err := c.startSlots(ctx, start); err != nil {
		return err
	}
	for _, n := range earlier {
		if slotOf(n) < c.allocation.Nodes && slices.Contains(start.Start, slotOf(n)) {
			if _, err := c.client.DrainNode(ctx, &pb.DrainNodeRequest{NodeId: n.Node.Id, Undo: true}); err != nil {
				return err
			}
		}
	}
	start.Start = nil
	for slot := range c.allocation.Nodes {
		start.Start = append(start.Start, slot)
	}
	return c.startSlots(ctx, start)
}

// startSlots sends m, and waits until the agents of its slots have connected.
func (c *cluster) startSlots(ctx context.Context, m nodeMessage) error {
	c.agents.send(m)
	for _, g := range c.surplusAgents {
		g.send(m)
	}
	for missing := slices.Clone(m.Start); ; {
		nodes, err := c.listSlotNodes(ctx)
		for _, n := range nodes {
			missing = slices.DeleteFunc(missing, func(slot int) bool { return slot == slotOf(n) && c.hasConnected(n) })
		}
		if len(missing) == 0 {
			return nil
		}
		if err == nil {
			err = ctxtime.Sleep(ctx, pollInterval)
		}
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return fault.New(pb.ErrorKind_ERROR_KIND_TIMEOUT, "the agent of slot %d did not connect to %s within %s", missing[0], c.serverAddr, agentStartTimeout).
				Hint("read %s, and check that the nodes can connect to each other", c.dir.path("log", fmt.Sprintf("agent-%d.log", missing[0])))
		}
		if err != nil {
			return err
		}
	}
}

// retireSurplusNodes takes the next step to remove each node that has no host in this allocation.
// It reports whether a surplus agent still has a node. The server rejects the removal of a node that
// is connected, or that has the last copy of any data.
func (c *cluster) retireSurplusNodes(ctx context.Context) (remaining bool, _ error) {
	nodes, err := c.listSlotNodes(ctx)
	if err != nil {
		return false, err
	}
	for _, n := range nodes {
		slot, connected := slotOf(n), c.hasConnected(n)
		if connected && slot < c.allocation.Nodes {
			continue
		}
		remaining = remaining || connected
		if n.Tasks > 0 || n.ToCopy != nil {
			continue
		}
		if g := c.surplusAgents[slot]; g != nil {
			g.stop(c.signalWindow)
			delete(c.surplusAgents, slot)
		}
		if n.Node.State == pb.NodeState_NODE_STATE_READY {
			continue
		}
		_, err := c.client.RemoveNode(ctx, &pb.RemoveNodeRequest{NodeId: n.Node.Id})
		if err == nil && connected { // the directory still has the working directories of finished tasks
			err = os.Rename(c.dir.slotDir(slot), c.dir.path("retired", n.Node.Id))
		}
		if err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT {
			return false, err
		}
	}
	return remaining, nil
}
