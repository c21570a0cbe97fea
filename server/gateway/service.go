package gateway

import (
	"container/list"
	"fmt"
	"math"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"llmos/proto/inference"
	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/balance"
	"llmos/server/gateway/batch"
	"llmos/server/gateway/openai"
)

// Defaults for pb.TrafficSpec.
const (
	defaultMaxQueueLength = 1000
	defaultQueueTimeout   = time.Minute
	coldStartQueueTimeout = 15 * time.Minute // for a service that can scale to zero
	defaultRequestTimeout = time.Hour
	defaultMaxBodyBytes   = 64 << 20
)

const (
	retryAfterOverloaded  = 2 * time.Second        // Retry-After when the service or gateway is at capacity
	retryAfterNoReplica   = 10 * time.Second       // Retry-After when no replica is ready
	sameReplicaRetryDelay = 250 * time.Millisecond // before a request may return to a replica that failed it
)

// service is this gateway's state for one service. The state persists across route updates.
type service struct {
	id         string
	name       string
	reportSoon func() // triggers an immediate traffic report to the leader
	pollSoon   func() // triggers the polls of model lists that are due
	openRelay  RelayFunc

	mu             sync.Mutex
	route          *pb.ServiceRoute // most recent route
	removed        bool             // the service has been removed from the routes
	balancer       *balance.Balancer
	replicas       map[string]*replica // includes removed replicas with open requests or unreported counters
	readyReplicas  int                 // number of replicas that accept requests
	waiting        list.List           // queue of *queuedRequest, in dispatch order
	arrived        int64               // requests received; this and the next field reset with each report
	longestWait    time.Duration       // longest time that a request spent in the queue
	backlog        batch.BacklogTracker
	turn           trialTurn
	anyPausedUntil time.Time // at least the latest replica.pausedUntil

	stats      RequestStats
	quarantine quarantine
	models     serviceModels
}

// replica is this gateway's state for one replica of a service.
type replica struct {
	pool         *connPool // replaced when the replica's address changes
	id           string
	openRelay    RelayFunc
	path         atomic.Int32 // pathUnknown, pathDirect or pathRelayed
	client       *http.Client // sends the gateway's own requests, such as metric scrapes
	removed      bool         // the replica has been removed from the route
	wasReady     bool         // the replica has passed a health check at this address
	outstanding  int          // requests in flight
	counts       replicaCounters
	crashes      crashTracker
	endpoint     atomic.Pointer[pb.Endpoint] // from the most recent route that had the replica
	models       replicaModels
	progress     progressCheck
	lastAnswerAt time.Time // when the replica last started a stream or completed a request
	pausedUntil  time.Time // end of the time in which this gateway avoids the replica after pausing it

	metricsAddr string
	metrics     engineMetrics
}

func newReplica(e *pb.Endpoint, openRelay RelayFunc) *replica {
	r := &replica{id: e.JobId, openRelay: openRelay}
	r.pool, r.client = &connPool{addr: e.Addr, dial: r.dial}, newEngineClient(r.dial)
	r.endpoint.Store(e)
	return r
}

// replicaCounters holds a replica's traffic counters since the last report.
type replicaCounters struct {
	completed, failed int64
	completionTokens  int64
	firstByte         time.Duration
}

func (c *replicaCounters) add(o replicaCounters) {
	c.completed += o.completed
	c.failed += o.failed
	c.completionTokens += o.completionTokens
	c.firstByte += o.firstByte
}

// queuedRequest is a request that is waiting for a replica.
type queuedRequest struct {
	pickReq      balance.Request
	tried        []string
	suspect      bool      // the request may have crashed a replica
	crashedTryAt time.Time // when the request was sent to the crashed replica
	enqueuedAt   time.Time
	assigned     chan *replica // capacity 1; closed when the service is removed
}

func newService(route *pb.ServiceRoute, seed uint64, reportSoon, pollSoon func()) *service {
	return &service{id: route.JobId, name: route.Name, reportSoon: reportSoon, pollSoon: pollSoon, replicas: map[string]*replica{},
		balancer: balance.New(balance.Policy{PrefixAffinity: usesPrefixAffinity(route.GetService()), Seed: seed})}
}

// usesPrefixAffinity reports whether prompts with a common prefix should go to the same replica.
func usesPrefixAffinity(spec *pb.ServiceSpec) bool {
	switch spec.GetTraffic().GetAffinity() {
	case "prefix":
		return true
	case "none":
		return false
	}
	return spec.GetEngine() != "" && spec.GetEngine() != inference.None
}

// updateRoute applies a new version of the service's route.
func (s *service) updateRoute(route *pb.ServiceRoute) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.route = route
	for _, r := range s.replicas {
		r.removed = true
	}
	var ready, unhealthy []balance.Replica
	for _, e := range route.GetEndpoints() {
		if e.Addr == "" {
			continue
		}
		r := s.replicas[e.JobId]
		if r == nil {
			r = newReplica(e, s.openRelay)
			s.replicas[e.JobId] = r
		}
		// Nodes behind different NAT routers can have the same address.
		if r.pool.addr != e.Addr || r.endpoint.Load().NodeId != e.NodeId { // the replica restarted elsewhere
			r.pool.closeIdle(time.Time{}, true)
			r.pool, r.wasReady, r.models = &connPool{addr: e.Addr, dial: r.dial}, false, replicaModels{}
			r.path.Store(pathUnknown)
		}
		r.endpoint.Store(e)
		if r.removed, r.metricsAddr = false, e.MetricsAddr; r.metricsAddr == "" {
			r.metricsAddr = e.Addr
		}
		if !e.Ready {
			r.blameLastServerError(s, time.Now())
		}
		one := balance.Replica{ID: e.JobId, Concurrency: int(route.GetService().GetTraffic().GetConcurrency()),
			Unhealthy: !e.Ready, CacheEpoch: e.Weights.GetSerial()}
		switch r.wasReady = r.wasReady || e.Ready; {
		case e.Ready && !e.Retires:
			ready = append(ready, one)
		case r.wasReady && !e.Retires:
			unhealthy = append(unhealthy, one)
		}
	}
	if s.readyReplicas = len(ready); s.readyReplicas == 0 { // fall back to replicas that were ready before; they may only be overloaded
		ready = unhealthy
	}
	s.balancer.SetReplicas(ready)
	s.dispatchWaiters(time.Now())
}

// markRemoved takes the service out of use. Queued requests fail, and requests in flight run to
// completion.
func (s *service) markRemoved() {
	s.updateRoute(&pb.ServiceRoute{JobId: s.id, Name: s.name, Queue: s.route.GetQueue(), Service: s.route.GetService()})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removed = true
	for e := s.waiting.Front(); e != nil; e = s.waiting.Front() {
		close(s.waiting.Remove(e).(*queuedRequest).assigned)
	}
}

// acquireReplica reserves capacity on a replica, which the caller must release with releaseReplica.
// If no replica has capacity, the request waits in the queue until a replica is available, the
// timeout expires or the client disconnects. A returned error is an *openai.Error, errClientGone or
// errQuarantinedInQueue.
func (s *service) acquireReplica(x *exchange) (*replica, error) {
	x.pickReq.Now = time.Now()
	s.mu.Lock()
	if x.tries++; x.tries == 1 {
		s.arrived++
		s.backlog.ObserveHeaders(x.c.req.Fields, x.pickReq.Now)
	}
	x.pickReq.IsRetry = x.tries > 1
	if x.pickReq.WasSuspected { // prefer a replica without a trial, so that a crash can be attributed
		if r := s.pickReplica(x.pickReq, s.appendReplicasOnTrial(x.pickReq.Now, x.tried), false); r != nil {
			s.mu.Unlock()
			return r, nil
		}
	}
	// A batch request is not queued while a replica is ready, so it cannot wait for a turn.
	needsTurn := x.blamedCrashes > 0 && !s.turn.permitsTrials() && !batch.HasBatchPriority(x.c.req.Fields)
	if !needsTurn && s.waiting.Len() == 0 { // otherwise the queued requests go first
		if r := s.pickReplica(x.pickReq, x.tried, x.blamedCrashes > 0); r != nil {
			s.mu.Unlock()
			return r, nil
		}
	}
	limit := x.route.maxQueueLength()
	switch {
	case s.removed:
		s.mu.Unlock()
		return nil, noReplicaError("the service %s has been stopped", s.name)
	case x.blamedCrashes > 0 && len(s.route.GetEndpoints()) < 2 && s.route.GetService().GetReplicasMin() < 2: // the service has no other replica to try
		s.mu.Unlock()
		return nil, quarantinedRequestError(x.blamedCrashes)
	case s.readyReplicas > 0 && batch.HasBatchPriority(x.c.req.Fields): // batch requests are retried and do not count as demand here
		if x.tries == 1 {
			s.arrived--
		}
		s.mu.Unlock()
		return nil, overloadedError("no replica of %s has spare capacity for batch requests", s.name)
	case s.waiting.Len() >= limit:
		s.mu.Unlock()
		return nil, overloadedError("the request queue is full: %d requests are already waiting for a replica of %s", limit, s.name)
	}
	w := &queuedRequest{pickReq: x.pickReq, tried: x.tried, suspect: x.blamedCrashes > 0, crashedTryAt: x.crashedTryAt, enqueuedAt: x.pickReq.Now, assigned: make(chan *replica, 1)}
	var place *list.Element
	if w.suspect {
		place = s.enqueueSuspect(w)
	} else if x.tries == 1 {
		place = s.waiting.PushBack(w)
	} else { // a retry has already waited its turn
		place = s.waiting.PushFront(w)
	}
	if s.waiting.Len() > 1 { // earlier requests may be blocked for reasons that do not affect this one
		s.dispatchWaiters(x.pickReq.Now)
	}
	s.mu.Unlock()
	s.reportSoon()
	r, err := s.waitForReplica(x, w, place)
	x.pickReq = w.pickReq
	return r, err
}

// maxQueueLength returns how many requests may wait for a replica. An engine queues any number of
// requests, and trainers send thousands at once. The gateway's limits on clients and on the memory for
// request bodies bound such a queue.
func (w *route) maxQueueLength() int {
	fallback := defaultMaxQueueLength
	if w.engine.IsKnown() {
		fallback = math.MaxInt
	}
	return positiveOrDefault(int(w.Service.GetTraffic().GetQueueMax()), fallback)
}

// mayKeepWaiting reports whether a request may stay in the queue after the default queue time. A request
// for an engine waits until its deadline, as long as the replicas are busy with other requests. s.mu must
// be held.
func (s *service) mayKeepWaiting(x *exchange) bool {
	if !x.route.engine.IsKnown() || x.route.Service.GetTraffic().GetQueueMs() > 0 || x.tries > maxSameReplicaTries || x.pickReq.MinWeights > s.newestWeights() || !time.Now().Before(x.deadline) {
		return false
	}
	for _, r := range s.replicas {
		if r.outstanding > 0 {
			return true
		}
	}
	return false
}

func (s *service) waitForReplica(x *exchange, w *queuedRequest, place *list.Element) (*replica, error) {
	x.c.watchDisconnect(x.abortUpstream)
	end := time.NewTimer(min(x.remainingQueueTime(), time.Until(x.deadline)))
	defer end.Stop()
	again := time.NewTimer(sameReplicaRetryDelay)
	defer again.Stop()
	for {
		select {
		case r := <-w.assigned:
			if r == nil {
				return nil, noReplicaError("the service %s has been stopped", s.name)
			}
			if w.suspect { // a verdict can arrive together with the turn
				if crashes := s.quarantine.crashCount(x.fingerprint(), time.Now()); crashes >= quarantineCrashCount {
					x.blamedCrashes = crashes
					s.releaseReplica(r, w.pickReq, balance.Outcome{}, replicaCounters{})
					return nil, errQuarantinedInQueue
				}
			}
			return r, nil
		case <-again.C: // the replicas that failed earlier may have recovered
			s.mu.Lock()
			w.tried, x.tried = nil, x.tried[:0]
			if w.suspect { // a suspect waits for a trial or until the culprit is identified
				x.blamedCrashes = s.quarantine.crashCount(x.fingerprint(), time.Now())
				w.suspect = x.blamedCrashes > 0
				again.Reset(quarantinePollInterval)
				s.reportSoon() // another gateway may have identified the culprit
			}
			s.dispatchWaiters(time.Now())
			s.mu.Unlock()
			if x.blamedCrashes >= quarantineCrashCount {
				return nil, s.cancelWait(w, place, errQuarantinedInQueue)
			}
		case <-x.c.watcher.disconnectCh:
			return nil, s.cancelWait(w, place, errClientGone)
		case <-end.C:
			s.mu.Lock()
			if !w.suspect && s.mayKeepWaiting(x) {
				s.mu.Unlock()
				end.Reset(min(x.g.queueTimeout, time.Until(x.deadline)))
				continue
			}
			ready, newest := s.readyReplicas, s.newestWeights()
			s.mu.Unlock()
			if w.suspect {
				return nil, s.cancelWait(w, place, quarantinedRequestError(x.blamedCrashes))
			}
			if wanted := x.pickReq.MinWeights; wanted > newest {
				return nil, s.cancelWait(w, place, noReplicaError("timed out waiting for version %d of the weights; the newest version in %s is %d", wanted, s.name, newest))
			}
			if ready == 0 {
				return nil, s.cancelWait(w, place, noReplicaError("timed out waiting for a replica of %s to become ready", s.name))
			}
			return nil, s.cancelWait(w, place, overloadedError("timed out waiting for a replica of %s to have free capacity", s.name))
		}
	}
}

// cancelWait removes w from the queue and returns err. If w has just been assigned a replica,
// cancelWait releases the replica.
func (s *service) cancelWait(w *queuedRequest, place *list.Element, err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case r := <-w.assigned:
		if r != nil {
			s.releaseReplicaLocked(r, w.pickReq, balance.Outcome{})
		}
	default:
		s.waiting.Remove(place)
	}
	return err
}

func overloadedError(format string, args ...any) error {
	return &openai.Error{Status: 429, Type: openai.TypeRateLimit, Code: "no_room", RetryAfter: retryAfterOverloaded, Message: fmt.Sprintf(format, args...)}
}

func noReplicaError(format string, args ...any) error {
	return &openai.Error{Status: 503, Type: openai.TypeServerError, Code: "no_replica", RetryAfter: retryAfterNoReplica, Message: fmt.Sprintf(format, args...)}
}

// pickReplica reserves a replica that is not in tried, or returns nil if no replica is available.
// suspect is true if the request may have crashed a replica. s.mu must be held.
func (s *service) pickReplica(pickReq balance.Request, tried []string, suspect bool) *replica {
	tried = s.appendPausedReplicas(s.appendReplicasWithoutAdapter(tried, pickReq.Adapter), pickReq.Now)
	tried = s.appendReplicasBelow(tried, pickReq.MinWeights)
	if suspect {
		var more bool
		if tried, more = s.exclusionsForSuspect(pickReq.Now, tried); !more {
			return nil
		}
		pickReq.AvoidOpenCircuit = true
	}
	chosen, ok := s.balancer.Pick(pickReq, tried...)
	if !ok {
		return nil
	}
	r := s.replicas[chosen.ID]
	r.outstanding++
	if suspect || pickReq.WasSuspected { // a former suspect also counts as a trial, which voids any trial in progress
		r.crashes.startTrial(pickReq.Now)
	}
	return r
}

// dispatchWaiters assigns replicas to queued requests while capacity is available. s.mu must be
// held.
func (s *service) dispatchWaiters(now time.Time) {
	var next *list.Element
	fullAdapters := map[string]bool{} // adapters whose replicas have no capacity
	fullFrom := int64(math.MaxInt64)  // the replicas with this weight version or a later one have no capacity
	for e := s.waiting.Front(); e != nil; e = next {
		next = e.Next()
		w := e.Value.(*queuedRequest)
		if w.pickReq.Adapter != "" && fullAdapters[w.pickReq.Adapter] || w.pickReq.MinWeights >= fullFrom {
			continue
		}
		if w.suspect && !s.turn.permitsTrials() {
			continue
		}
		w.pickReq.Now = now
		r := s.pickReplica(w.pickReq, w.tried, w.suspect)
		if r == nil && len(w.tried) == 0 && !w.suspect && !w.pickReq.IsSticky() {
			switch {
			case w.pickReq.Adapter == "" && w.pickReq.MinWeights == 0:
				return // no replica has capacity
			case w.pickReq.Adapter == "":
				fullFrom = w.pickReq.MinWeights
			case w.pickReq.MinWeights == 0:
				fullAdapters[w.pickReq.Adapter] = true
			}
		}
		if r == nil {
			continue // the replicas that this request excludes may have capacity
		}
		s.longestWait = max(s.longestWait, now.Sub(w.enqueuedAt))
		s.waiting.Remove(e)
		w.assigned <- r
	}
}

// releaseReplica records the outcome of an attempt and passes the freed capacity to queued
// requests.
func (s *service) releaseReplica(r *replica, pickReq balance.Request, o balance.Outcome, c replicaCounters) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r.counts.add(c)
	s.releaseReplicaLocked(r, pickReq, o)
}

func (s *service) releaseReplicaLocked(r *replica, pickReq balance.Request, o balance.Outcome) {
	r.outstanding--
	s.balancer.RecordOutcome(r.id, pickReq, o)
	if o.Responded && !o.Failed {
		r.lastAnswerAt = pickReq.Now.Add(o.Elapsed)
	}
	if s.waiting.Len() > 0 {
		s.dispatchWaiters(pickReq.Now.Add(o.Elapsed))
	}
}

// recordFirstToken notifies the balancer that the first event of a streamed response has arrived.
func (s *service) recordFirstToken(r *replica, pickReq balance.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r.lastAnswerAt = time.Now()
	s.balancer.RecordFirstToken(r.id, pickReq, r.lastAnswerAt)
}

// countUntriedReplicas returns the number of ready, non-retiring replicas that are not in tried.
// If adapter is not empty, only the replicas with that adapter count.
func (s *service) countUntriedReplicas(tried []string, adapter string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	tried = s.appendReplicasWithoutAdapter(tried, adapter)
	n := 0
	for _, e := range s.route.Endpoints {
		if e.Ready && !e.Retires && !slices.Contains(tried, e.JobId) {
			n++
		}
	}
	return n
}

func positiveOrDefault[T int | int64 | uint64 | time.Duration](value, fallback T) T {
	if value > 0 {
		return value
	}
	return fallback
}

func millisOrDefault(ms int64, fallback time.Duration) time.Duration {
	return positiveOrDefault(time.Duration(ms)*time.Millisecond, fallback)
}
