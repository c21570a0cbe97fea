package sites

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/rig/wires"
)

// The servers and the reachable agent use the addresses of br0. Site N has the router rN, and the hosts sN1 and
// sN2. Both sites use the same private subnet. The hosts f1 and f2 have slow links without a router.
const networkScript = `ip link add br0 type bridge; ip link set br0 address 02:00:00:00:00:01 up
for i in 1 2 3 4; do ip addr add 10.77.0.$i/24 dev br0; done
slow='root tbf rate 20mbit burst 32k latency 200ms'
attach() {
	ip netns add $1; ip link add v$1 type veth peer name eth0 netns $1; ip link set v$1 master br0 up
	ip -n $1 addr add $2/24 dev eth0; ip -n $1 link set eth0 up; ip -n $1 link set lo up
	tc qdisc add dev v$1 $slow; tc -n $1 qdisc add dev eth0 $slow
	ip link set v$1 gso_max_segs 1; ip -n $1 link set eth0 gso_max_segs 1 # counts the headers of every packet
}
attach f1 10.77.0.11; attach f2 10.77.0.12
for n in 0 1; do
	attach r$n 10.77.0.10$n
	ip -n r$n link add lan type bridge; ip -n r$n addr add 192.168.1.1/24 dev lan; ip -n r$n link set lan up
	nsenter --net=/run/netns/r$n sh -ec 'echo 1 >/proc/sys/net/ipv4/ip_forward
		nft "add table nat; add chain nat out { type nat hook postrouting priority 100; }; add rule nat out oifname eth0 masquerade"'
	for i in 1 2; do
		h=s$n$i; ip netns add $h; ip -n r$n link add p$i type veth peer name eth0 netns $h; ip -n r$n link set p$i master lan up
		ip -n $h addr add 192.168.1.1$i/24 dev eth0; ip -n $h link set eth0 up; ip -n $h link set lo up
		ip -n $h route add default via 192.168.1.1
	done
done`

const removeNetworkScript = `for h in f1 f2 r0 r1; do ip link del v$h; done; ip link del br0
for h in f1 f2 r0 r1 s01 s02 s11 s12; do ip netns del $h; done`

// natSites is the job file's part that runs one index in each site.
const natSites = "array: 2, count: 2, one_per_node: true, within: zone, lost_after: 10m"

// natCluster has three servers and one agent that accept connections, and two sites behind NAT routers.
type natCluster struct{ *testCluster }

// requireNetwork creates the hosts, and returns the Python with PyTorch 2.
func requireNetwork(t *testing.T) (python string) {
	environment := os.Getenv("LLMOS_TEST_TORCH")
	if environment == "" || os.Getppid() != 1 { // test/isolate keeps the changes from the host
		t.Skip("run make e2e-sites")
	}
	runScript(t, "mkdir -p /run/netns; mountpoint -q /run/netns || mount -t tmpfs tmpfs /run/netns; "+networkScript)
	t.Cleanup(func() { runScript(t, removeNetworkScript) })
	return filepath.Join(environment, "bin/python")
}

// agentArgs returns the flags of an agent. A task needs 2Gi of memory.
func agentArgs(zone, memory string) []string {
	return []string{"--user", "root", "--cpu", "8", "--memory", memory, "--label", "zone=" + zone}
}

func startNATCluster(t *testing.T) natCluster {
	python := requireNetwork(t)
	cfg := rig.Config{Servers: 3, Agents: 5}
	cfg.Host = func(kind string, i int) ([]string, string) {
		if kind == "server" {
			return nil, fmt.Sprint("10.77.0.", i+2)
		}
		if i == 4 {
			return nil, "10.77.0.1"
		}
		return wires.CommandPrefix(fmt.Sprintf("s%d%d", i/2, i%2+1)), fmt.Sprint("192.168.1.1", i%2+1)
	}
	cfg.AgentArgs = func(i int) []string {
		if i == 4 {
			return agentArgs("hub", "8Gi")
		}
		return agentArgs(fmt.Sprint("site", i/2), "2Gi")
	}
	return natCluster{startCluster(t, python, cfg, 40*time.Minute)}
}

func startClusterWithSlowLinks(t *testing.T) *testCluster {
	python := requireNetwork(t)
	cfg := rig.Config{Servers: 1, Agents: 2}
	cfg.Host = func(kind string, i int) ([]string, string) {
		if kind == "server" {
			return nil, "10.77.0.1"
		}
		return wires.CommandPrefix(fmt.Sprint("f", i+1)), fmt.Sprint("10.77.0.1", i+1)
	}
	cfg.AgentArgs = func(int) []string { return agentArgs("flat", "2Gi") }
	return startCluster(t, python, cfg, 40*time.Minute)
}

// submitSites runs a script in both sites. fields has further fields of the job file.
func (c natCluster) submitSites(fields, script string, args ...string) string {
	c.T.Helper()
	return c.submit(natSites+", "+fields, script, args...)
}

// routerOf returns the number of the router behind which a job runs.
func (c natCluster) routerOf(job string) int {
	c.T.Helper()
	task := c.WaitForJob(job, "tasks", func(v *pb.JobView) bool { return len(v.Tasks) > 0 }).Tasks[0]
	return slices.IndexFunc(c.Agents, func(agent *rig.Process) bool { return agent.HasTask(task.Id) }) / 2
}

// cutOff drops all packets on a router's link until heal is called.
func (c natCluster) cutOff(router int) (heal func()) {
	nft := fmt.Sprintf("nsenter --net=/run/netns/r%d nft ", router)
	runScript(c.T, nft+`'add table cut; add chain cut through { type filter hook forward priority 0; policy drop; }
		add rule cut through iifname lan oifname lan accept'`)
	return func() { runScript(c.T, nft+"delete table cut") }
}

// linkBytes returns the bytes that a router's link has carried in both directions, with all headers.
func (c natCluster) linkBytes(router int) int64 {
	received, sent, err := wires.Counters(os.Getpid(), fmt.Sprint("vr", router))
	c.Must(err)
	return received + sent
}

// storedBytes returns the size of the content on all agents.
func (c natCluster) storedBytes() (total int64) {
	for _, agent := range c.Agents {
		_ = filepath.WalkDir(filepath.Join(agent.DataDir, "checkpoints/objects"), func(path string, e fs.DirEntry, err error) error {
			if err != nil || !e.Type().IsRegular() || e.Name() == "manifest" {
				return nil // the agent deletes files during the walk
			}
			if info, err := e.Info(); err == nil {
				total += info.Size()
			}
			return nil
		})
	}
	return total
}
