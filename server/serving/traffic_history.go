package serving

import (
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// Names of the series that ServiceSeries returns.
const (
	SeriesPrefix      = "traffic."
	RequestRateSeries = SeriesPrefix + "requests_per_s"
	FirstByteSeries   = SeriesPrefix + "first_byte_ms" // mean time to first byte
)

const (
	historyInterval  = 5 * time.Second
	historyIntervals = 360 // 30 minutes
)

// trafficInterval holds a service's request counters for one historyInterval.
type trafficInterval struct {
	number         int64 // start time divided by historyInterval
	arrived, ended int64
	firstByte      time.Duration // summed over the ended requests
}

// trafficHistory holds the recent intervals in which gateways reported a service, oldest first.
type trafficHistory []trafficInterval

// at returns the interval that contains now. It adds the interval if necessary, and then drops the
// expired intervals.
func (h *trafficHistory) at(now time.Duration) *trafficInterval {
	number := int64(now / historyInterval)
	if n := len(*h); n == 0 || (*h)[n-1].number < number {
		*h = slices.DeleteFunc(*h, func(i trafficInterval) bool { return i.number < number-historyIntervals })
		*h = append(*h, trafficInterval{number: number})
	}
	return &(*h)[len(*h)-1]
}

// ServiceSeries returns a service's latency and request rate in the complete intervals of the last
// 30 minutes, starting with the service's first request. An interval without a finished request
// has no latency point. wallMS is the Unix time that corresponds to now.
func (t *TrafficTable) ServiceSeries(serviceID string, now time.Duration, wallMS int64) *pb.GetSeriesResponse {
	f := t.services[serviceID]
	if f == nil {
		return &pb.GetSeriesResponse{}
	}
	current := int64(now / historyInterval)
	first := max(int64(f.startedAt/historyInterval), current-historyIntervals)
	if first >= current {
		return &pb.GetSeriesResponse{}
	}
	intervals := make([]trafficInterval, current-first)
	for _, i := range f.history {
		if i.number >= first && i.number < current {
			intervals[i.number-first] = i
		}
	}
	latency, rate := &pb.Series{Name: FirstByteSeries, Unit: "ms"}, &pb.Series{Name: RequestRateSeries}
	for k, i := range intervals {
		at := float64(k) * historyInterval.Seconds()
		rate.AtS, rate.Value = append(rate.AtS, at), append(rate.Value, float64(i.arrived)/historyInterval.Seconds())
		if i.ended > 0 {
			latency.AtS, latency.Value = append(latency.AtS, at), append(latency.Value, float64(i.firstByte.Milliseconds())/float64(i.ended))
		}
	}
	age := now - time.Duration(first)*historyInterval
	return &pb.GetSeriesResponse{FromMs: wallMS - age.Milliseconds(), Series: []*pb.Series{latency, rate}}
}
