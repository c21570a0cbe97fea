package api

import (
	"context"

	pb "llmos/proto/llmos/v1"
)

// IssueGatewayCertificate issues the TLS certificate of a standalone gateway. Any server can handle
// the call, because every server has the CA's key.
func (s *clusterService) IssueGatewayCertificate(ctx context.Context, req *pb.IssueGatewayCertificateRequest) (*pb.RenewResponse, error) {
	if err := validateCSR(req.GetCsrDer()); err != nil {
		return nil, err
	}
	return s.b.IssueGatewayCertificate(ctx, req)
}
