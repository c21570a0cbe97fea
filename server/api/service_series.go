package api

import (
	"context"
	"slices"
	"strings"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

// requestedTrafficSeries returns the names of the service traffic series in a GetSeries request.
func requestedTrafficSeries(req *pb.GetSeriesRequest) (names []string) {
	for name := range strings.SplitSeq(strings.Join(req.GetNames(), ","), ",") {
		if name = strings.TrimSpace(name); strings.HasPrefix(name, serving.SeriesPrefix) {
			names = append(names, name)
		}
	}
	return names
}

// needsLeaderForTraffic reports whether a GetSeries request names a traffic series. Only the leader
// receives the gateways' reports.
func needsLeaderForTraffic(req any) bool {
	r, _ := req.(*pb.GetSeriesRequest)
	return len(requestedTrafficSeries(r)) > 0
}

// serviceSeries answers a request for the traffic series of a service. It returns nil and no error
// for any other request.
func (s *clusterService) serviceSeries(ctx context.Context, req *pb.GetSeriesRequest) (*pb.GetSeriesResponse, error) {
	names := requestedTrafficSeries(req)
	if len(names) == 0 {
		return nil, nil
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	_, job, err := s.findLiveOrArchivedJob(ctx, st, req.GetJobId(), access.ViewJobs)
	if err != nil || !state.IsService(job) {
		return nil, err
	}
	resp, err := s.b.ServiceSeries(job.Id)
	if err != nil {
		return nil, err
	}
	resp.Series = slices.DeleteFunc(resp.Series, func(series *pb.Series) bool { return !slices.Contains(names, series.Name) })
	return resp, nil
}
