package fsm

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/backoff"
	pb "llmos/proto/llmos/v1"
)

// This file applies the changes of node pools. A host only moves forward through its states, so no
// leader deletes a host that another leader still uses.

const (
	maxPools         = 100
	maxPoolSpecBytes = 16 << 10

	minPoolRetryDelay = 5 * time.Second
	maxPoolRetryDelay = 15 * time.Minute
	// poolFailureMemory is how long after its retry time a failure still raises the next delay. A host that
	// joins can fail later, so a join alone does not end the backoff.
	poolFailureMemory = time.Hour
)

func (a *applier) changePool(c *pb.ChangePool) *pb.Fault {
	if !a.txn.Supports(stateversion.NodePools) {
		return conflictError("upgrade every server, then run: llmos upgrade finish", "the cluster's state version does not support node pools yet")
	}
	switch change := c.Change.(type) {
	case *pb.ChangePool_Set:
		return a.setPool(change.Set)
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
func (a *applier) setPool(spec *pb.PoolSpec) *pb.Fault {
	switch {
	case !state.IsValidID(spec.GetName()):
		return invalidFieldError("pool.name", "invalid pool name %q", truncateText(spec.GetName()))
	case proto.Size(spec) > maxPoolSpecBytes:
		return invalidFieldError("pool", "the pool's settings are %d bytes long; the limit is %d", proto.Size(spec), maxPoolSpecBytes)
	case a.txn.Pool(spec.Name) == nil && a.txn.PoolCount() >= maxPools:
		return limitError("remove unused pools with llmos pool rm", "the cluster has reached the limit of %d pools", maxPools)
	}
	a.txn.PutPool(&pb.Pool{Spec: spec, ChangedMs: a.txn.TimeMS()})
	for _, h := range slices.Collect(a.txn.PoolHosts(spec.Name)) {
		if h.Failure != nil { // the new delete command runs at once
			a.markHostForDeletion(h)
		}
	}
	a.addEvent("pool.changed", "", "", "", "pool %s was set to between %d and %d hosts", spec.Name, spec.MinHosts, spec.MaxHosts)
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
	case len(slices.Collect(a.txn.PoolHosts(p.Spec.Name))) >= maxHosts:
		return limitError("", "pool %s has reached its maximum of %d hosts", p.Spec.Name, maxHosts)
	}
	if f := access.CreateToken(a.txn, c.Token); f != nil {
		return f
	}
	token := state.CopyJoinToken(a.txn.Token(c.Token.Id))
	token.PoolHost = c.Name
	a.txn.PutToken(token)
	a.txn.PutPoolHost(&pb.PoolHost{Name: c.Name, Pool: p.Spec.Name, State: pb.PoolHostState_POOL_HOST_STATE_STARTING, RequestedMs: a.txn.TimeMS(), TokenId: token.Id})
	a.addEvent("pool.host_requested", "", "", "", "pool %s requested the host %s", p.Spec.Name, c.Name)
	return nil
}

func (a *applier) changePoolHost(h *pb.PoolHost, c *pb.ChangePool) *pb.Fault {
	switch change := c.Change.(type) {
	case *pb.ChangePool_StartFailed:
		if h.State == pb.PoolHostState_POOL_HOST_STATE_STARTING {
			a.recordStartFailure(h, change.StartFailed)
			a.markHostForDeletion(h)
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
			h = proto.CloneOf(h)
			h.Failure = a.nextPoolFailure(h.Failure, change.DeleteFailed)
			a.txn.PutPoolHost(h)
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

// nextPoolFailure returns the record of a failure that follows last, which may be nil. Failures before
// the retry time belong to the same attempt, so a gang's hosts do not double the delay once each.
func (a *applier) nextPoolFailure(last *pb.PoolFailure, message string) *pb.PoolFailure {
	next := &pb.PoolFailure{Message: truncateText(message), Count: last.GetCount(), RetryMs: last.GetRetryMs()}
	if now := a.txn.TimeMS(); now >= next.RetryMs {
		if now >= next.RetryMs+poolFailureMemory.Milliseconds() {
			next.Count = 0
		}
		next.RetryMs = now + backoff.Delay(minPoolRetryDelay, maxPoolRetryDelay, int(next.Count)).Milliseconds()
		next.Count++
	}
	return next
}

func (a *applier) recordStartFailure(h *pb.PoolHost, reason string) {
	p := proto.CloneOf(a.txn.Pool(h.Pool))
	p.Failure = a.nextPoolFailure(p.Failure, "host "+h.Name+" "+reason)
	a.txn.PutPool(p)
	a.addEvent("pool.failed", "", "", "", "pool %s: %s", h.Pool, p.Failure.Message)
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
	p := proto.CloneOf(a.txn.Pool(h.Pool))
	if mismatch := state.PoolShapeMismatch(p.Spec, n); mismatch != "" {
		a.recordStartFailure(h, mismatch)
	} else if p.Failure != nil && h.RequestedMs >= p.Failure.RetryMs { // a success in the same attempt does not clear the failure
		p.Failure.Message = ""
		a.txn.PutPool(p)
	}
	return nil
}

// recordPoolSample stores what a pool's hosts really offer. Otherwise, a job that fits only the
// configured shape would request hosts without end. A host with missing GPUs or with earlier settings
// is not typical of the next host.
func (a *applier) recordPoolSample(h *pb.PoolHost, n *pb.Node) {
	p := a.txn.Pool(h.Pool)
	if state.PoolShapeMismatch(p.Spec, n) != "" || h.RequestedMs < p.ChangedMs {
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
	if problem := cmp.Or(n.HookFailure.GetMessage(), n.Unfit); problem != "" { // the next host may have the same problem
		a.recordStartFailure(h, "was unusable: "+problem)
	}
	a.addEvent("node.removed", "", "", "", "node %s (%s) was removed because its pool does not need it", n.Name, n.Id)
	return a.deleteNode(n, true)
}
