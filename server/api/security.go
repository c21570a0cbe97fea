package api

import (
	"context"

	pb "llmos/proto/llmos/v1"
	"llmos/server/securitycheck"
)

// CheckSecurity checks the cluster against the security checklist for several teams.
func (s *clusterService) CheckSecurity(ctx context.Context, _ *pb.CheckSecurityRequest) (*pb.SecurityReport, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	return securitycheck.Check(securitycheck.Gather(st, s.b.ClusterStatus(ctx, false), s.nowMS(st))), nil
}
