package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/harness/rig/wires"
	"llmos/test/harness/wait"
)

// dualNICHost is a simulated host with two network interfaces. The first has the same address on
// every host and is not connected. The second connects the hosts.
type dualNICHost struct {
	t    *testing.T
	name string // name of the host's network namespace
	bin  string
	dir  string

	needsCgroups bool // `ip netns exec` mounts a new /sys, which hides the cgroups
}

func (h dualNICHost) command(args ...string) *exec.Cmd {
	argv := []string{"ip", "netns", "exec", h.name}
	if h.needsCgroups {
		argv = []string{"nsenter", "--net=/run/netns/" + h.name}
	}
	argv = append(argv, filepath.Join(h.bin, "llmos"))
	cmd := exec.CommandContext(h.t.Context(), argv[0], append(argv[1:], args...)...)
	cmd.Env = append(os.Environ(), "LLMOS_CLIENT_DIR="+filepath.Join(h.dir, "client"))
	return cmd
}

// start runs a process on the host until the test ends, and returns the buffer that receives its
// log.
func (h dualNICHost) start(args ...string) *bytes.Buffer {
	h.t.Helper()
	log, cmd := &bytes.Buffer{}, h.command(args...)
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return log
}

// waitForOutput repeats a command on the host until its output satisfies ok.
func (h dualNICHost) waitForOutput(ok func(response []byte) bool, args ...string) []byte {
	h.t.Helper()
	var output []byte
	wait.NoError(h.t, func() (err error) {
		output, err = h.command(args...).Output()
		if err != nil || !ok(output) {
			return fmt.Errorf("llmos %s printed %q with error %v, want matching output", strings.Join(args, " "), output, err)
		}
		return nil
	})
	return output
}

// TestMultiNICAgentAdvertisesRoutableIP checks that an agent started with only --join advertises
// the address of the interface that reaches its servers.
func TestMultiNICAgentAdvertisesRoutableIP(t *testing.T) {
	skipIfShort(t)
	if err := wires.CheckSupport(); err != nil {
		t.Skip("cannot simulate hosts with two network interfaces: ", err)
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	ip := func(args string) {
		t.Helper()
		if out, err := exec.CommandContext(t.Context(), "ip", strings.Fields(args)...).CombinedOutput(); err != nil {
			t.Fatalf("ip %s: %v: %s", args, err, out)
		}
	}
	var hosts []dualNICHost
	for i := range 2 {
		h := dualNICHost{t: t, name: fmt.Sprintf("llmos-%d-%d", os.Getpid(), i), bin: bin, dir: t.TempDir()}
		ip("netns add " + h.name)
		t.Cleanup(func() { _ = exec.Command("ip", "netns", "del", h.name).Run() })
		hosts = append(hosts, h)
		ip("-n " + h.name + " link set lo up")
		ip("-n " + h.name + " link add eth0 type veth peer name nowhere")
		ip("-n " + h.name + " link set nowhere up")
		ip("-n " + h.name + " addr add 10.0.2.15/24 dev eth0")
		ip("-n " + h.name + " link set eth0 up")
		ip("-n " + h.name + " route add default via 10.0.2.2")
	}
	ip("-n " + hosts[0].name + " link add eth1 type veth peer name eth1 netns " + hosts[1].name)
	for i, h := range hosts {
		ip(fmt.Sprintf("-n %s addr add 192.168.56.1%d/24 dev eth1", h.name, i+1))
		ip("-n " + h.name + " link set eth1 up")
	}
	hosts[0].start("server", "--bootstrap", "--listen", "192.168.56.11:7300", "--gateway", "none", "--timing", "fast",
		"--data-dir", filepath.Join(hosts[0].dir, "server"), "--client-dir", filepath.Join(hosts[0].dir, "client"))
	token := hosts[0].waitForOutput(func(a []byte) bool { return len(a) > 0 }, "token", "create", "--role", "agent", "--quiet")
	log := hosts[1].start("agent", "--join", "192.168.56.11:7300", "--token", strings.TrimSpace(string(token)), "--name", "gpu-2",
		"--devices", "none", "--timing", "fast", "--data-dir", filepath.Join(hosts[1].dir, "agent"))
	response := hosts[0].waitForOutput(func(a []byte) bool { return bytes.Contains(a, []byte("gpu-2")) }, "nodes", "-o", "json")
	var nodes struct {
		Nodes []struct {
			Node struct{ Addr, Unreached string }
		}
	}
	if err := json.Unmarshal(response, &nodes); err != nil {
		t.Fatal(err)
	}
	if n := nodes.Nodes[0].Node; n.Addr != "192.168.56.12:7301" || n.Unreached != "" {
		t.Errorf("the node has the address %s (reachability error: %q), want the reachable address 192.168.56.12:7301; agent log: %s", n.Addr, n.Unreached, log)
	}
}
