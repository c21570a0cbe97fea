package gateway

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"syscall"
	"time"

	"github.com/cespare/xxhash/v2"

	"llmos/server/gateway/balance"
	"llmos/server/gateway/openai"
)

// quarantinePollInterval is how often a waiting suspect polls the leader for crash reports from
// other gateways.
const quarantinePollInterval = 100 * time.Millisecond

// isConnRefused reports whether err means that no process listens on the replica's address. Unlike
// a broken connection, a refused connection shows that the process has exited.
func isConnRefused(err error) bool { return errors.Is(err, syscall.ECONNREFUSED) }

// hasReplicaExited dials the replica and reports whether the replica's process has exited.
func (p *connPool) hasReplicaExited() bool { return isListenerGone(p.dial, p.addr) }

// fingerprint returns a nonzero hash of the request target and body, which identifies repeats of
// the same request.
func (ex *exchange) fingerprint() uint64 {
	if ex.cachedFingerprint == 0 {
		ex.cachedFingerprint = xxhash.Sum64(ex.c.req.Target) ^ xxhash.Sum64(ex.body)<<1 | 1
	}
	return ex.cachedFingerprint
}

// recordCrashEvidence updates the crash tracker and the quarantine with the result of an attempt on
// r. It reports whether the replica's process has exited.
func (ex *exchange) recordCrashEvidence(r *replica, f *replicaError, failed bool) (ended bool) {
	s, status, now := ex.route.svc, ex.status, time.Now()
	if f != nil {
		status = f.status
	}
	switch {
	case failed && status == http.StatusInternalServerError && ex.bodyComplete:
		s.recordServerError(r, ex.fingerprint())
	case f == nil && !failed && !ex.firstByteAt.IsZero() && !s.quarantine.isEmpty():
		s.clearSuspicion(r, ex)
	case f != nil && f.connBroken && r.pool.hasReplicaExited():
		if ex.replicaExits++; !ex.responseStarted && ex.isRetryable() && (s.recordCrash(r, ex.pickReq, ex.blamedCrashes > 0, now) || ex.blamedCrashes == 0 && ex.replicaExits > 1) {
			ex.blamedCrashes, ex.crashedTryAt = s.blameCrash(r, ex.fingerprint()), ex.pickReq.Now
		}
		return true
	case f != nil && isConnRefused(f.err):
		s.recordUnobservedCrash(r, now)
		return true
	}
	return false
}

// recordCrash records that r crashed while handling pickReq, and reports whether the request is a
// suspect for that crash. The newest requests are the suspects, because an engine usually crashes
// soon after receiving a harmful request. suspect is true if the request was already a suspect.
func (s *service) recordCrash(r *replica, pickReq balance.Request, suspect bool, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if last := r.crashes.lastCrashTime(); last.IsZero() || pickReq.Now.After(last) && !s.balancer.FailedLastRequest(r.id) { // otherwise another request has already recorded this crash
		r.crashes.recordCrash(now, s.balancer.RecentRequestsSince(r.id, now.Add(-crashSuspectWindow)))
	}
	return r.crashes.isSuspect(pickReq.Now, suspect)
}

// enqueueSuspect inserts a suspect near the front of the wait queue. Suspects are ordered newest
// first, by the time they were sent to the crashed replica. The newest suspect is the most likely
// culprit, and finding the culprit clears the other suspects. s.mu must be held.
func (s *service) enqueueSuspect(w *queuedRequest) *list.Element {
	e := s.waiting.Front()
	for ; e != nil; e = e.Next() {
		if o := e.Value.(*queuedRequest); !o.suspect || o.crashedTryAt.Before(w.crashedTryAt) {
			return s.waiting.InsertBefore(w, e)
		}
	}
	return s.waiting.PushBack(w)
}

// clearSuspicion records that r answered the request without crashing, and ends the request's trial
// on r.
func (s *service) clearSuspicion(r *replica, x *exchange) {
	s.quarantine.recordSuccess(x.fingerprint())
	if x.blamedCrashes > 0 {
		s.mu.Lock()
		defer s.mu.Unlock()
		r.crashes.endTrial(x.pickReq.Now)
		s.reportSoon() // another gateway may be waiting for its turn
	}
}

// blameCrash attributes the last crash of r to the request with the given fingerprint.
// It returns the number of crashes attributed to the request.
func (s *service) blameCrash(r *replica, request uint64) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reportSoon() // share the crash with other gateways
	return s.quarantine.blameCrash(request, crash{replicaID: r.id, at: r.crashes.lastCrashTime()})
}

// checkQuarantine returns an error if the request is quarantined. For a newly quarantined request,
// checkQuarantine first waits for reports from other gateways, which may dispute the verdict.
func (ex *exchange) checkQuarantine() error {
	s := ex.route.svc
	for ex.blamedCrashes >= quarantineCrashCount {
		left := s.quarantine.verdictDelay(ex.fingerprint(), time.Now())
		if ex.blamedCrashes = s.quarantine.crashCount(ex.fingerprint(), time.Now()); left == 0 && ex.blamedCrashes >= quarantineCrashCount {
			return quarantinedRequestError(ex.blamedCrashes)
		}
		s.reportSoon()
		time.Sleep(min(left, quarantinePollInterval))
	}
	return nil
}

// shouldRetryServerError reports whether to retry a request on another replica after r returned a
// server error. The request itself may be crashing engines. A retry is therefore allowed only if r
// also failed the previous request, or if more than two replicas are working.
func (s *service) shouldRetryServerError(r *replica, tried []string, adapter string) bool {
	if s.countUntriedReplicas(tried, adapter) < 2 {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.balancer.CountClosedCircuits() > 2 || s.balancer.FailedLastRequest(r.id)
}

// recordServerError records the fingerprint of the last request for which r returned status 500.
func (s *service) recordServerError(r *replica, request uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r.crashes.recordServerError(request, time.Now())
}

// recordUnobservedCrash handles a crash that was discovered through a refused connection, not
// through a request in flight.
func (s *service) recordUnobservedCrash(r *replica, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r.blameLastServerError(s, now)
}

// blameLastServerError attributes a crash of r to the last request that received status 500, if
// that response came shortly before the crash. s.mu must be held.
func (r *replica) blameLastServerError(s *service, now time.Time) {
	if request, ok := r.crashes.takeRecentServerError(now); ok {
		s.quarantine.blameCrash(request, crash{replicaID: r.id, at: now})
	}
}

// exclusionsForSuspect returns the replicas that must not receive a suspect: the tried replicas and
// the replicas with an active trial. The bool result is false if at most one replica is responsive,
// in which case no replica may receive the suspect. s.mu must be held.
func (s *service) exclusionsForSuspect(now time.Time, tried []string) ([]string, bool) {
	return s.appendReplicasOnTrial(now, tried), s.balancer.CountResponsive(now) > 1
}

// appendReplicasOnTrial returns a copy of tried plus the replicas that recently received a suspect.
// Each replica tries one suspect at a time, so that a crash can be attributed. s.mu must be held.
func (s *service) appendReplicasOnTrial(now time.Time, tried []string) []string {
	out := slices.Clone(tried)
	for id, r := range s.replicas { // unordered: the result is a set
		if r.crashes.isTrialActive(now) {
			out = append(out, id)
		}
	}
	return out
}

// listenerCloseGrace is how long an exiting process may keep listening after dropping a connection.
// The kernel closes the file descriptors of a process one at a time.
const listenerCloseGrace = 50 * time.Millisecond

// isListenerGone reports whether no process listens on addr. An exiting process may still complete
// the handshake, but then resets the unaccepted connection.
func isListenerGone(dial dialFunc, addr string) bool {
	c, err := dial(context.Background(), "tcp", addr)
	if err == nil {
		defer c.Close()
		_ = c.SetReadDeadline(time.Now().Add(listenerCloseGrace))
		_, err = c.Read(make([]byte, 1))
		if _, relayed := c.(*relayedConn); relayed && errors.Is(err, io.EOF) {
			return true // the agent reports a reset as the end of the data
		}
	}
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET)
}

// quarantinedRequestError returns the client error for a request that was blamed for the given
// number of crashes.
func quarantinedRequestError(crashes int) *openai.Error {
	e := &openai.Error{Status: http.StatusBadGateway, Type: openai.TypeServerError, Code: openai.CodeRequestCrashesReplicas, NoRetry: true,
		Message: "a replica crashed while handling this request, so the gateway does not send the request to the last working replica; check the replica's log and change the request"}
	if crashes >= quarantineCrashCount {
		e.Message = fmt.Sprintf("%d replicas crashed while handling this request, so the gateway does not send the request to other replicas; check the replicas' logs and change the request", crashes)
	}
	return e
}
