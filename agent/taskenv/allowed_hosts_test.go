package taskenv

import (
	"fmt"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestAllowedHostsFollowQueueNetworkPolicy checks the addresses that a task may reach if its queue
// restricts the network. DNS servers are allowed only if an allowed host is given by name.
func TestAllowedHostsFollowQueueNetworkPolicy(t *testing.T) {
	s := Site{Host: "10.0.0.7"}
	attempt := &pb.Attempt{RendezvousHost: "10.0.0.1:7301"}
	for _, c := range []struct {
		reach pb.NetworkReach
		hosts string
		want  string
	}{
		{pb.NetworkReach_NETWORK_REACH_UNSPECIFIED, "10.0.0.2", "[]"},
		{pb.NetworkReach_NETWORK_REACH_ALL, "10.0.0.2", "[]"},
		{pb.NetworkReach_NETWORK_REACH_NONE, "", "[[::1]:0 10.0.0.7:0 10.0.0.1:0]"},
		{pb.NetworkReach_NETWORK_REACH_CLUSTER, "10.0.0.2 fd00::3", "[[::1]:0 10.0.0.7:0 10.0.0.1:0 10.0.0.2:0 [fd00::3]:0]"},
	} {
		if got := fmt.Sprint(s.allowedNetworkHosts(&pb.Assignment{Network: c.reach, Reachable: strings.Fields(c.hosts), Attempt: attempt})); got != c.want {
			t.Errorf("allowedNetworkHosts(%s) = %s, want %s", c.reach, got, c.want)
		}
	}
	named := fmt.Sprint(s.allowedNetworkHosts(&pb.Assignment{Network: pb.NetworkReach_NETWORK_REACH_NONE, Reachable: []string{"localhost"}, Attempt: attempt}))
	if !strings.Contains(named, "127.0.0.1:0") && !strings.Contains(named, "[::1]:0 10.0.0.7:0 10.0.0.1:0 [::1]:0") {
		t.Errorf("allowedNetworkHosts() with the name localhost = %s, want it to include a loopback address", named)
	}
	if got := fmt.Sprint(parseNameServers("# by hand\nnameserver 10.0.0.53\nsearch lan\nnameserver fd00::53\nnameserver\nnameserver none\n")); got != "[10.0.0.53:53 [fd00::53]:53]" {
		t.Errorf("parseNameServers() = %s, want [10.0.0.53:53 [fd00::53]:53]", got)
	}
}
