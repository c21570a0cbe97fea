package fsm

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
)

// This file records the failures of node pools, with their retry delays and notifications.

const (
	minPoolRetryDelay = 5 * time.Second
	maxPoolRetryDelay = 15 * time.Minute
	// poolFailureMemory is how long after its retry time a failure still raises the next delay. A host that
	// joins can fail later, so a join alone does not end the backoff.
	poolFailureMemory = time.Hour
	// failuresUntilTypical is the number of consecutive failures after which a pool expects its next
	// host to be like the failed one.
	failuresUntilTypical = 3
)

// nextPoolFailure returns the record of a failure that follows last, which may be nil. Failures before
// the retry time belong to the same attempt, so a gang's hosts do not double the delay once each.
func (a *applier) nextPoolFailure(last *pb.PoolFailure, message string) *pb.PoolFailure {
	next := &pb.PoolFailure{Message: truncateText(message), Count: last.GetCount(), RetryMs: last.GetRetryMs()}
	if now := a.txn.TimeMS(); now >= next.RetryMs {
		if a.isPoolFailureForgotten(last) {
			next.Count = 0
		}
		next.RetryMs = now + backoff.Delay(minPoolRetryDelay, maxPoolRetryDelay, int(next.Count)).Milliseconds()
		next.Count++
	}
	return next
}

func (a *applier) isPoolFailureForgotten(f *pb.PoolFailure) bool {
	return a.txn.TimeMS() >= f.GetRetryMs()+poolFailureMemory.Milliseconds()
}

// recordStartFailure delays the next request of a host's pool. Only the first of consecutive failures
// sends a notification.
func (a *applier) recordStartFailure(h *pb.PoolHost, reason string) {
	p := proto.CloneOf(a.txn.Pool(h.Pool))
	isFirst := p.Failure.GetMessage() == "" || a.isPoolFailureForgotten(p.Failure)
	p.Failure = a.nextPoolFailure(p.Failure, "host "+h.Name+" "+reason)
	a.txn.PutPool(p)
	a.addEvent("pool.failed", "", "", "", "pool %s: %s", h.Pool, p.Failure.Message)
	if isFirst {
		a.notifyPoolFailure(h.Pool, p.Failure.Message)
	}
}

// clearStartFailure ends the report of a pool's failure after the success of h. A success in the same
// attempt as the failure does not count.
func (a *applier) clearStartFailure(h *pb.PoolHost) {
	p := proto.CloneOf(a.txn.Pool(h.Pool))
	if p.Failure != nil && h.RequestedMs >= p.Failure.RetryMs {
		p.Failure.Message = ""
		a.txn.PutPool(p)
	}
}

// recordDeleteFailure delays the next delete command of a host. It sends a notification unless a
// deletion in the pool is already failing.
func (a *applier) recordDeleteFailure(h *pb.PoolHost, reason string) {
	isFirst := !slices.ContainsFunc(slices.Collect(a.txn.PoolHosts(h.Pool)), func(other *pb.PoolHost) bool { return other.Failure != nil })
	h = proto.CloneOf(h)
	h.Failure = a.nextPoolFailure(h.Failure, reason)
	a.txn.PutPoolHost(h)
	if isFirst {
		a.notifyPoolFailure(h.Pool, truncateText("host "+h.Name+" "+reason))
	}
}

func (a *applier) passTrial(h *pb.PoolHost) {
	h = proto.CloneOf(h)
	h.Trial = nil
	a.txn.PutPoolHost(h)
	a.clearStartFailure(h)
}

// failTrial records that a host has joined and did not start its work.
func (a *applier) failTrial(h *pb.PoolHost, reason string) {
	h = proto.CloneOf(h)
	h.Trial = nil
	h.TrialFailure = truncateText(reason)
	a.txn.PutPoolHost(h)
	if h.RequestedMs < a.txn.Pool(h.Pool).ChangedMs { // the change may have removed the cause
		return
	}
	a.recordStartFailure(h, reason)
	a.replacePoolSample(h)
}

// replacePoolSample stops using a failed host as the pool's sample, because the job would not fit on
// that sample and would get no further host.
func (a *applier) replacePoolSample(failed *pb.PoolHost) {
	p := proto.CloneOf(a.txn.Pool(failed.Pool))
	if p.Sample.GetId() != failed.NodeId {
		return
	}
	if p.Failure.Count < failuresUntilTypical {
		p.Sample = nil
	}
	for h := range a.txn.PoolHosts(failed.Pool) {
		if n := a.txn.Node(h.NodeId); n != nil && isTypicalHost(p, h, n) {
			p.Sample = n
		}
	}
	a.txn.PutPool(p)
}

// isTypicalHost reports whether the next host of a pool is likely to resemble h, whose node is n.
func isTypicalHost(p *pb.Pool, h *pb.PoolHost, n *pb.Node) bool {
	return state.PoolShapeMismatch(p.Spec, n) == "" && h.RequestedMs >= p.ChangedMs && h.TrialFailure == ""
}

// notifyPoolFailure notifies the subscribers of failing pools.
func (a *applier) notifyPoolFailure(pool, message string) {
	if !a.txn.Supports(stateversion.PoolTrials) {
		return
	}
	const event = pb.NotifyEvent_NOTIFY_EVENT_POOL_FAILED
	subscribes := func(d *pb.Destination) bool {
		return includesEvent(d.Events, event) || includesEvent(d.Events, pb.NotifyEvent_NOTIFY_EVENT_UNHEALTHY)
	}
	for _, d := range a.findSubscribers(subscribes) {
		a.txn.AddNotification(&pb.Notification{User: d.User, Destination: d.Name, Event: event, Message: message, Pool: pool})
	}
}
