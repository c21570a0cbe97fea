package securitycheck

import (
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
)

const restartServer = "Restart each server with this command, one server at a time."

func (r *report) checkServers(f Facts) {
	servers := f.Status.GetServers()
	add := func(broken rule, matches func(*pb.ServerStatus) bool, commands ...string) {
		r.add(broken, "server", namesWhere(servers, serverName, matches), commands...)
	}
	if slices.ContainsFunc(servers, func(s *pb.ServerStatus) bool { return s.StateVersionKnown > f.Status.GetStateVersion() }) {
		r.addForCluster(rule{"upgrade-unfinished", gap, "An upgrade is not finished, so some boundaries of this release do not apply yet.",
			"Upgrade all servers, and then finish the upgrade. You cannot return to the earlier release afterwards."}, "llmos upgrade finish")
	}
	if len(servers) == 0 {
		r.addForCluster(rule{"servers-unknown", gap, "The leader could not list the servers, so their settings are unknown.", "Check the servers, and then run the check again."}, "llmos status")
	}
	add(rule{"server-unreachable", gap, "Servers are unreachable, so their settings are unknown.", "Start each server. If a host is permanently gone, remove its server."},
		func(s *pb.ServerStatus) bool { return !s.Reachable }, "llmos server rm SERVER")
	add(rule{"metrics-without-token", gap, "Servers serve metrics without a token, and metrics contain the names of all jobs.", "Write a random token to FILE. " + restartServer},
		func(s *pb.ServerStatus) bool { return s.Security.GetMetricsWithoutToken() }, "llmos server --metrics-token-file FILE --save")
	add(rule{"transfers-unencrypted", gap, "Servers run with --bulk-seal none, so transfers between nodes can be read and changed on the network.", restartServer},
		func(s *pb.ServerStatus) bool { return s.Security.GetUnencryptedTransfers() }, "llmos server --bulk-seal aes --save")
	add(rule{"gateway-without-tls", gap, "The gateways of servers accept plain HTTP, so API keys can be read on the network.",
		restartServer + " Behind a proxy on the same host, loopback connections can still use plain HTTP."},
		func(s *pb.ServerStatus) bool {
			return s.Security.GetGatewayAddr() != "" && !s.Security.GatewayTls && !isLoopback(s.Security.GatewayAddr)
		}, "llmos server --gateway-plain-http=false --save")
	add(rule{"gateway-keys-optional", gap, "The gateways of servers need no API key from their own Unix user, as in llmos dev.",
		"Create the cluster with llmos server and llmos agent instead."},
		func(s *pb.ServerStatus) bool { return s.Security.GetGatewayKeysOptional() }, "llmos server --bootstrap")

	standalone := slices.DeleteFunc(slices.Clone(f.Status.GetGateways()), func(url string) bool {
		addr, isPlain := strings.CutPrefix(url, "http://")
		return !isPlain || isLoopback(addr) || slices.ContainsFunc(servers, func(s *pb.ServerStatus) bool { return s.Security.GetGatewayUrl() == url })
	})
	r.add(rule{"standalone-gateway-without-tls", gap, "Standalone gateways accept plain HTTP, so API keys can be read on the network.",
		"Install the current release, and restart each gateway without --gateway-plain-http."},
		"gateway", standalone, "llmos gateway --gateway-plain-http=false")
}

// serverName includes the ID, because several servers can have the same name.
func serverName(s *pb.ServerStatus) string {
	if s.Name == "" {
		return s.Id
	}
	return s.Name + " (" + s.Id + ")"
}

// isLoopback reports whether a listener's IP:PORT is reachable only from its own host, as it is behind
// a local proxy that terminates TLS.
func isLoopback(addr string) bool {
	isIPv4 := strings.HasPrefix(addr, "127.") && strings.Trim(addr, "0123456789.:") == ""
	return isIPv4 || strings.HasPrefix(addr, "[::1]:") || strings.HasPrefix(addr, "localhost:")
}
