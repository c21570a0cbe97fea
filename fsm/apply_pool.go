package fsm

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// This file applies the changes of node pools. A host only moves forward through its states, so no
// leader deletes a host that another leader still uses.

const (
	maxPools         = 100
	maxPoolSpecBytes = 16 << 10
)

func (a *applier) changePool(c *pb.ChangePool) *pb.Fault {
	switch change := c.Change.(type) {
	case *pb.ChangePool_Set:
		return a.setPool(change.Set, c.ReplaceDelete)
	case *pb.ChangePool_Remove, *pb.ChangePool_AddHost:
		p := a.txn.Pool(c.Name)
		if p == nil {
			return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the pools, run: llmos pool ls", "there is no pool %q", truncateText(c.Name))
		}
		if c.GetAddHost() != nil {
			return a.addPoolHost(p, c.GetAddHost())
		}
		p = proto.CloneOf(p)
		p.Removing = true
		a.txn.PutPool(p)
		a.deletePoolIfDone(p)
		return nil
	}
	h := a.txn.PoolHost(c.Name)
	if h == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "", "there is no pool host %q", truncateText(c.Name))
	}
	return a.changePoolHost(h, c)
}

// setPool stores a pool. Package jobspec validates the spec in full.
func (a *applier) setPool(spec *pb.PoolSpec, replace *pb.DeleteCommandReplacement) *pb.Fault {
	switch {
	case !state.IsValidID(spec.GetName()):
		return invalidFieldError("pool.name", "invalid pool name %q", truncateText(spec.GetName()))
	case proto.Size(spec) > maxPoolSpecBytes:
		return invalidFieldError("pool", "the pool's settings are %d bytes long; the limit is %d", proto.Size(spec), maxPoolSpecBytes)
	case a.txn.Pool(spec.Name) == nil && a.txn.PoolCount() >= maxPools:
		return limitError("remove unused pools with llmos pool rm", "the cluster has reached the limit of %d pools", maxPools)
	}
	if a.txn.Supports(stateversion.PoolHostCommands) {
		if f := a.updateHostCommands(spec.Name, replace); f != nil {
			return f
		}
	}
	a.txn.PutPool(&pb.Pool{Spec: spec, ChangedMs: a.txn.TimeMS()})
	for _, h := range slices.Collect(a.txn.PoolHosts(spec.Name)) {
		if h.Failure != nil { // the next attempt starts at once
			a.markHostForDeletion(h)
		}
	}
	a.addEvent("pool.changed", "", "", "", "pool %s was set to between %d and %d hosts", spec.Name, spec.MinHosts, spec.MaxHosts)
	return nil
}

// updateHostCommands runs before a pool's spec changes. It records the current commands in the hosts
// that have none, and applies replace, which may be nil.
func (a *applier) updateHostCommands(pool string, replace *pb.DeleteCommandReplacement) *pb.Fault {
	if replace != nil && (len(replace.NewCommand) == 0 || proto.Size(replace) > 2*maxPoolSpecBytes) {
		return invalidFieldError("replace_delete", "the new delete command is empty or too long")
	}
	replaced := false
	for _, old := range slices.Collect(a.txn.PoolHosts(pool)) {
		h := proto.CloneOf(old)
		h.Commands = proto.CloneOf(state.PoolHostCommands(a.txn.Pool(pool).Spec, old))
		if replace != nil && slices.Equal(h.Commands.DeleteCommand, replace.OldCommand) {
			h.Commands.DeleteCommand = replace.NewCommand
			replaced = true
		}
		if !proto.Equal(h, old) {
			a.txn.PutPoolHost(h)
		}
	}
	if replace != nil && !replaced {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to see the hosts' commands, run: llmos pool ls "+pool,
			"no host of pool %s has the delete command to replace", pool)
	}
	return nil
}

func (a *applier) deletePoolIfDone(p *pb.Pool) {
	if p.Removing && len(slices.Collect(a.txn.PoolHosts(p.Spec.Name))) == 0 {
		a.txn.DeletePool(p.Spec.Name)
		a.addEvent("pool.removed", "", "", "", "pool %s was removed", p.Spec.Name)
	}
}

// addPoolHost records a host and its join token. The limit counts every host that may exist.
func (a *applier) addPoolHost(p *pb.Pool, c *pb.AddPoolHost) *pb.Fault {
	_, maxHosts := state.PoolLimits(p)
	switch {
	case !state.IsValidID(c.Name) || !strings.HasPrefix(c.Name, state.PoolHostName(p.Spec.Name, "")) || a.txn.PoolHost(c.Name) != nil:
		return invalidFieldError("add_host.name", "invalid or duplicate host name %q", truncateText(c.Name))
	case a.countPoolHosts(p) >= maxHosts:
		return limitError("", "pool %s has reached its maximum of %d hosts", p.Spec.Name, maxHosts)
	}
	if f := access.CreateToken(a.txn, c.Token); f != nil {
		return f
	}
	token := state.CopyJoinToken(a.txn.Token(c.Token.Id))
	token.PoolHost = c.Name
	a.txn.PutToken(token)
	h := &pb.PoolHost{Name: c.Name, Pool: p.Spec.Name, State: pb.PoolHostState_POOL_HOST_STATE_STARTING, RequestedMs: a.txn.TimeMS(), TokenId: token.Id}
	h.Commands = c.Commands
	h.Trial = c.Trial
	a.txn.PutPoolHost(h)
	a.addEvent("pool.host_requested", "", "", "", "pool %s requested the host %s", p.Spec.Name, c.Name)
	return nil
}

// countPoolHosts returns the number of hosts that count toward a pool's maximum.
func (a *applier) countPoolHosts(p *pb.Pool) (count int) {
	for h := range a.txn.PoolHosts(p.Spec.Name) {
		if !a.txn.Supports(stateversion.RemovalLoss) || !state.IsKeptAfterDeparture(a.txn, a.txn.Node(h.NodeId)) {
			count++
		}
	}
	return count
}

func (a *applier) changePoolHost(h *pb.PoolHost, c *pb.ChangePool) *pb.Fault {
	switch change := c.Change.(type) {
	case *pb.ChangePool_StartFailed:
		if h.State == pb.PoolHostState_POOL_HOST_STATE_STARTING {
			a.recordStartFailure(h, change.StartFailed)
			a.markHostForDeletion(h)
			return nil
		}
		if isOnTrial(h) {
			a.failTrial(h, change.StartFailed)
			return nil
		}
	case *pb.ChangePool_TrialPassed:
		if isOnTrial(h) {
			a.passTrial(h)
			return nil
		}
	case *pb.ChangePool_Drain:
		if n := a.txn.Node(h.NodeId); n != nil {
			return a.drainPoolNode(n, change.Drain)
		}
	case *pb.ChangePool_Release:
		if n := a.txn.Node(h.NodeId); n.GetDrain().GetForPool() {
			return a.releasePoolNode(h, n)
		}
	case *pb.ChangePool_DeleteFailed:
		if h.State == pb.PoolHostState_POOL_HOST_STATE_DELETING {
			a.recordDeleteFailure(h, change.DeleteFailed)
			return nil
		}
	case *pb.ChangePool_Deleted:
		if h.State == pb.PoolHostState_POOL_HOST_STATE_DELETING {
			a.txn.DeletePoolHost(h.Name)
			a.addEvent("pool.host_deleted", "", "", "", "pool %s deleted the host %s", h.Pool, h.Name)
			a.deletePoolIfDone(a.txn.Pool(h.Pool))
			return nil
		}
	}
	return conflictError("", "the change does not apply to host %s, which is %s", h.Name, state.EnumText(h.State))
}

func isOnTrial(h *pb.PoolHost) bool {
	return h.State == pb.PoolHostState_POOL_HOST_STATE_JOINED && h.Trial != nil
}

// markHostForDeletion revokes the token of a host that has no node, and requests the delete command.
func (a *applier) markHostForDeletion(h *pb.PoolHost) {
	if a.txn.Token(h.TokenId) != nil {
		a.txn.DeleteToken(h.TokenId)
	}
	h = proto.CloneOf(h)
	h.State, h.TokenId, h.NodeId, h.Failure = pb.PoolHostState_POOL_HOST_STATE_DELETING, "", "", nil
	a.txn.PutPoolHost(h)
}

// registerPoolNode runs after a node's record has changed. It assigns a new node to its pool host.
func (a *applier) registerPoolNode(n *pb.Node) *pb.Fault {
	if n.PoolHost == "" {
		return nil
	}
	h := a.txn.PoolHost(n.PoolHost)
	if h.GetNodeId() == n.Id {
		a.recordPoolSample(h, n)
		return nil
	}
	if h.GetState() != pb.PoolHostState_POOL_HOST_STATE_STARTING {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, "raise the pool's --start-timeout", "host %s joined too late, and its pool deletes the host", n.PoolHost)
	}
	h = proto.CloneOf(h)
	h.State, h.NodeId = pb.PoolHostState_POOL_HOST_STATE_JOINED, n.Id
	a.txn.PutPoolHost(h)
	a.recordPoolSample(h, n)
	if h.Trial != nil {
		return nil
	}
	// The host was requested before stateversion.PoolTrials.
	if mismatch := state.PoolShapeMismatch(a.txn.Pool(h.Pool).Spec, n); mismatch != "" {
		a.recordStartFailure(h, mismatch)
	} else {
		a.clearStartFailure(h)
	}
	return nil
}

// recordPoolSample stores what a pool's hosts really offer. Otherwise, a job that fits only the
// configured shape would request hosts without end.
func (a *applier) recordPoolSample(h *pb.PoolHost, n *pb.Node) {
	p := a.txn.Pool(h.Pool)
	if !isTypicalHost(p, h, n) {
		return
	}
	p = proto.CloneOf(p)
	p.Sample = n
	a.txn.PutPool(p)
}

// drainPoolNode starts or ends the drain that precedes a release. It never ends another kind of drain.
func (a *applier) drainPoolNode(n *pb.Node, drain bool) *pb.Fault {
	if drain == n.Drain.GetForPool() {
		return nil
	}
	next := state.CopyNode(n)
	switch {
	case !drain:
		next.Drain = a.drainAfterReport(nil, n.Departure)
	case canHookDrain(n) || n.Drain.ForDeparture:
		next.Drain = &pb.Drain{SinceMs: a.txn.TimeMS(), Reason: "the pool releases the host", ForPool: true}
	default:
		return conflictError("", "node %s is already drained", n.Name)
	}
	if f := a.txn.PutNode(next); f != nil {
		return f
	}
	return a.updateHookDrains(n, next)
}

// releasePoolNode removes a drained node. The check and the removal are one command, so two hosts
// that have the only two copies of a checkpoint are never both deleted.
func (a *applier) releasePoolNode(h *pb.PoolHost, n *pb.Node) *pb.Fault {
	if f := a.checkNoLiveTask(n); f != nil {
		return f
	}
	if f := a.checkNothingIsLost(n); f != nil {
		return f
	}
	// The pool may have decided the release while the node was lost.
	if a.txn.Supports(stateversion.ReleaseAwaitsLogs) && n.State == pb.NodeState_NODE_STATE_READY && state.HasUncheckedLogs(n) {
		return conflictError("retry the release", "node %s has not handed over its logs yet", n.Name)
	}
	if problem := cmp.Or(n.HookFailure.GetMessage(), n.Unfit); problem != "" && !a.txn.Supports(stateversion.PoolTrials) {
		a.recordStartFailure(h, "was unusable: "+problem)
	}
	a.addEvent("node.removed", "", "", "", "node %s (%s) was removed because its pool does not need it", n.Name, n.Id)
	return a.deleteNode(n, true)
}
