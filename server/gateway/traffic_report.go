package gateway

import (
	"context"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/routes"
)

const (
	reportTimeout       = 3 * time.Second // for each ReportTraffic call
	reportCoalesceDelay = 100 * time.Millisecond
	millisPerDay        = 24 * 60 * 60 * 1000
)

// trafficReporter reports the gateway's traffic to the leader once per second. It also reports as
// soon as a request is queued, which starts a service that has scaled to zero, and as soon as a
// service has a new adapter. A failed report is resent.
type trafficReporter struct {
	g              *Gateway
	gatewayID      string
	trigger        chan struct{}
	adapterTrigger chan struct{}
	seq            uint64
	unacked        *pb.ReportTrafficRequest // report that the leader has not acknowledged, or nil

	mu      sync.Mutex
	charges map[tokenChargeKey]*pb.TokenCharge
}

type tokenChargeKey struct {
	queue, user string
	day         int64
}

// reportSoon triggers a traffic report before the next tick.
func (g *Gateway) reportSoon() { wake(g.reporter.trigger) }

// wake signals a channel with a capacity of 1, unless a signal is already pending.
func wake(trigger chan<- struct{}) {
	select {
	case trigger <- struct{}{}:
	default:
	}
}

// chargeUsage charges a finished request's tokens to the queue, the user and the rate limits.
func (g *Gateway) chargeUsage(x *exchange, prompt, completion int64) {
	now := time.Now()
	if len(x.rateLimits) > 0 {
		x.chargeRateLimits(now.Unix(), routes.Usage{Tokens: prompt + completion - int64(x.pickReq.Tokens)})
	}
	k := tokenChargeKey{queue: x.route.Queue, user: x.caller.user(), day: now.UnixMilli() / millisPerDay}
	r := &g.reporter
	r.mu.Lock()
	defer r.mu.Unlock()
	c := r.charges[k]
	if c == nil {
		c = &pb.TokenCharge{Queue: k.queue, User: k.user, Day: k.day}
		r.charges[k] = c
	}
	c.Requests++
	c.PromptTokens += prompt
	c.CompletionTokens += completion
}

func (r *trafficReporter) run(ctx context.Context) {
	tick := time.NewTicker(reportInterval)
	defer tick.Stop()
	r.g.reportSoon() // register the gateway's URL at once, for users who just started the cluster
	var adaptersReportedAt time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			r.g.pruneConnsAndServices()
			r.g.bodyMemory.maybeFreeOSMemory(time.Now())
		case <-r.trigger:
			time.Sleep(reportCoalesceDelay) // let more queued requests join this report
		case <-r.adapterTrigger: // the first report is not delayed, because another team could claim the name
			time.Sleep(reportCoalesceDelay - time.Since(adaptersReportedAt))
			adaptersReportedAt = time.Now()
		}
		r.sendReport(ctx, false)
	}
}

// sendFinalReport resends any unacknowledged report, and then reports that the gateway is shutting
// down.
func (r *trafficReporter) sendFinalReport() {
	ctx, cancel := context.WithTimeout(context.Background(), reportTimeout)
	defer cancel()
	if r.unacked != nil {
		r.sendReport(ctx, false)
	}
	if r.unacked == nil {
		r.sendReport(ctx, true)
	}
}

func (r *trafficReporter) sendReport(ctx context.Context, final bool) {
	if r.g.cfg.ReportTraffic == nil {
		return
	}
	index := r.g.table.Load().index // read first, so that the counts include all requests that used older routes
	if r.unacked == nil {
		r.seq++
		r.unacked = &pb.ReportTrafficRequest{GatewayId: r.gatewayID, Seq: r.seq, Services: r.g.takeTrafficReports(), Charges: r.takeCharges(), Spent: r.g.rateLimits.takeUnreportedUsage(), Deaths: r.g.takeCrashReports(time.Now())}
	} else {
		r.g.refreshTrafficReports(r.unacked.Services)
	}
	r.unacked.Index, r.unacked.Leaves, r.unacked.Url = index, final, r.g.URL()
	r.unacked.PublicUrl = r.g.PublicURL()
	r.unacked.AdapterChanges = r.g.table.Load().adapterChanges(time.Now())
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	resp, err := r.g.cfg.ReportTraffic(ctx, r.unacked)
	if err != nil {
		r.g.cfg.Log.Debug("failed to send the traffic report to the leader", "err", err)
		for _, s := range r.g.allServices() {
			s.updateTrialTurn(nil)
		}
		return
	}
	r.unacked = nil
	r.g.rateLimits.setRemoteUsage(time.Now(), resp.GetSpent())
	for _, s := range r.g.allServices() {
		s.quarantine.applyRemoteReports(s.id, resp, time.Now())
		s.updateTrialTurn(resp)
	}
}

func (r *trafficReporter) takeCharges() []*pb.TokenCharge {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []*pb.TokenCharge
	for k, c := range r.charges {
		out = append(out, c)
		delete(r.charges, k)
	}
	return out
}

// allServices returns the current services and the removed services that still have traffic to
// report.
func (g *Gateway) allServices() []*service {
	g.routesMu.Lock()
	defer g.routesMu.Unlock()
	out := append([]*service(nil), g.removedServices...)
	for _, w := range g.table.Load().routes {
		out = append(out, w.svc)
	}
	return out
}

// ServiceStats returns the request statistics of every service.
func (g *Gateway) ServiceStats() (out []ServiceStats) {
	for _, s := range g.allServices() {
		s.mu.Lock()
		queue := s.route.GetQueue()
		s.mu.Unlock()
		out = append(out, ServiceStats{ID: s.id, Queue: queue, StatsSnapshot: s.stats.Snapshot()})
	}
	return out
}

// takeTrafficReports returns the traffic of each service since the previous report and resets the
// counters.
func (g *Gateway) takeTrafficReports() []*pb.ServiceTraffic {
	var out []*pb.ServiceTraffic
	for _, s := range g.allServices() {
		if t := s.takeTrafficReport(time.Now()); t != nil {
			out = append(out, t)
		}
	}
	return out
}

func (g *Gateway) takeCrashReports(now time.Time) (out []*pb.Death) {
	for _, s := range g.allServices() {
		out = append(out, s.quarantine.takeReports(s.id, now)...)
	}
	return out
}

// refreshTrafficReports updates the queue lengths and in-flight counts in reports that are about to
// be resent.
func (g *Gateway) refreshTrafficReports(reports []*pb.ServiceTraffic) {
	services := map[string]*service{}
	for _, s := range g.allServices() {
		services[s.id] = s
	}
	for _, t := range reports {
		if s := services[t.JobId]; s != nil {
			s.refreshTrafficReport(t)
		}
	}
}

// pruneConnsAndServices closes expired idle upstream connections and drops removed services that
// are no longer in use.
func (g *Gateway) pruneConnsAndServices() {
	for _, s := range g.allServices() {
		s.closeIdleConns(time.Now(), false)
	}
	g.routesMu.Lock()
	defer g.routesMu.Unlock()
	left := g.removedServices[:0]
	for _, s := range g.removedServices {
		if s.isInUse() {
			left = append(left, s)
		}
	}
	clear(g.removedServices[len(left):])
	g.removedServices = left
}

// takeTrafficReport returns the service's traffic since the previous call and resets the counters.
// It returns nil if there is nothing to report.
func (s *service) takeTrafficReport(now time.Time) *pb.ServiceTraffic {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := &pb.ServiceTraffic{JobId: s.id, Arrived: s.arrived, Waiting: s.pendingRequests(now)}
	for e := s.waiting.Front(); e != nil; e = e.Next() {
		s.longestWait = max(s.longestWait, now.Sub(e.Value.(*queuedRequest).enqueuedAt))
	}
	s.reportTrials(t, now)
	t.LongestWaitMs = s.longestWait.Milliseconds()
	s.arrived, s.longestWait = 0, 0
	for id, r := range s.replicas {
		if unresponsive := s.balancer.IsUnresponsive(id); unresponsive || r.outstanding > 0 || r.counts.completed > 0 || r.metrics.known || r.metrics.scaleMissing {
			report := r.takeTrafficReport()
			report.Mute = unresponsive
			t.Replicas = append(t.Replicas, report)
		}
		if r.removed && r.outstanding == 0 {
			delete(s.replicas, id)
		}
	}
	if len(t.Replicas) == 0 && t.Arrived+int64(t.Waiting) == 0 {
		return nil
	}
	return t
}

// pendingRequests returns the number of queued requests. While any replica has a request in flight,
// the count includes the requests that batches have not sent yet. s.mu must be held.
func (s *service) pendingRequests(now time.Time) int32 {
	n := s.waiting.Len()
	for _, r := range s.replicas { // unordered: any busy replica gives the same result
		if r.outstanding > 0 {
			return int32(n + s.backlog.PendingRequests(now))
		}
	}
	return int32(n)
}

// takeTrafficReport returns the replica's traffic report and resets the counters.
func (r *replica) takeTrafficReport() *pb.ReplicaTraffic {
	c := r.counts
	r.counts = replicaCounters{}
	return &pb.ReplicaTraffic{JobId: r.id, Outstanding: int32(r.outstanding), Ended: c.completed, Failed: c.failed,
		CompletionTokens: c.completionTokens, FirstByteMs: c.firstByte.Milliseconds(), Metric: r.metrics.scaleValue, MetricMissing: r.metrics.scaleMissing, EngineWaiting: r.metrics.queueDepth()}
}

func (s *service) refreshTrafficReport(t *pb.ServiceTraffic) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t.Waiting = s.pendingRequests(time.Now())
	reported := map[string]bool{}
	for _, one := range t.Replicas {
		reported[one.JobId] = true
		if r := s.replicas[one.JobId]; r != nil {
			one.Outstanding = int32(r.outstanding)
		}
	}
	for id, r := range s.replicas { // add the replicas that received requests after the report was built
		if r.outstanding > 0 && !reported[id] {
			t.Replicas = append(t.Replicas, &pb.ReplicaTraffic{JobId: id, Outstanding: int32(r.outstanding), EngineWaiting: -1})
		}
	}
}

func (s *service) closeIdleConns(now time.Time, all bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.replicas {
		r.pool.closeIdle(now, all || r.removed)
		if all || r.removed {
			r.client.CloseIdleConnections()
		}
	}
}

// isInUse reports whether a removed service still has requests in flight or unreported counters.
func (s *service) isInUse() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.replicas) > 0 || s.arrived > 0
}
