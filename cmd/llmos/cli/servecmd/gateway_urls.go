package servecmd

import (
	"cmp"
	"context"
	"slices"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

// gatewayURLs returns the base URLs of the cluster's gateways. Loopback gateways come first,
// because they may not require an API key.
func gatewayURLs(ctx context.Context, s *clibase.Session) []string {
	status, err := s.GetStatus(ctx, &pb.GetStatusRequest{})
	if err != nil {
		return nil
	}
	return sortGatewayURLs(status.GetGateways())
}

// sortGatewayURLs returns a copy of urls with the preferred gateways first.
func sortGatewayURLs(urls []string) []string {
	urls = slices.Clone(urls)
	slices.SortStableFunc(urls, func(a, b string) int { return gatewayPreference(a) - gatewayPreference(b) })
	return urls
}

func gatewayPreference(gatewayURL string) int {
	if clibase.IsLoopbackURL(gatewayURL) {
		return 0
	}
	return 1
}

// firstGatewayURL returns the base URL of the preferred gateway, or "" if no gateway is known.
func firstGatewayURL(ctx context.Context, s *clibase.Session) string {
	return cmp.Or(gatewayURLs(ctx, s)...)
}
