package agent

import (
	"slices"
	"strings"
	"testing"
)

func TestProbesUseTheAddressThatGatewaysUse(t *testing.T) {
	resolve := func(host string) []string {
		if ips, ok := map[string]string{"10.0.0.7": "10.0.0.7", "fd00::7": "fd00::7", "gpu7": "fd00::7 10.0.0.7", "203.0.113.9": ""}[host]; ok {
			return strings.Fields(ips)
		}
		return resolveLocalIPs(host)
	}
	for _, c := range []struct{ advertised, listen, want string }{
		{"127.0.0.1", "127.0.0.1", "127.0.0.1"},
		{"127.0.0.11", "127.0.0.11", "127.0.0.11"},
		{"127.0.0.11", "0.0.0.0", "127.0.0.11"},
		{"::1", "::1", "::1"},
		{"10.0.0.7", "0.0.0.0", "10.0.0.7"},
		{"fd00::7", "::", "fd00::7"},
		{"gpu7", "gpu7", "fd00::7 10.0.0.7"},
		// The advertised address belongs to a NAT router.
		{"203.0.113.9", "10.0.0.7", "10.0.0.7"},
		{"203.0.113.9", "0.0.0.0", "127.0.0.1"},
		{"203.0.113.9", "::", "127.0.0.1 ::1"},
	} {
		if got := probeHosts(c.advertised, c.listen, resolve); !slices.Equal(got, strings.Fields(c.want)) {
			t.Errorf("advertised %s, listening on %s: got %v, want %s", c.advertised, c.listen, got, c.want)
		}
	}
}
