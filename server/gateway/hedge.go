package gateway

import (
	"errors"
	"net"
	"sync/atomic"
	"time"

	"llmos/server/gateway/balance"
	"llmos/server/gateway/http1"
)

// errHedgeWon means that the hedged request received a response before the primary request.
var errHedgeWon = errors.New("another replica responded first")

// hedgedRequest is a duplicate of a slow request, sent to a second replica. The first replica to
// start responding wins, and the connection to the other replica is closed.
type hedgedRequest struct {
	replica  *replica
	pickReq  balance.Request
	upstream *upstreamConn // guarded by exchange.mu until done is closed
	canceled bool          // the response is not needed; also guarded by exchange.mu
	winner   atomic.Int32  // 0 (undecided), primaryWon or hedgeWon
	exitedAt time.Time     // when the replica exited, or zero; valid after done is closed
	done     chan struct{}
}

const (
	primaryWon = 1
	hedgeWon   = 2
)

// hedgeStartTime returns when to send a hedged request, or the zero time for never. Both the
// service and the client must opt in, because a request may be too expensive to compute twice.
func (ex *exchange) hedgeStartTime() time.Time {
	after := ex.route.Service.GetTraffic().GetHedgeMs()
	if after <= 0 || !ex.isModelAPI || ex.tries > 1 || ex.blamedCrashes > 0 {
		return time.Time{}
	}
	for _, f := range ex.c.req.Fields {
		if f.Kind == http1.FieldHedge && (string(f.Value) == "yes" || string(f.Value) == "true" || string(f.Value) == "1") {
			return ex.pickReq.Now.Add(time.Duration(after) * time.Millisecond)
		}
	}
	return time.Time{}
}

// These constants determine how often a waiting request checks whether its replica has stalled.
const (
	minStallCheckInterval = 125 * time.Millisecond
	stallCheckDivisor     = 8 // the interval grows to 1/8 of the time waited so far
)

// isAwaitingFirstContent reports whether the replica has not yet started to respond. For a model
// request, the response head does not count, because some engines send the head before starting
// work.
func (ex *exchange) isAwaitingFirstContent() bool {
	return ex.firstByteAt.IsZero() || ex.isModelAPI && ex.firstContentAt.IsZero() && !ex.responseStarted
}

// hedgeIfDue starts a hedged request if the opt-in hedge delay has passed or the primary replica
// appears stalled. first is the connection to the primary replica. hedgeIfDue returns the time of
// the next check.
func (ex *exchange) hedgeIfDue(first net.Conn, now time.Time) (next time.Time, err error) {
	if ex.hedge != nil && ex.isAwaitingFirstContent() {
		if !ex.dropFailedHedge(now) {
			return now.Add(minStallCheckInterval), nil
		}
		if ex.blamedCrashes > 0 {
			return ex.deadline, errReplicaUnresponsive
		}
	}
	if !ex.isAwaitingFirstContent() {
		return ex.deadline, nil
	}
	next = ex.deadline
	if !ex.hedgeAt.IsZero() && ex.firstByteAt.IsZero() {
		if !now.Before(ex.hedgeAt) {
			ex.hedgeAt = time.Time{}
			ex.startHedge(first, false)
		} else if ex.hedgeAt.Before(next) {
			next = ex.hedgeAt
		}
	}
	if ex.hedge != nil || ex.hedgedForStall || !ex.isModelAPI || !ex.isRetryable() {
		return next, nil
	}
	if now.Sub(ex.pickReq.Now) >= minStallCheckInterval && ex.isReplicaStalled(ex.replica, ex.pickReq, now) {
		if ex.blamedCrashes > 0 { // never send a crash suspect to two replicas at once
			return next, errReplicaUnresponsive
		}
		ex.startHedge(first, true)
		ex.hedgedForStall = ex.hedge != nil // nil if no replica was available
	}
	if checkAt := now.Add(max(minStallCheckInterval, now.Sub(ex.pickReq.Now)/stallCheckDivisor)); checkAt.Before(next) {
		next = checkAt
	}
	return next, nil
}

// claimWin makes contender the winner if the race is undecided, and reports whether contender is
// the winner.
func (r *hedgedRequest) claimWin(contender int32) bool {
	return r.winner.Load() == contender || r.winner.CompareAndSwap(0, contender)
}

// startHedge sends a hedged request if another replica has capacity. If the primary replica is
// stalled, the hedge may exceed the concurrency limit, because a service with a queue would never
// have free capacity.
func (ex *exchange) startHedge(first net.Conn, stalled bool) {
	s := &hedgedRequest{pickReq: ex.pickReq, done: make(chan struct{})}
	s.pickReq.Now = time.Now()
	pickReq := s.pickReq
	pickReq.IsRetry, pickReq.Stalled = true, stalled
	if s.replica = ex.route.svc.pickHedgeReplica(pickReq, append(ex.tried, ex.replica.id)); s.replica == nil {
		return
	}
	ex.setHedge(s)
	request := ex.requestBuffers(nil, s.replica)
	go func() {
		defer close(s.done)
		l, err := s.replica.pool.get(true)
		if err != nil {
			return
		}
		ex.mu.Lock()
		s.upstream = l
		over := s.canceled || ex.c.isDisconnected()
		ex.mu.Unlock()
		if over {
			return
		}
		_ = l.nc.SetWriteDeadline(time.Now().Add(upstreamWriteTimeout))
		if _, err := request.WriteTo(l.nc); err != nil {
			return
		}
		_ = l.nc.SetWriteDeadline(time.Time{})
		_ = l.nc.SetReadDeadline(ex.deadline)
		if l.w, _ = l.nc.Read(l.buf); l.w > 0 && s.winner.CompareAndSwap(0, hedgeWon) {
			_ = first.Close() // unblocks the read on the primary connection
		}
		if now := time.Now(); l.w == 0 && s.replica.pool.hasReplicaExited() { // check now, because a restarted replica may reuse the port
			s.exitedAt = now
		}
	}()
}

// dropFailedHedge abandons the hedged request if the request ended without a response or the second
// replica also appears stalled. It reports whether the hedge was dropped, in which case the caller
// may start another hedge.
func (ex *exchange) dropFailedHedge(now time.Time) bool {
	s, v := ex.hedge, ex.route.svc
	var o balance.Outcome
	select {
	case <-s.done:
		if s.winner.Load() == hedgeWon {
			return false
		}
		o = ex.unusedHedgeOutcome(s)
	default:
		if !ex.isReplicaStalled(s.replica, s.pickReq, now) || !s.claimWin(primaryWon) {
			return false
		}
		s.winner.Store(0) // reopen the race, because the primary replica has not responded yet
		o = balance.Outcome{Elapsed: now.Sub(s.pickReq.Now), Unresponsive: true}
		ex.mu.Lock()
		s.canceled = true
		if s.upstream != nil {
			_ = s.upstream.nc.Close()
		}
		ex.mu.Unlock()
		<-s.done
	}
	ex.setHedge(nil)
	if s.upstream != nil {
		s.upstream.close()
	}
	ex.tried, ex.hedgedForStall = append(ex.tried, s.replica.id), false
	v.releaseReplica(s.replica, s.pickReq, o, replicaCounters{})
	return true
}

// unusedHedgeOutcome returns the balancer outcome of a hedged request whose response is not used.
// If the second replica exited, the crash may be attributed to the request.
func (ex *exchange) unusedHedgeOutcome(s *hedgedRequest) balance.Outcome {
	o, v := balance.Outcome{Elapsed: time.Since(s.pickReq.Now)}, ex.route.svc
	if s.canceled || s.winner.Load() == primaryWon {
		return o
	}
	if o.Failed, o.Exited = true, !s.exitedAt.IsZero(); o.Exited && v.recordCrash(s.replica, s.pickReq, false, s.exitedAt) {
		ex.blamedCrashes, ex.crashedTryAt = v.blameCrash(s.replica, ex.fingerprint()), s.pickReq.Now
	}
	return o
}

// setHedge registers s as the current hedged request, so that abortUpstream also closes the
// connection of s.
func (ex *exchange) setHedge(s *hedgedRequest) {
	ex.mu.Lock()
	defer ex.mu.Unlock()
	ex.hedge = s
}

// finishHedge resolves the hedged request after the primary attempt has ended with err. If the
// hedge won, or responds after the primary replica failed, finishHedge relays the hedge's response.
// Otherwise, it cancels the hedge and returns err.
func (ex *exchange) finishHedge(err error) error {
	s := ex.hedge
	var f *replicaError
	if !errors.Is(err, errHedgeWon) && (ex.responseStarted || !errors.As(err, &f)) {
		ex.mu.Lock()
		s.canceled = true
		if s.upstream != nil {
			_ = s.upstream.nc.Close()
		}
		ex.mu.Unlock()
	}
	<-s.done
	ex.setHedge(nil)
	if s.winner.Load() == hedgeWon && !s.canceled {
		ex.pickReq, ex.tried = s.pickReq, append(ex.tried, s.replica.id)
		return ex.tryReplica(s.replica, s.upstream)
	}
	if s.upstream != nil {
		s.upstream.close()
	}
	ex.route.svc.releaseReplica(s.replica, s.pickReq, ex.unusedHedgeOutcome(s), replicaCounters{})
	return err
}

// pickHedgeReplica returns a replica that is not in exclude and is available immediately, or nil.
// Queued requests take precedence unless the primary replica is stalled.
func (s *service) pickHedgeReplica(pickReq balance.Request, exclude []string) *replica {
	s.mu.Lock()
	defer s.mu.Unlock()
	for e := s.waiting.Front(); e != nil && !pickReq.Stalled; e = e.Next() {
		if !e.Value.(*queuedRequest).suspect { // suspects wait for a trial, not for capacity
			return nil
		}
	}
	return s.pickReplica(pickReq, exclude, false)
}
