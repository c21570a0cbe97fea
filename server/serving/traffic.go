package serving

import (
	"cmp"
	"maps"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

const (
	// GatewayReportTTL is how long a gateway's last report stays valid. A new leader waits this
	// long before making decisions that depend on reports from all gateways.
	GatewayReportTTL = 10 * time.Second
	// gatewayExpiry is how long a gateway that has stopped reporting is assumed to be running. Such
	// a gateway may have lost the leader while still serving clients.
	gatewayExpiry    = time.Minute
	maxGateways      = 1000
	maxRateLimitKeys = 10_000 // API keys and queues whose usage is tracked
)

// TrafficTable aggregates the traffic reports of all gateways on the leader. The table is soft
// state, which a new leader rebuilds. Create a table with NewTrafficTable. It is not safe for
// concurrent use.
type TrafficTable struct {
	startedAt    time.Duration
	prunedAt     time.Duration // when expired entries were last removed
	gateways     map[string]*gatewayState
	services     map[string]*serviceTraffic             // by service job ID
	replicas     map[string]*ReplicaStats               // by replica job ID
	usage        map[string]*slidingSum[rateLimitUsage] // by API key ID or queue name, summed over all gateways
	charges      map[chargeKey]*pb.TokenCharge
	crashReports crashReportLog
}

// gatewayState is the last reported state of one gateway.
type gatewayState struct {
	reportedAt time.Duration
	url        string
	publicURL  string
	seq        uint64
	index      uint64
	waiting    map[string]int // queued requests, by service job ID
	replicas   map[string]int // requests in flight, by replica job ID
	usage      map[string]*slidingSum[rateLimitUsage]
}

// ReplicaStats holds the traffic of one replica since the current leader took over.
type ReplicaStats struct {
	Outstanding     int           // requests in flight, over all gateways
	Ended           int64         // finished requests
	Failed          int64         // finished requests that the replica failed
	FirstByte       time.Duration // sum of the times to first byte of finished requests
	queued          int           // requests waiting inside the engine; -1 if unknown
	metric          float64       // latest value of ScaleSpec.metric
	metricExpiresAt time.Duration // when metric becomes too old to use; 0 if there is no value
	lacksMetric     bool          // the last report says that the replica does not export the metric
	reportedAt      time.Duration // when a gateway last reported the replica
	usedAt          time.Duration // when a gateway last reported a request on the replica; 0 if never
	unresponsiveAt  time.Duration // when a gateway last reported the replica as unresponsive; 0 if never
}

// chargeKey identifies the account and day that tokens are charged to.
type chargeKey struct {
	queue, user string
	day         int64
}

// NewTrafficTable returns an empty table for a leader whose term starts at now.
func NewTrafficTable(now time.Duration) *TrafficTable {
	return &TrafficTable{startedAt: now, gateways: map[string]*gatewayState{}, services: map[string]*serviceTraffic{}, replicas: map[string]*ReplicaStats{},
		usage: map[string]*slidingSum[rateLimitUsage]{}, charges: map[chargeKey]*pb.TokenCharge{}}
}

// HandleReport applies a gateway's report and returns the response. A gateway reports about once
// per second, and immediately when a request is queued.
func (t *TrafficTable) HandleReport(r *pb.ReportTrafficRequest, now time.Duration) *pb.ReportTrafficResponse {
	t.pruneExpired(now)
	g := t.gateways[r.GatewayId]
	if g == nil && len(t.gateways) < maxGateways {
		g = &gatewayState{usage: map[string]*slidingSum[rateLimitUsage]{}}
		t.gateways[r.GatewayId] = g
	}
	if g != nil && r.Seq >= g.seq {
		t.applyReport(g, r, now)
	}
	if r.Leaves {
		t.removeGateway(r.GatewayId)
	}
	t.crashReports.record(r, now)
	deferred := t.updateTrialTurns(r, now)
	return &pb.ReportTrafficResponse{
		Gateways:       int32(t.ActiveGatewayCount(now)),
		Spent:          t.usageAtOtherGateways(g, now),
		Deaths:         t.crashReports.fromOtherGateways(r, now),
		DeferredTrials: deferred,
	}
}

// ActiveGatewayCount returns the number of gateways that have reported within GatewayReportTTL.
func (t *TrafficTable) ActiveGatewayCount(now time.Duration) int {
	n := 0
	for _, g := range t.gateways { // unordered: computes a count
		if now-g.reportedAt < GatewayReportTTL {
			n++
		}
	}
	return n
}

// GatewayURLs returns the sorted URLs of the active gateways that advertise a URL.
func (t *TrafficTable) GatewayURLs(now time.Duration) (urls []string) {
	for _, g := range t.gateways { // unordered: sorted below
		if g.url != "" && now-g.reportedAt < GatewayReportTTL {
			urls = append(urls, g.url)
		}
	}
	slices.Sort(urls)
	return slices.Compact(urls)
}

// PublicGatewayURL returns the lowest public URL of the active gateways, or "" if none has one.
func (t *TrafficTable) PublicGatewayURL(now time.Duration) (url string) {
	for _, g := range t.gateways { // unordered: computes a minimum
		if g.publicURL != "" && now-g.reportedAt < GatewayReportTTL && (url == "" || g.publicURL < url) {
			url = g.publicURL
		}
	}
	return url
}

// IsWarmedUp reports whether the table is old enough to have received a report from every gateway.
func (t *TrafficTable) IsWarmedUp(now time.Duration) bool { return now-t.startedAt >= GatewayReportTTL }

// IsReplicaDrained reports whether a replica that was retired at the given log index has no
// requests left. Every gateway must have seen the index and report no requests on the replica. The
// result is false before the table is warmed up, and while any known gateway has stopped reporting.
func (t *TrafficTable) IsReplicaDrained(replicaID string, index uint64, now time.Duration) bool {
	if !t.IsWarmedUp(now) {
		return false
	}
	for _, g := range t.gateways { // unordered: all gateways must agree
		if g.replicas[replicaID] > 0 || g.index < index || now-g.reportedAt >= GatewayReportTTL {
			return false
		}
	}
	return true
}

// ServiceLoad returns the current load of a service. The caller must fill in Ready.
func (t *TrafficTable) ServiceLoad(serviceID string, now time.Duration) LoadSample {
	f := t.services[serviceID]
	if f == nil {
		return LoadSample{}
	}
	recent := f.lastMinute.sumOver(now, 2*windowBucketWidth)
	l := LoadSample{Waiting: t.queuedAtGateways(serviceID, now), Wait: recent.wait, Arrived: f.total.arrived, Ended: f.total.ended, Tokens: f.total.completion}
	reported, withMetric := 0, 0
	for _, id := range f.replicas {
		u := t.replicas[id]
		l.Outstanding += u.Outstanding
		if now-u.reportedAt < GatewayReportTTL {
			l.Queued += min(max(u.queued, 0), u.Outstanding)
			reported++
		}
		if now < u.metricExpiresAt {
			l.Metric += u.metric
			withMetric++
		}
	}
	l.Metric /= float64(max(withMetric, 1))
	l.MetricMissing = reported > 0 && withMetric == 0
	return l
}

// scaleMetricState reports whether the replicas of a service export the metric on which the service scales.
func (t *TrafficTable) scaleMetricState(serviceID string, now time.Duration) (state pb.ScaleMetricState) {
	f := t.services[serviceID]
	if f == nil {
		return state
	}
	for _, id := range f.replicas {
		switch u := t.replicas[id]; {
		case now < u.metricExpiresAt:
			return pb.ScaleMetricState_SCALE_METRIC_STATE_EXPORTED
		case u.lacksMetric && now-u.reportedAt < GatewayReportTTL:
			state = pb.ScaleMetricState_SCALE_METRIC_STATE_MISSING
		}
	}
	return state
}

// HasWaitingRequests reports whether a request for the service is queued at any gateway.
func (t *TrafficTable) HasWaitingRequests(serviceID string, now time.Duration) bool {
	return t.queuedAtGateways(serviceID, now) > 0
}

// timeSinceLastRequest returns how long a replica is known to have had no requests.
func (t *TrafficTable) timeSinceLastRequest(replicaID string, now time.Duration) time.Duration {
	return now - max(t.startedAt, t.StatsForReplica(replicaID).usedAt)
}

// StatsForReplica returns the traffic statistics of a replica.
func (t *TrafficTable) StatsForReplica(replicaID string) ReplicaStats {
	if u := t.replicas[replicaID]; u != nil {
		return *u
	}
	return ReplicaStats{}
}

// IsUnresponsive reports whether a gateway has recently found that the replica accepts requests but
// does not answer them.
func (t *TrafficTable) IsUnresponsive(replicaID string, now time.Duration) bool {
	u := t.replicas[replicaID]
	return u != nil && u.unresponsiveAt > 0 && now-u.unresponsiveAt < GatewayReportTTL
}

// ServiceView returns a summary of a service's traffic for display.
func (t *TrafficTable) ServiceView(serviceID string, now time.Duration) *pb.ServiceView {
	l := t.ServiceLoad(serviceID, now)
	v := &pb.ServiceView{Outstanding: int32(l.Outstanding), Waiting: int32(l.Waiting)}
	if f := t.services[serviceID]; f != nil {
		minute := f.lastMinute.sumOver(now, time.Minute)
		span := min(max(now-f.startedAt, time.Second), time.Minute).Seconds()
		v.RequestsPerS, v.TokensPerS = float64(minute.arrived)/span, float64(minute.completion)/span
		v.FailedShare = float64(minute.failed) / float64(max(minute.ended, 1))
	}
	return v
}

// TakeCharges removes and returns up to limit pending token charges, in a deterministic order.
func (t *TrafficTable) TakeCharges(limit int) []*pb.TokenCharge {
	out := slices.SortedFunc(maps.Values(t.charges), func(a, b *pb.TokenCharge) int {
		return cmp.Or(cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.User, b.User), cmp.Compare(a.Day, b.Day))
	})
	out = out[:min(limit, len(out))]
	for _, c := range out {
		delete(t.charges, chargeKey{c.Queue, c.User, c.Day})
	}
	return out
}

// HasPendingCharges reports whether TakeCharges would return any charges.
func (t *TrafficTable) HasPendingCharges() bool { return len(t.charges) > 0 }

// AddCharges merges charges into the pending token charges.
func (t *TrafficTable) AddCharges(charges []*pb.TokenCharge) {
	for _, c := range charges {
		k := chargeKey{c.Queue, c.User, c.Day}
		sum := t.charges[k]
		if sum == nil {
			sum = &pb.TokenCharge{Queue: c.Queue, User: c.User, Day: c.Day}
			t.charges[k] = sum
		}
		sum.Requests += c.Requests
		sum.PromptTokens += c.PromptTokens
		sum.CompletionTokens += c.CompletionTokens
	}
}

// RemoveService deletes the statistics of a finished service and its replicas.
func (t *TrafficTable) RemoveService(serviceID string) {
	if f := t.services[serviceID]; f != nil {
		for _, id := range f.replicas {
			delete(t.replicas, id)
		}
		delete(t.services, serviceID)
	}
}
