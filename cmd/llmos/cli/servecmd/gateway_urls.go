package servecmd

import (
	"slices"

	"llmos/cmd/llmos/cli/clibase"
)

// sortGatewayURLs returns a copy of urls with the loopback gateways first, because they may not
// require an API key.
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
