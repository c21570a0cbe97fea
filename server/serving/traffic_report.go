package serving

import (
	"maps"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// serviceTraffic holds the aggregated traffic of one service.
type serviceTraffic struct {
	startedAt  time.Duration
	total      requestCounts
	lastMinute slidingSum[requestCounts]
	history    trafficHistory
	trialTurns trialTurns
	replicas   []string // sorted job IDs
}

// requestCounts holds a service's request counters for a period of time.
type requestCounts struct {
	arrived, ended, failed, completion int64
	wait                               time.Duration // longest queue time
}

func (c requestCounts) plus(b requestCounts) requestCounts {
	return requestCounts{c.arrived + b.arrived, c.ended + b.ended, c.failed + b.failed, c.completion + b.completion, max(c.wait, b.wait)}
}

// rateLimitUsage is the usage of an API key or a queue.
type rateLimitUsage struct{ requests, tokens int64 }

//lint:ignore U1000 called by slidingSum through its type constraint, which staticcheck does not detect
func (u rateLimitUsage) plus(b rateLimitUsage) rateLimitUsage {
	return rateLimitUsage{u.requests + b.requests, u.tokens + b.tokens}
}

// applyReport adds a gateway's report to the table. A gateway resends a report if the response was
// lost. Such a duplicate updates the current values but does not add to the counters again.
func (t *TrafficTable) applyReport(g *gatewayState, r *pb.ReportTrafficRequest, now time.Duration) {
	duplicate := r.Seq == g.seq
	g.reportedAt, g.seq, g.index, g.url = now, r.Seq, r.Index, r.Url
	g.publicURL = r.PublicUrl
	t.subtractOutstanding(g)
	g.waiting, g.replicas = map[string]int{}, map[string]int{}
	for _, s := range r.Services {
		f := t.services[s.JobId]
		if f == nil {
			f = &serviceTraffic{startedAt: now}
			t.services[s.JobId] = f
		}
		g.waiting[s.JobId] = int(s.Waiting)
		sum := requestCounts{arrived: s.Arrived, wait: time.Duration(s.LongestWaitMs) * time.Millisecond}
		for _, reported := range s.Replicas {
			u := t.replicas[reported.JobId]
			if u == nil {
				u = &ReplicaStats{}
				t.replicas[reported.JobId] = u
				at, _ := slices.BinarySearch(f.replicas, reported.JobId)
				f.replicas = slices.Insert(f.replicas, at, reported.JobId)
			}
			g.replicas[reported.JobId] += int(reported.Outstanding)
			u.Outstanding += int(reported.Outstanding)
			u.queued, u.reportedAt, u.lacksMetric = int(reported.EngineWaiting), now, reported.MetricMissing
			if hasMetric(reported) {
				u.metric, u.metricExpiresAt = reported.Metric, now+GatewayReportTTL
			}
			if reported.Outstanding > 0 || reported.Ended > 0 {
				u.usedAt = now
			}
			if reported.Mute {
				u.unresponsiveAt = now
			}
			if duplicate {
				continue
			}
			u.addReport(reported)
			f.history.at(now).firstByte += time.Duration(reported.FirstByteMs) * time.Millisecond
			sum = sum.plus(requestCounts{ended: reported.Ended, failed: reported.Failed, completion: reported.CompletionTokens})
		}
		if duplicate {
			continue
		}
		f.total = f.total.plus(sum)
		f.lastMinute.add(sum, now)
		interval := f.history.at(now)
		interval.arrived += sum.arrived
		interval.ended += sum.ended
	}
	if duplicate {
		return
	}
	t.AddCharges(r.Charges)
	for _, key := range slices.Sorted(maps.Keys(r.Spent)) {
		spent := rateLimitUsage{r.Spent[key].GetRequestsPerMin(), r.Spent[key].GetTokensPerMin()}
		for _, table := range []map[string]*slidingSum[rateLimitUsage]{t.usage, g.usage} {
			if table[key] == nil && len(table) < maxRateLimitKeys {
				table[key] = &slidingSum[rateLimitUsage]{}
			}
			if table[key] != nil {
				table[key].add(spent, now)
			}
		}
	}
}

// hasMetric reports whether a report contains a value of ScaleSpec.metric. A gateway that could read
// no metrics from the replica reports the value 0 and an unknown queue length.
func hasMetric(r *pb.ReplicaTraffic) bool {
	return !r.MetricMissing && (r.Metric != 0 || r.EngineWaiting >= 0)
}

func (s *ReplicaStats) addReport(reported *pb.ReplicaTraffic) {
	s.Ended += reported.Ended
	s.Failed += reported.Failed
	s.FirstByte += time.Duration(reported.FirstByteMs) * time.Millisecond
}

// subtractOutstanding removes the gateway's requests in flight from the replica statistics.
func (t *TrafficTable) subtractOutstanding(g *gatewayState) {
	for id, n := range g.replicas { // unordered: updates independent sums
		if u := t.replicas[id]; u != nil {
			u.Outstanding -= n
		}
	}
	g.replicas = nil
}

func (t *TrafficTable) removeGateway(gatewayID string) {
	if g := t.gateways[gatewayID]; g != nil {
		t.subtractOutstanding(g)
		delete(t.gateways, gatewayID)
	}
}

// pruneExpired removes the gateways that have not reported for gatewayExpiry, and the usage entries
// that have been idle for a minute.
func (t *TrafficTable) pruneExpired(now time.Duration) {
	if now-t.prunedAt < windowBucketWidth {
		return
	}
	t.prunedAt = now
	for _, id := range slices.Sorted(maps.Keys(t.gateways)) {
		if now-t.gateways[id].reportedAt >= gatewayExpiry {
			t.removeGateway(id)
		}
	}
	idle := func(_ string, r *slidingSum[rateLimitUsage]) bool {
		return r.sumOver(now, time.Minute) == rateLimitUsage{}
	}
	maps.DeleteFunc(t.usage, idle)
	for _, g := range t.gateways { // unordered: gateways are independent
		maps.DeleteFunc(g.usage, idle)
	}
}

// queuedAtGateways returns the number of the service's requests that are queued at active gateways.
func (t *TrafficTable) queuedAtGateways(serviceID string, now time.Duration) int {
	n := 0
	for _, g := range t.gateways { // unordered: computes a sum
		if now-g.reportedAt < GatewayReportTTL {
			n += g.waiting[serviceID]
		}
	}
	return n
}

// usageAtOtherGateways returns the rate limit usage of all gateways except g over the last minute.
func (t *TrafficTable) usageAtOtherGateways(g *gatewayState, now time.Duration) map[string]*pb.RateLimit {
	out := map[string]*pb.RateLimit{}
	for key, all := range t.usage { // unordered: the result is a map
		sum := all.sumOver(now, time.Minute)
		if g != nil && g.usage[key] != nil {
			own := g.usage[key].sumOver(now, time.Minute)
			sum = rateLimitUsage{sum.requests - own.requests, sum.tokens - own.tokens}
		}
		if sum.requests > 0 || sum.tokens > 0 {
			out[key] = &pb.RateLimit{RequestsPerMin: sum.requests, TokensPerMin: sum.tokens}
		}
	}
	return out
}
