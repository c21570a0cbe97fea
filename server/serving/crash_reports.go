package serving

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

const (
	crashReportRetention   = 10 * time.Minute // matches the gateways' quarantine period
	crashReportRelayWindow = 5 * time.Second  // how long a report is relayed to gateways, which poll every second
	maxCrashReports        = 4096
)

// crashReportLog holds the gateways' reports about requests that may crash replicas. The leader
// relays the reports to the other gateways, because a rejected client may try another gateway.
type crashReportLog []crashReport

type crashReport struct {
	gateway string
	report  *pb.Death
	at      time.Duration
}

func (l *crashReportLog) record(r *pb.ReportTrafficRequest, now time.Duration) {
	kept := slices.DeleteFunc(*l, func(x crashReport) bool { // expire mere suspects early, so that they cannot displace culprits
		return now-x.at >= crashReportRetention || x.report.Before == nil && now-x.at >= crashReportRelayWindow
	})
	for _, reported := range r.Deaths[:min(len(r.Deaths), maxCrashReports-len(kept))] {
		kept = append(kept, crashReport{r.GatewayId, reported, now})
	}
	*l = kept
}

// fromOtherGateways returns the recent crash reports of other gateways. A gateway's first traffic
// report receives all retained crash reports, which include every quarantined request.
func (l crashReportLog) fromOtherGateways(r *pb.ReportTrafficRequest, now time.Duration) (out []*pb.Death) {
	for _, x := range l {
		if x.gateway != r.GatewayId && (r.Seq <= 1 || now-x.at < crashReportRelayWindow) {
			reported := proto.CloneOf(x.report)
			for one := reported; one != nil; one = one.Before {
				one.AgoMs = max(0, one.AgoMs) + (now - x.at).Milliseconds()
			}
			out = append(out, reported)
		}
	}
	return out
}
