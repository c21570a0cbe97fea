package networks

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/wait"
)

const (
	plainNIC = "nic eth0 br0 10.77.0.1$N/24\n"
	// localBridge has the same address on every host, like the bridge of Docker Compose.
	localBridge = "ip -n host$N link add br-3f2a type veth peer name inner; ip -n host$N addr add 172.18.0.1/16 dev br-3f2a\n" +
		"ip -n host$N link set inner addrgenmode none up; ip -n host$N link set br-3f2a up\n"
	routedLoopback = "ip -n host$N addr add 10.99.0.$N/32 dev lo; ip route add 10.99.0.$N via 10.77.0.1$N\n" +
		"for n in 1 2 3; do [ $n = $N ] || ip -n host$N route add 10.99.0.$n via 10.77.0.1$n; done\n"
)

var layouts = []layout{
	{name: "plain", setup: plainNIC, chosen: "10.77.0.0/24"},
	{name: "extra bridge", setup: localBridge + plainNIC, chosen: "10.77.0.0/24"},
	{name: "address on lo", setup: localBridge + plainNIC + routedLoopback, agentIP: "10.99.0.$N", chosen: "10.77.0.0/24"},
	{name: "secondary address", setup: "nic eth0 br0 10.77.0.2$N/24 10.77.0.1$N/24", chosen: "10.77.0.0/24"},
	{name: "IPv6", setup: plainNIC + "nic eth1 br1 fd88::$N/64", taskNetwork: "eth1", chosen: "fd88::/64"},
	{name: "IPv6 beside IPv4", setup: plainNIC + "nic eth1 br1 192.168.$N.1/24 fd88::$N/64", taskNetwork: "fd88::/64", chosen: "fd88::/64"},
	{name: "unlike names", setup: "nic ens$N br0 10.77.0.1$N/24", chosen: "10.77.0.0/24"},
	{name: "nccl.conf", setup: plainNIC + "nic eth1 br1 10.88.0.$N/24", ncclConf: "NCCL_SOCKET_IFNAME=eth1", chosen: "10.88.0.0/24"},
}

const (
	listenCommand = "command: python3 $DIR/listen.py $DIR/$NAME\n"
	twoNodes      = "count: 2\none_per_node: true\nresources: {gpus: 1}\n"
	twoNodeStep   = "--nodes 2 --ntasks-per-node 1 --gpus-per-node 1 --output /dev/null"
)

// taskKind starts the given number of listeners, each on its own node. In the texts, $NAME is the job's name.
type taskKind struct {
	name      string
	listeners int
	jobFile   string
	script    string // a batch script, instead of jobFile
}

var taskKinds = []taskKind{
	{name: "rank", listeners: 2, jobFile: listenCommand + twoNodes},
	{name: "single", listeners: 1, jobFile: listenCommand + "resources: {gpus: 1}"},
	{name: "replica", listeners: 1, jobFile: listenCommand + "resources: {gpus: 1}\nservice: {replicas: 1}"},
	{name: "spare", listeners: 1, jobFile: "command: [python3, $DIR/spare.py, $DIR/$NAME]\non_failure: replace\nspares: 1\nretries: 1\ncount: 2\nresources: {gpus: 4}"},
	{name: "container", listeners: 2, jobFile: listenCommand + twoNodes + "image: $IMAGE\nmounts: [$DIR, '/usr:/usr:ro', '/etc/alternatives:/etc/alternatives:ro']"},
	{name: "step", listeners: 2, script: "srun python3 $DIR/listen.py $DIR/$NAME"},
	{name: "successor", listeners: 2, script: "sbatch -J $NAME " + twoNodeStep + " --wrap 'srun python3 $DIR/listen.py $DIR/$NAME'"},
}

// report is the output of testdata/listen.py.
type report struct {
	Node, HostID, ConfFile string
	Listeners              []struct {
		IP   netip.Addr
		Port int
	}
}

func TestEveryKindOfTaskListensOnTheChosenNetwork(t *testing.T) {
	python := os.Getenv("LLMOS_TEST_TORCH_PYTHON")
	if python == "" {
		t.Skip("make e2e-networks installs PyTorch and Apptainer, and runs this test")
	}
	image := fixture.UseRealApptainer(t)
	for _, l := range layouts {
		t.Run(l.name, func(t *testing.T) {
			c := startCluster(t, l)
			for _, kind := range taskKinds {
				c.checkKind(t, l, kind, image)
			}
			c.submit("name: gloo\nuser: root\ncommand: " + python + " $DIR/all_reduce.py\n" + twoNodes)
			c.WaitForLog("gloo", "sum 3")
		})
	}
}

func (c *testCluster) checkKind(t *testing.T, l layout, kind taskKind, image string) {
	expand := strings.NewReplacer("$NAME", kind.name, "$IMAGE", image, "$DIR", c.dir).Replace
	if kind.script == "" {
		c.submit("name: " + kind.name + "\n" + expand(kind.jobFile))
	} else {
		args := strings.Fields("sbatch --uid nobody --chdir " + c.dir + " -J " + kind.name + " " + twoNodeStep + " --wrap")
		c.MustRun(append(args, expand(kind.script))...)
	}
	reports := c.waitForReports(t, kind)
	for _, r := range reports {
		if len(r.Listeners) == 0 {
			t.Errorf("%s on %s: NCCL finds no interface", kind.name, r.Node)
		}
		for _, at := range r.Listeners {
			if !netip.MustParsePrefix(l.chosen).Contains(at.IP) {
				t.Errorf("%s on %s: NCCL listens on %s, want an address in %s", kind.name, r.Node, at.IP, l.chosen)
			}
			for i := range hostCount {
				connect := append(onHost(i), "timeout", "30", "bash", "-c", fmt.Sprintf("</dev/tcp/%s/%d", at.IP, at.Port))
				if out, err := exec.Command(connect[0], connect[1:]...).CombinedOutput(); err != nil {
					t.Errorf("%s on %s: host %d cannot connect to %v: %v: %s", kind.name, r.Node, i+1, at, err, out)
				}
			}
		}
	}
	if len(reports) == 2 && (reports[0].HostID == reports[1].HostID || reports[0].ConfFile != reports[1].ConfFile) {
		t.Errorf("%s: the tasks report %+v, want different host IDs in files with one path", kind.name, reports)
	}
	c.MustRun("stop", kind.name)
}

func (c *testCluster) waitForReports(t *testing.T, kind taskKind) []report {
	var paths []string
	wait.NoError(t, func() error {
		if paths, _ = filepath.Glob(filepath.Join(c.dir, kind.name+"-*.json")); len(paths) < kind.listeners {
			why, _ := c.Run(c.Ctx, "why", kind.name)
			return fmt.Errorf("%s has the reports %q, want %d: %s", kind.name, paths, kind.listeners, why)
		}
		return nil
	})
	reports := make([]report, len(paths))
	for i, path := range paths {
		text, err := os.ReadFile(path)
		c.Must(err)
		c.Must(json.Unmarshal(text, &reports[i]))
	}
	return reports
}

func TestSuccessorOfABatchJobUsesTheInterfacesOfItsOwnNodes(t *testing.T) {
	l := layout{setup: localBridge + "nic ens$N br0 10.77.0.1$N/24", chosen: "10.77.0.0/24"}
	startCluster(t, l).checkKind(t, l, taskKinds[len(taskKinds)-1], "")
}

func TestClosedQueueReachesTheAddressThatNCCLUses(t *testing.T) {
	c := startCluster(t, layout{setup: plainNIC + routedLoopback, agentIP: "10.99.0.$N"})
	c.MustRun("queue", "set", "default", "--network", "none")
	// The policy fails a connection with EPERM, so a refusal comes from the other host.
	c.submit("name: train\ncount: 3\none_per_node: true\ncommand: for n in 1 2 3; do bash -c \"</dev/tcp/10.77.0.1$n/1\" 2>&1; done; echo tried; sleep 600")
	wait.For(t, "the output of all ranks", func() bool { return strings.Count(c.WaitForLog("train", "tried"), "tried") == hostCount })
	if log := c.MustRun("logs", "train"); strings.Contains(log, "not permitted") || !strings.Contains(log, "refused") {
		t.Errorf("the ranks printed %s, want only refused connections", log)
	}
}

func TestUnusableAddressIsReported(t *testing.T) {
	const problem = "NCCL cannot use 10.77.0.11, because it takes only the first address of eth0"
	c := startCluster(t, layout{setup: "nic eth0 br0 192.168.$N.1/24 10.77.0.1$N/24"})
	c.WaitForOutput(problem+"; start the agent with --task-network", "nodes")
	c.submit("name: train\ncount: 3\none_per_node: true\ncommand: sleep 600")
	c.WaitForOutput("warning: on agent1: "+problem, "why", "train")
	c.WaitForOutput("network on agent1, agent2, agent3: interface eth0, from the agent's address; no RDMA devices", "why", "train")

	check := append(onHost(0), c.LLMOS(), "agent", "--check", "-o", "json", "--data-dir", t.TempDir(), "--listen", "10.77.0.11:7311")
	if out, _ := exec.Command(check[0], check[1:]...).CombinedOutput(); !strings.Contains(string(out), problem) { // other checks may fail
		t.Errorf("llmos agent --check printed %s, want %q", out, problem)
	}
}

func TestClosedQueueReachesTheInterfaceThatAJobSelects(t *testing.T) {
	c := startCluster(t, layout{setup: plainNIC + "nic eth1 br1 10.88.0.$N/24"})
	c.MustRun("queue", "set", "default", "--network", "none")
	const connect = "command: for n in 1 2 3; do bash -c \"</dev/tcp/10.88.0.$n/1\" 2>&1; done; echo tried; sleep 600\n"
	const threeNodes = "count: 3\none_per_node: true\nresources: {gpus: 1}\n"
	c.submit("name: default\n" + threeNodes + connect)
	c.submit("name: own\nenv: {NCCL_SOCKET_IFNAME: eth1}\n" + threeNodes + connect)
	for job, want := range map[string]string{"default": "Operation not permitted", "own": "Connection refused"} {
		wait.For(t, "the output of all ranks", func() bool { return strings.Count(c.WaitForLog(job, "tried"), "tried") == hostCount })
		if log := c.MustRun("logs", job); strings.Count(log, "/1: "+want) != hostCount*hostCount {
			t.Errorf("job %s printed %s, want %q for every connection", job, log, want)
		}
	}
}

func TestWhyShowsWhatTheSettingOfAJobSelects(t *testing.T) {
	c := startCluster(t, layout{setup: localBridge + plainNIC})
	c.submit("name: train\nenv: {NCCL_SOCKET_IFNAME: ^lo}\ncommand: sleep 600\n" + twoNodes)
	c.WaitForOutput("the job lets NCCL use br-3f2a (172.18.0.1), which other hosts cannot reach", "why", "train")
	c.WaitForOutput("interface br-3f2a, eth0, from the job", "why", "train")
}

func TestSlurmScriptThatSelectsAnInterfaceLosesTheNodesFamily(t *testing.T) {
	l := layout{setup: plainNIC + "nic eth1 br1 192.168.$N.1/24 fd88::$N/64", taskNetwork: "fd88::/64", chosen: "10.77.0.0/24"}
	kind := taskKind{name: "step", listeners: 2, script: "NCCL_SOCKET_IFNAME=eth0 srun python3 $DIR/listen.py $DIR/$NAME"}
	startCluster(t, l).checkKind(t, l, kind, "")
}
