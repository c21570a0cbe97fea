package api

import (
	"context"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Limits on one traffic report. A gateway reports one entry for each service, user and API key that
// it serves.
const (
	maxReportedServices = 20_000
	maxReportedSpent    = 20_000
	maxReportedCharges  = 20_000
)

// ReportTraffic validates and records a gateway's traffic report.
func (s *clusterService) ReportTraffic(ctx context.Context, req *pb.ReportTrafficRequest) (*pb.ReportTrafficResponse, error) {
	if req.GetGatewayId() == "" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the traffic report has no gateway ID").At("gateway_id", 0)
	}
	if err := checkFieldLength("gateway_id", req.GetGatewayId(), maxNameLen); err != nil {
		return nil, err
	}
	for _, list := range []struct {
		field        string
		count, limit int
	}{
		{"services", len(req.GetServices()), maxReportedServices}, {"spent", len(req.GetSpent()), maxReportedSpent},
		{"charges", len(req.GetCharges()), maxReportedCharges}, {"adapter_changes", len(req.GetAdapterChanges()), maxReportedServices},
	} {
		if list.count > list.limit {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the traffic report has %d entries; the limit is %d", list.count, list.limit).At(list.field, 0)
		}
	}
	for _, change := range req.GetAdapterChanges() {
		if !fitAdapterNameLimits(change.GetAdd()) || !fitAdapterNameLimits(change.GetRemove()) {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the traffic report has adapter names that exceed the limits of a service").At("adapter_changes", 0)
		}
	}
	return s.b.ReportTraffic(ctx, req)
}

func fitAdapterNameLimits(names []string) bool {
	var usage state.AdapterNameUsage
	for _, name := range names {
		if !usage.Add(name) {
			return false
		}
	}
	return true
}
