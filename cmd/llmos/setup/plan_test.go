package setup

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

// testHost returns host N with the facts of a new host, overridden by the given lines.
func testHost(n int, lines ...string) *Host {
	text := fmt.Sprintf("os=Linux\narch=x86_64\nsystemd=yes\nmachine=%[1]d\ntime=0\nbinary=%[2]s\ndefault_nic=eth0\n"+
		"addrs=eth0,203.0.113.%[1]d/24 docker0,172.17.0.1/16 eth1,10.0.0.%[1]d/24\n", n, installPath)
	return parseFacts(Target{Name: fmt.Sprint("h", n)}, text+strings.ReplaceAll(strings.Join(lines, "\n"), "#", fmt.Sprint(n)), time.Unix(0, 0))
}

// running returns the facts of a daemon that runs the binary with the given checksum.
func running(kind, sum string) string {
	return fmt.Sprintf("%[1]s_enabled=yes\n%[1]s_running=%[2]s\n%[1]s_cluster=c-1\n%[1]s_member=%[1]s#\nbinary_sum=%[2]s", kind, sum)
}

// testStatus returns a cluster whose servers are hosts 1 to n. Host 1 is the leader.
func testStatus(n int, down ...int) *pb.ClusterStatus {
	status := &pb.ClusterStatus{}
	for i := 1; i <= n; i++ {
		status.Servers = append(status.Servers, &pb.ServerStatus{Id: fmt.Sprint(server, i), Addr: fmt.Sprintf("10.0.0.%d:7300", i), Voter: true, Reachable: true, Leader: i == 1})
	}
	for _, i := range down {
		status.Servers[i-1].Reachable = false
	}
	return status
}

func TestPlanFollowsFromFacts(t *testing.T) {
	h := testHost
	both := func(sum string) string { return running(server, sum) + "\n" + running(agent, sum) }
	serverOnly := func(h *Host) *Host { h.ServerOnly = true; return h }
	for _, c := range []struct {
		name    string
		hosts   []*Host
		status  *pb.ClusterStatus
		options Options
		want    string // steps, warnings and the error
	}{
		{name: "two hosts", hosts: []*Host{h(1), h(2)},
			want: "h1: create the cluster with a server at 10.0.0.1; h1: install the agent at 10.0.0.1; h2: install the agent at 10.0.0.2"},
		{name: "separate server", hosts: []*Host{h(2), h(3), serverOnly(h(1))}, options: Options{Network: "eth0"},
			want: "h1: create the cluster with a server at 203.0.113.1; h2: install the agent at 203.0.113.2; h3: install the agent at 203.0.113.3"},
		{name: "container bridge", hosts: []*Host{h(1, "addrs=eth0,203.0.113.1/24 docker0,172.17.0.1/16")},
			want: "h1: create the cluster with a server at 203.0.113.1; h1: install the agent at 203.0.113.1"},
		{name: "same NAT address", hosts: []*Host{serverOnly(h(1, "addrs=eth0,10.0.2.15/24 eth1,192.168.0.#/24")), h(2, "addrs=eth0,10.0.2.15/24 eth1,192.168.0.#/24")},
			want: "h1: create the cluster with a server at 192.168.0.1; h2: install the agent at 192.168.0.2"},
		{name: "third host", hosts: []*Host{h(1, both("new")), h(2, running(agent, "new")), h(3)}, status: testStatus(1),
			want: "h2: install the server at 10.0.0.2; h3: install the server at 10.0.0.3; h3: install the agent at 10.0.0.3"},
		{name: "a server host keeps its role", hosts: []*Host{h(1, running(server, "new")), h(2, running(agent, "new")), h(3)}, status: testStatus(1),
			want: "h3: install the agent at 10.0.0.3"},
		{name: "an upgrade adds no server", hosts: []*Host{h(1, both("new")), h(2, running(agent, "old")), h(3, running(agent, "new"))}, status: testStatus(1),
			want: "h2: upgrade and restart the agent"},
		{name: "interrupted before the agent", hosts: []*Host{h(1, running(server, "new"), "agent_unfinished=yes")}, status: testStatus(1),
			want: "h1: install the agent at 10.0.0.1"},
		{name: "interrupted before the unit", hosts: []*Host{h(2), h(1, "server_unfinished=yes\nserver_cluster=c-1\nserver_member=server1")},
			want: "h1: install the server at 10.0.0.1"},
		{name: "upgrade order", hosts: []*Host{h(1, both("old")), h(2, running(server, "old")), h(3, running(server, "old"), "server_running=")}, status: testStatus(3, 3),
			want: "h3: start the server; h2: upgrade and restart the server; h1: upgrade and restart the server; h1: upgrade and restart the agent"},
		{name: "quorum", hosts: []*Host{h(1, both("old"))}, status: testStatus(3, 3),
			want: "the server at 10.0.0.3:7300 is unreachable, so restarting another server could cost the cluster its quorum; nothing was changed (hint: start that server, or remove it with: llmos server rm server3)"},
		{name: "new package", hosts: []*Host{h(1, running(server, "old"), "binary=/usr/bin/llmos\nbinary_sum=new")}, status: testStatus(1),
			want: "h1: upgrade and restart the server"},
		{name: "old package", hosts: []*Host{h(1, "binary=/usr/bin/llmos\nbinary_sum=old\nversion=0.2.0")},
			want: "h1: llmos 0.2.0 is installed in /usr/bin/llmos and differs from the binary to install; setup does not replace the files of a package (hint: install the package of the same release on the host, and run this command again to restart the daemons in order)"},
		{name: "no server listed", hosts: []*Host{h(2, running(agent, "new")), h(3)},
			want: "the hosts belong to cluster c-1, but none of them runs a server; nothing was changed (hint: also list a server host of that cluster)"},
		{name: "port in use", hosts: []*Host{h(1, "agent_port=tcp LISTEN")},
			want: "h1: the agent needs port 7301, but another process listens there (hint: to find the process, run on the host: ss -lntup sport = :7301)"},
		{name: "all problems", hosts: []*Host{{Target: Target{Name: "a"}, Err: errors.New("down")}, {Target: Target{Name: "b"}, Err: errors.New("down")}, h(3, "arch=riscv64")},
			want: "a: down\nb: down\nh3: the host's architecture is riscv64, but llmos runs only on amd64 and arm64 (hint: remove the host from the list)"},
		{name: "too many servers", hosts: []*Host{h(1), h(1)}, options: Options{Servers: 3},
			want: "--servers is 3, but only 1 host can run a server (hint: list more hosts, or lower --servers)"},
		{name: "clock", hosts: []*Host{h(1, both("new")), h(2, both("new"), "time=600"), h(3, both("new"))}, status: testStatus(3),
			want: "the clocks of h2 and h3 differ by 10m0s; synchronize the clocks with NTP"},
	} {
		c.options.Binaries = []Binary{{arch: "amd64", sum: "new"}}
		var got []string
		if p, err := makePlan(c.hosts, c.status, nil, c.options); err != nil {
			got = []string{err.Error()}
		} else {
			for _, s := range p.Steps {
				got = append(got, s.String())
			}
			got = append(got, p.Warnings...)
		}
		if text := strings.Join(got, "; "); text != c.want {
			t.Errorf("%s: the plan is\n%s\nwant\n%s", c.name, text, c.want)
		}
	}
}

func TestOnlyReleaseVersionsAreOrdered(t *testing.T) {
	ordered := []string{"0.1.999+g4e47a29", "0.1.2105+g1234567", "0.10.0+2950.g4e47a29.dirty", "0.10.0+2951.g1234567",
		"0.11.0+0.g1234567", "v1.1.0", "1.2.0+9.gffffff", "1.2.0+15.g4e47a29", "1.10.0"}
	for i, a := range ordered {
		for j, b := range ordered {
			if isOlder(a, b) != (i < j) {
				t.Errorf("isOlder(%s, %s) = %t", a, b, i >= j)
			}
		}
		if isOlder(a, "12345678") || isOlder("unknown", a) {
			t.Errorf("%s is ordered against a development build", a)
		}
	}
	for _, uncounted := range []string{"0.10.0", "0.10.0+0.g4e47a29"} { // from a source archive and a shallow clone
		if counted := "0.10.0+2950.g1234567"; isOlder(uncounted, counted) || isOlder(counted, uncounted) {
			t.Errorf("%s is ordered against %s, want an unknown order", uncounted, counted)
		}
	}
}
