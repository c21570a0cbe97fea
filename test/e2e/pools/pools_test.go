// Package pools tests node pools with real servers and the example in deploy/pools.
package pools

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// recorder wraps the example. It records each call, and holds a call while the file hold-ACTION exists.
const recorder = `#!/bin/sh
dir=$(dirname "$0")
echo "$LLMOS_POOL_HOST" >> "$dir/$1.log"
while [ -e "$dir/hold-$1" ]; do sleep 0.05; done
PATH=$BIN:$PATH exec "$EXAMPLE" "$@"
`

type poolCluster struct {
	*fixture.Cluster
	t               *testing.T
	commands, hosts string
	metrics         string // address of the first server's metrics
}

// start starts servers and one permanent agent without GPUs.
func start(t *testing.T, servers int) *poolCluster {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	c := &poolCluster{t: t, metrics: fixture.FreeAddr(t), commands: t.TempDir(), hosts: filepath.Join(t.TempDir(), "hosts")}
	t.Cleanup(c.killHosts)
	c.Cluster = fixture.Start(t, rig.Config{Servers: servers, Agents: 1, Devices: "none", ExtraServerArgs: []string{"--pool-commands", c.commands},
		ServerArgs: func(i int) []string {
			return []string{"--gateway", "none", "--metrics", map[bool]string{true: c.metrics}[i == 0]}
		}})
	example, err := filepath.Abs("../../../deploy/pools/local")
	c.Must(err)
	c.write("local", strings.NewReplacer("$BIN", c.Bin, "$EXAMPLE", example).Replace(recorder))
	return c
}

func (c *poolCluster) write(name, text string) {
	c.Must(os.WriteFile(filepath.Join(c.commands, name), []byte(text), 0o755))
}

func (c *poolCluster) remove(name string) { c.Must(os.Remove(filepath.Join(c.commands, name))) }

// calls returns the host of each call of an action.
func (c *poolCluster) calls(action string) []string {
	log, _ := os.ReadFile(filepath.Join(c.commands, action+".log"))
	return slices.Sorted(slices.Values(strings.Fields(string(log))))
}

func (c *poolCluster) existingHosts() []string {
	paths, _ := filepath.Glob(c.hosts + "/[a-z]*/pid")
	return paths
}

func (c *poolCluster) killHosts() {
	for _, path := range c.existingHosts() {
		var pid int
		if text, _ := os.ReadFile(path); json.Unmarshal(text, &pid) == nil {
			_ = syscall.Kill(-pid, syscall.SIGKILL)
		}
	}
}

func (c *poolCluster) setPool(flags ...string) {
	c.MustRun(append([]string{"pool", "set", "gpu", "--gpus", "1", "--gpu-model", "H100-80GB", "--cpu", "2", "--memory", "4GiB", "--idle-timeout", "1s",
		"--create", "local create " + c.hosts + " --devices 1xH100-80GB", "--delete", "local delete " + c.hosts}, flags...)...)
}

// waitForHosts waits until the pool has n hosts, all with the given status.
func (c *poolCluster) waitForHosts(n int, status string) {
	c.t.Helper()
	wait.NoError(c.t, func() error {
		resp, err := pb.NewClusterServiceClient(c.API).ListPools(c.Ctx, &pb.ListPoolsRequest{})
		if err != nil {
			return err
		}
		p := resp.Pools[0]
		if len(p.Hosts) != n || slices.ContainsFunc(p.Hosts, func(h *pb.PoolHostView) bool { return h.Status != status }) {
			return fmt.Errorf("the pool is %v, want %d hosts with the status %q", p, n, status)
		}
		return nil
	})
}

func (c *poolCluster) killLeader() {
	leader, err := c.Leader(c.Ctx)
	c.Must(err)
	leader.Kill()
	c.Must(c.WaitLeader(c.Ctx))
	c.Must(leader.Start())
}

const gang = `name: train
count: 8
resources: {gpus: 1, cpu: 100m}
checkpoint: {copies: 1}
command:
  - sh
  - -c
  - |
    while [ $RANK = 0 ] && [ -e %s/hold-rank ]; do sleep 0.05; done
    d=$LLMOS_CHECKPOINT_DIR
    mkdir $d/.new; echo "saved by $RANK" > $d/.new/state; mv $d/.new $d/step-1; echo "rank $RANK is done"
`

func TestPoolGrowsAndShrinksThroughLeaderKills(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	c.write("hold-create", "")
	c.write("hold-delete", "")
	c.setPool("--max", "10")
	c.write("hold-rank", "")
	c.write("train.yaml", fmt.Sprintf(gang, c.commands))
	c.MustRun("run", filepath.Join(c.commands, "train.yaml"))

	wait.For(t, "8 create commands", func() bool { return len(c.calls("create")) == 8 })
	c.killLeader()
	c.WaitForOutput("needs new hosts from pool gpu", "why", "train")
	c.remove("hold-create")
	// Seven nodes are removed before rank 0 completes the step, so their parts survive only as copies.
	c.WaitForOutput("1 busy, 7 deleting", "pool", "ls")
	c.remove("hold-rank")
	c.WaitForJob("train", "success", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_SUCCEEDED })

	wait.For(t, "a delete command", func() bool { return len(c.calls("delete")) > 0 })
	c.killLeader()
	c.remove("hold-delete")
	c.waitForHosts(0, "")

	created := c.calls("create")
	if deleted := slices.Compact(c.calls("delete")); len(created) != 8 || !slices.Equal(created, deleted) || len(c.existingHosts()) > 0 {
		t.Errorf("created %q and deleted %q, and %q remain; want 8 hosts, each created once and deleted", created, deleted, c.existingHosts())
	}
	status, err := c.Status(c.Ctx)
	c.Must(err)
	if status.NodesTotal != 1 || status.InvariantFault != "" {
		t.Errorf("the cluster has %d nodes and the fault %q, want only the permanent node", status.NodesTotal, status.InvariantFault)
	}
	c.Must(c.WaitReady(c.Ctx))
	pulled := filepath.Join(t.TempDir(), "pulled")
	c.MustRun("checkpoints", "pull", "train", pulled)
	var saved []string
	c.Must(filepath.WalkDir(pulled, func(path string, e os.DirEntry, err error) error {
		if text, _ := os.ReadFile(path); err == nil && !e.IsDir() {
			saved = append(saved, string(text))
		}
		return err
	}))
	logs := c.MustRun("logs", "train")
	for rank := range 8 {
		if !slices.Contains(saved, fmt.Sprintf("saved by %d\n", rank)) || !strings.Contains(logs, fmt.Sprintf("rank %d is done", rank)) {
			t.Errorf("the checkpoint or the log of rank %d is lost; the checkpoint has %q, and the log is:\n%s", rank, saved, logs)
		}
	}
}

func TestHostWithFailingHealthCheckIsReported(t *testing.T) {
	c := start(t, 1)
	c.write("health", "#!/bin/sh\necho no scratch disk; exit 1\n")
	c.setPool("--min", "1", "--max", "1", "--idle-timeout", "1h", "--create", "local create "+c.hosts+" --devices 1xH100-80GB --health-check "+filepath.Join(c.commands, "health"))
	c.WaitForOutput("no scratch disk", "pool", "ls", "gpu")
	if text, err := readMetrics(c.metrics); !strings.Contains(text, `llmos_node_hook_failing{node="gpu-`) {
		t.Errorf("the metrics have no failing hook (error: %v):\n%s", err, text)
	}
	c.MustRun("pool", "rm", "gpu")
	c.WaitForOutput("no pools found", "pool", "ls")
}

func TestPoolKeepsMinimumAndIsRemoved(t *testing.T) {
	c := start(t, 1)
	c.setPool("--min", "1", "--max", "2", "--label", "zone=b")
	c.waitForHosts(1, "idle")
	if out := c.MustRun("run", "--follow", "--gpus", "1", "--where", "pool = gpu and zone = b", "--", "echo", "hello"); !strings.Contains(out, "hello") {
		t.Errorf("the job printed %q, want hello", out)
	}
	c.WaitForOutput("needs new hosts from pool gpu", "plan", "-n", "2", "--gpus", "1", "--", "true")
	c.MustRun("run", "--name", "wide", "-n", "3", "--gpus", "1", "--", "true")
	c.WaitForOutput("but the cluster has 2 (with pool gpu at its maximum of 2 hosts)", "why", "wide")
	c.WaitForOutput("gpu: 1 idle", "status")
	c.MustRun("pool", "rm", "gpu")
	c.WaitForOutput("no pools found", "pool", "ls")
	if created := c.calls("create"); len(created) != 1 || len(c.existingHosts()) > 0 {
		t.Errorf("created %q, and %q remain; want one host, and none for a gang that exceeds the maximum", created, c.existingHosts())
	}
}

// TestManualExampleRunsSlurmJobOnDevCluster follows the manual, and submits with sbatch while the pool is empty.
func TestManualExampleRunsSlurmJobOnDevCluster(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	hosts := &poolCluster{hosts: filepath.Join(dir, "hosts")}
	t.Cleanup(hosts.killHosts)
	llmos := func(args ...string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), filepath.Join(bin, "llmos"), args...)
		cmd.Env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"), "LLMOS_CLIENT_DIR="+filepath.Join(dir, "client"))
		return cmd
	}
	dev := llmos("dev", "--devices", "none", "--pool-commands", "../../../deploy/pools", "--data-dir", filepath.Join(dir, "dev"),
		"--listen", fixture.FreeAddr(t), "--agent-listen", fixture.FreeAddr(t), "--gateway", "none", "--console", "none")
	dev.Cancel = func() error { return dev.Process.Signal(syscall.SIGTERM) }
	if err := dev.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = dev.Wait() })
	run := func(args ...string) error {
		if out, err := llmos(args...).CombinedOutput(); err != nil {
			return fmt.Errorf("llmos %q: %w: %s", args, err, out)
		}
		return nil
	}
	wait.NoError(t, func() error {
		return run("pool", "set", "demo", "--max", "4", "--gpus", "2", "--gpu-model", "H100-80GB", "--cpu", "2", "--memory", "4GiB", "--label", "partition=cloud",
			"--create", "local create "+hosts.hosts+" --devices 2xH100-80GB", "--delete", "local delete "+hosts.hosts)
	})
	output := filepath.Join(dir, "out")
	if err := run("sbatch", "--wait", "--partition=cloud", "--nodes=2", "--gres=gpu:h100:2", "--output="+output, "--wrap", "echo $SLURM_JOB_NUM_NODES"); err != nil {
		t.Fatal(err)
	}
	if text, _ := os.ReadFile(output); string(text) != "2\n" || len(hosts.existingHosts()) != 2 {
		t.Errorf("the job printed %q on the hosts %q, want 2 nodes and 2 hosts", text, hosts.existingHosts())
	}
	if err := run("pool", "rm", "demo"); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the deletion of the hosts", func() bool { return len(hosts.existingHosts()) == 0 })
}

func TestFailingCommandsAreBoundedAndReported(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.write("bad", `#!/bin/sh
case $1 in
fail) echo "first line"; echo "quota exceeded for $LLMOS_POOL_TOKEN" >&2; exit 3;;
hang) echo waiting; sleep 600;;
print) yes;;
nothing) ;;
esac`)
	c.setPool("--max", "1", "--start-timeout", "2s", "--create", "bad fail")
	project := t.TempDir()
	c.Must(os.WriteFile(filepath.Join(project, "train.sh"), []byte("true\n"), 0o644))
	submit := c.Command(c.Ctx, "run", "--name", "train", "--gpus", "1", "--", "sh", "train.sh") // no host exists, so the code is uploaded
	submit.Dir = project
	c.Must(submit.Run())
	for action, want := range map[string]string{
		"fail":    "was not created: bad failed with exit status 3: quota exceeded for [token]",
		"hang":    "was not created: bad did not finish within 2s: waiting",
		"print":   "was not created: bad printed more than 16 MiB: y",
		"nothing": "did not join within 2s",
	} {
		c.MustRun("pool", "set", "gpu", "--create", "bad "+action)
		c.WaitForOutput(want, "status")
		c.WaitForOutput(want, "why", "train")
	}

	c.MustRun("pool", "set", "gpu", "--create", "bad fail", "--delete", "bad fail")
	c.WaitForOutput("was not deleted: bad failed with exit status 3", "pool", "ls", "gpu")
	c.waitForHosts(1, "deleting")
	wait.For(t, "the metrics of a failing pool", func() bool {
		text, _ := readMetrics(c.metrics)
		return strings.Contains(text, `llmos_pool_failing{pool="gpu"} 1`) && strings.Contains(text, `llmos_pool_hosts{pool="gpu",state="deleting"} 1`)
	})
	c.setPool("--start-timeout", "5m")
	c.WaitForOutput("EARLIER DELETE COMMAND", "pool", "ls", "gpu")
	c.MustRun("pool", "set", "gpu", "--delete", "local delete "+c.hosts, "--replaces", "bad fail")
	c.MustRun("wait", "train")
	c.waitForHosts(0, "")

	for flags, want := range map[string]string{
		"--create missing":              `--create: the leader has no executable file "missing" in its --pool-commands directory`,
		"--delete /bin/rm":              `--delete: invalid program name "/bin/rm"`,
		"--replaces bad":                "--replaces cannot be used without --delete",
		"--delete bad --replaces other": "no host of pool gpu has the delete command to replace",
		"--min 2":                       "--min: invalid minimum of 2 hosts",
		"--label pool=x":                "--label: the label pool cannot be set",
		"--idle-timeout 5ms":            "--idle-timeout: the timeout is out of range",
	} {
		if _, err := c.Run(c.Ctx, append([]string{"pool", "set", "gpu"}, strings.Fields(flags)...)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("llmos pool set gpu %s returned %v, want %q", flags, err, want)
		}
	}
}
