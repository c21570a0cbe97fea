package fsm

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// This file drains a node for as long as its agent reports a hook failure. Every other kind of drain
// takes precedence.
//
// A failed prolog or epilog drains the node, because the node would fail its next task. hook_limit.go
// makes an exception for a job that fails on many nodes. Failed health checks drain at most
// state.HealthDrainLimit nodes, because a faulty check or a shared dependency fails on every node at
// once.

// hookFailureAtStateVersion returns the failure to store for an agent's report.
func (a *applier) hookFailureAtStateVersion(f *pb.HookFailure) *pb.HookFailure {
	if f == nil || !a.txn.Supports(stateversion.Hooks) {
		return nil
	}
	return &pb.HookFailure{Hook: f.Hook, Message: truncateText(f.Message)}
}

func hasSameHookFailures(x, y *pb.Node) bool {
	isEqual := func(f, g *pb.HookFailure) bool { return proto.Equal(f, g) }
	return isEqual(x.HookFailure, y.HookFailure) && slices.EqualFunc(x.HookFailures, y.HookFailures, isEqual)
}

// updateHookDrains adjusts the hook drains after a node has changed from old to n. old is nil for a
// new node, and n is nil for a removed node.
func (a *applier) updateHookDrains(old, n *pb.Node) *pb.Fault {
	if !a.txn.Supports(stateversion.Hooks) {
		return nil
	}
	if n != nil && canHookDrain(n) {
		// A health check keeps its drain here, and balanceHealthDrains applies the limit.
		drained := n.HookFailure != nil && !n.HookFailure.OverLimit && (!wantsHealthDrain(n) || n.Drain != nil)
		if f := a.setHookDrain(n, drained); f != nil {
			return f
		}
	}
	count := a.txn.NodeCount()
	before := count
	if old == nil {
		before--
	} else if n == nil {
		before++
	}
	config := a.txn.SchedulerConfig()
	if wantsHealthDrain(old) == wantsHealthDrain(n) && state.HealthDrainLimit(config, before) == state.HealthDrainLimit(config, count) {
		return nil
	}
	return a.balanceHealthDrains()
}

func canHookDrain(n *pb.Node) bool { return n.Drain == nil || n.Drain.ForHook }

// wantsHealthDrain reports whether only the limit decides if n is drained. n may be nil.
func wantsHealthDrain(n *pb.Node) bool {
	return n.GetHookFailure().GetHook() == pb.Hook_HOOK_HEALTH_CHECK && canHookDrain(n)
}

// balanceHealthDrains drains as many of the nodes that fail their health check as the limit allows.
// The nodes that were drained first stay drained.
func (a *applier) balanceHealthDrains() *pb.Fault {
	var drained, waiting []*pb.Node
	for n := range a.txn.NodesAfter("") {
		switch {
		case !wantsHealthDrain(n):
		case n.Drain != nil:
			drained = append(drained, n)
		default:
			waiting = append(waiting, n)
		}
	}
	slices.SortStableFunc(drained, func(x, y *pb.Node) int { return cmp.Compare(x.Drain.SinceMs, y.Drain.SinceMs) })
	limit := state.HealthDrainLimit(a.txn.SchedulerConfig(), a.txn.NodeCount())
	for i, n := range append(drained, waiting...) {
		if drain := i < limit; drain != (n.Drain != nil) {
			if f := a.setHookDrain(n, drain); f != nil {
				return f
			}
		}
	}
	return nil
}

// setHookDrain starts, updates or ends the hook drain of a node that has no other drain.
func (a *applier) setHookDrain(old *pb.Node, drained bool) *pb.Fault {
	var d *pb.Drain
	if drained {
		d = &pb.Drain{SinceMs: cmp.Or(old.Drain.GetSinceMs(), a.txn.TimeMS()), Reason: old.HookFailure.Message, ForHook: true}
	}
	if proto.Equal(d, old.Drain) {
		return nil
	}
	next := state.CopyNode(old)
	next.Drain = d
	if f := a.txn.PutNode(next); f != nil {
		return f
	}
	if d == nil {
		a.addEvent("node.undrained", "", "", old.Id, "node %s is no longer drained and accepts new tasks", old.Name)
	} else if old.Drain == nil {
		a.addEvent("node.drained", "", "", old.Id, "node %s was drained, because %s", old.Name, d.Reason)
	}
	return nil
}

// checkHookUndrain rejects an operator's attempt to end a hook drain.
func checkHookUndrain(n *pb.Node) *pb.Fault {
	if !n.Drain.GetForHook() {
		return nil
	}
	return conflictError("fix the cause, and then run: llmos repair "+n.Name, "node %s stays drained, because %s", n.Name, n.Drain.Reason)
}
