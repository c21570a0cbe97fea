package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/exec/cgroup"
	"llmos/test/harness/rig"
	"llmos/test/harness/rig/wires"
)

// TestJobWithoutNetworkFollowsItsReplica checks that a running job in a queue with `network: none`
// reaches only the current host of its replica. The nodes have the addresses 192.0.2.1 to 192.0.2.3
// in a private network namespace. The probe connects a UDP socket, which sends no packets.
func TestJobWithoutNetworkFollowsItsReplica(t *testing.T) {
	skipIfShort(t)
	if err := wires.CheckSupport(); err != nil {
		t.Skip("cannot create a network namespace: ", err)
	}
	if !cgroup.DetectHierarchies().CanRestrictEgress(cgroup.RootName) {
		t.Skip("this host cannot restrict the network access of tasks")
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	h := dualNICHost{t: t, name: fmt.Sprintf("llmos-peers-%d", os.Getpid()), bin: bin, dir: t.TempDir(), needsCgroups: true}
	must := func(cmd *exec.Cmd) {
		t.Helper()
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v: %s", cmd.Args, err, out)
		}
	}
	must(exec.Command("ip", "netns", "add", h.name))
	t.Cleanup(func() { _ = exec.Command("ip", "netns", "del", h.name).Run() })
	must(exec.Command("ip", "-n", h.name, "link", "set", "lo", "up"))
	for n := 1; n <= 3; n++ {
		must(exec.Command("ip", "-n", h.name, "link", "add", fmt.Sprint("eth", n), "up", "type", "bridge"))
		must(exec.Command("ip", "-n", h.name, "addr", "add", fmt.Sprintf("192.0.2.%d/32", n), "dev", fmt.Sprint("eth", n)))
	}
	waitFor := func(want string, args ...string) {
		t.Helper()
		h.waitForOutput(func(out []byte) bool { return strings.Contains(string(out), want) }, args...)
	}
	h.start("server", "--bootstrap", "--listen", "192.0.2.1:7300", "--gateway", "192.0.2.1:7380",
		"--data-dir", filepath.Join(h.dir, "server"), "--client-dir", filepath.Join(h.dir, "client"))
	startAgent := func(n, gpus int) {
		name := fmt.Sprint("gpu-", n)
		token := h.waitForOutput(func(out []byte) bool { return len(out) > 0 }, "token", "create", "--role", "agent", "--quiet")
		h.start("agent", "--join", "192.0.2.1:7300", "--token", strings.TrimSpace(string(token)), "--name", name, "--listen", fmt.Sprintf("192.0.2.%d:7301", n),
			"--devices", fmt.Sprintf("%dxH100-80GB", gpus), "--user", "root", "--data-dir", filepath.Join(h.dir, name))
		waitFor(name, "nodes")
	}
	startAgent(1, 2)
	startAgent(2, 1)

	const probe = `printf "<"; for n in 1 2 3 4; do (exec 3<>/dev/udp/192.0.2.$n/9) 2>&1 | grep -q "not permitted" || printf $n; done; echo ">"`
	queues, job := filepath.Join(h.dir, "queues.yaml"), filepath.Join(h.dir, "job.yaml")
	for path, text := range map[string]string{
		queues: "queues: [{name: closed, network: none}]",
		job: fmt.Sprintf(`{name: rl, queue: closed, command: [bash, -c, %q], resources: {gpus: 2}, services: [
  {name: rollout, command: [bash, -c, %q], resources: {gpus: 1}, service: {replicas: 1, health: /}}]}`,
			probe+"; exec sleep 600", "exec timeout 600 python3 -m http.server $LLMOS_PORT_HTTP"),
	} {
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	must(h.command("queue", "apply", queues))
	run := h.command("run", job)
	run.Dir = t.TempDir()
	must(run)
	waitFor("<12>", "logs", "rl")

	startAgent(3, 1)
	must(h.command("drain", "gpu-2", "--now"))
	waitFor("<13>", "exec", "-n", "rl", "--", "bash", "-c", probe)

	must(h.command("drain", "gpu-3", "--now"))
	waitFor("<1>", "exec", "-n", "rl", "--", "bash", "-c", probe)

	must(h.command("stop", "rl"))
	h.waitForOutput(func(out []byte) bool { return !strings.Contains(string(out), "rl") }, "ps")
}
