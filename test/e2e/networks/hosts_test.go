// Package networks runs tasks on hosts whose networks differ from the simplest case.
package networks

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/rig/wires"
)

const hostCount = 3

// layout describes the network of each host. In its texts, $N is the number of a host, from 1. The bridge
// br0 has the server at 10.77.0.1, and br1 is a second network.
type layout struct {
	name        string
	setup       string // a script for each host; `nic NAME BRIDGE ADDRESS...` adds an interface
	agentIP     string // by default, 10.77.0.1$N
	taskNetwork string
	ncclConf    string
	chosen      string // the prefix on which NCCL must listen
}

const hostScript = `ip netns add host$N; ip -n host$N link set lo up
nic() {
	ip link add v$N$2 type veth peer name $1 netns host$N; ip link set v$N$2 master $2 up; ip -n host$N link set $1 up
	for a in "${@:3}"; do ip -n host$N addr add $a dev $1 $([[ $a != *:* ]] || echo nodad); done
}
`

func runScript(t *testing.T, script string) {
	t.Helper()
	if out, err := exec.Command("bash", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

func forHost(text string, i int) string { return strings.ReplaceAll(text, "$N", strconv.Itoa(i+1)) }

func onHost(i int) []string { return wires.CommandPrefix(forHost("host$N", i)) }

// testCluster is a cluster whose tasks run as nobody, and can write to dir.
type testCluster struct {
	*fixture.Cluster
	dir string
}

func startCluster(t *testing.T, l layout) *testCluster {
	if testing.Short() || os.Getppid() != 1 { // test/isolate keeps the changes from the host
		t.Skip("needs root and test/isolate")
	}
	dir := t.TempDir()
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil {
		t.Fatal(err)
	}
	runScript(t, "chmod 777 "+dir+"; cp testdata/*.py "+dir)
	buildHosts(t, l)
	cfg := rig.Config{Dir: t.TempDir(), Servers: 1, Agents: hostCount, Devices: "4xH100-80GB", CopyBinaries: true}
	cfg.ServerArgs = func(int) []string { return []string{"--gateway", "10.77.0.1:7380"} }
	cfg.Host = func(kind string, i int) ([]string, string) {
		switch {
		case kind == "server":
			return nil, "10.77.0.1"
		case l.agentIP != "":
			return onHost(i), forHost(l.agentIP, i)
		}
		return onHost(i), forHost("10.77.0.1$N", i)
	}
	cfg.AgentArgs = func(int) []string {
		return []string{"--cpu", "16", "--user", "nobody", "--task-network=" + l.taskNetwork,
			"--allow-mount", dir, "--allow-mount", "/usr:ro", "--allow-mount", "/etc/alternatives:ro"}
	}
	return &testCluster{fixture.Start(t, cfg), dir}
}

func buildHosts(t *testing.T, l layout) {
	runScript(t, "for b in br0 br1; do ip link add $b type bridge; ip link set $b up; done; ip addr add 10.77.0.1/24 dev br0")
	t.Cleanup(func() {
		runScript(t, "for v in $(ip -br link show type veth | cut -d@ -f1); do ip link del $v; done; ip -all netns del; ip link del br0; ip link del br1")
	})
	for i := range hostCount {
		runScript(t, forHost(hostScript+l.setup, i))
	}
	if l.ncclConf == "" {
		return
	}
	layers := t.TempDir()
	runScript(t, "cd "+layers+"; mount -t tmpfs tmpfs .; cd $PWD; mkdir upper work; "+
		"mount -t overlay overlay -o lowerdir=/etc,upperdir=upper,workdir=work /etc; echo "+l.ncclConf+" >/etc/nccl.conf")
	t.Cleanup(func() { runScript(t, "umount -l /etc "+layers) })
}

// submit runs a job file in which $DIR stands for the cluster's directory.
func (c *testCluster) submit(job string) {
	path := filepath.Join(c.T.TempDir(), "job.yaml")
	c.Must(os.WriteFile(path, []byte("workdir: "+c.dir+"\n"+strings.ReplaceAll(job, "$DIR", c.dir)), 0o644))
	c.MustRun("run", path)
}
