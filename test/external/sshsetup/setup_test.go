// Package sshsetup tests `llmos setup` on hosts with real sshd and systemd. Run it with
// `make e2e-ssh`.
package sshsetup

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"llmos/test/harness/wait"
)

var threeHosts = []string{"h1", "ann@192.0.2.2", "h3:2222"}

func with(args ...string) []string { return append(args, threeHosts...) }

func (l *lab) unchangedSince(before string) {
	l.Helper()
	if after := l.snapshot(); after != before {
		l.Fatalf("the hosts changed from\n%s\nto\n%s", before, after)
	}
}

// runJob runs a job on the given number of GPUs, one in each task, and returns its output.
func (l *lab) runJob(tasks string, flags ...string) string {
	l.Helper()
	return l.check(l.llmos(append(append([]string{"run"}, flags...), "--wait", "--tasks", tasks, "--gpus", "1", "--cpu", "0.1", "--code", "shared", "--workdir", "/", "--", "sh", "-c", "id -un")...), 0)
}

func TestBadInputIsReportedBeforeAnyChange(t *testing.T) {
	l := startLab(t)
	before := l.snapshot()

	binary, err := os.ReadFile(filepath.Join(l.bin, "old/llmos"))
	if err != nil {
		t.Fatal(err)
	}
	binary[18] = 183 // e_machine of arm64
	l.wants(l.setup(2, "--binary", l.write("llmos-arm64", string(binary)), "192.0.2.9", "ann@h1", "h2", "ann@h4", "nobody@h2"),
		"192.0.2.9: cannot connect with SSH", "ann@h1: the account is not root, and sudo is not installed", "h2: the host's architecture is amd64",
		"ann@h4: the account cannot use sudo", "nobody@h2: cannot connect with SSH", "Permission denied", "found 5 problems; nothing was changed")

	for password, hint := range map[string]string{"": "add --ask-sudo-password", "wrong": "check the sudo password"} {
		cmd := l.setupCommand([]string{"h1", "h3:2222"})
		if cmd.Stdin = strings.NewReader(password); password == "" {
			cmd.Args = append(cmd.Args, "--ask-sudo-password=false")
		}
		l.wants(l.check(cmd, 2), "h3:2222: the account cannot use sudo", hint, "found 1 problem")
	}

	otherKey := l.write("other_hosts", "192.0.2.1 "+l.sh(`cat "$1/key.pub"`, l.dir))
	l.wants(l.setup(2, "--ssh-option", "UserKnownHostsFile="+otherKey, "h1", "h2"), "h1: the SSH host key has changed", "h2: the SSH host key is unknown")

	l.on("h4", "mount -t tmpfs tmpfs /run/systemd")
	l.wants(l.setup(2, "h1", "h4"), "h4: the host does not run systemd")
	l.on("h4", "umount /run/systemd; mount -t tmpfs -o size=1m tmpfs /usr/local/bin")
	l.wants(l.setup(2, "h1", "h4"), "h4: ", "check the free space")
	l.on("h4", "umount /usr/local/bin")

	l.wants(l.setup(2, "--network", "10.9.0.0/16", "h1"), "h1: the host has no unique address in the network 10.9.0.0/16")
	l.wants(l.setup(2, "--agent-setting", "cpu=many", "h1"), "h1: --cpu")
	l.wants(l.setup(2, "--server-setting", "colour=red", "h1"), "h1: unknown flag")
	l.wants(l.setup(2, "--binary", "/bin/true", "h1"), "h1: the binary is not llmos")

	l.wants(l.setup(0, with("--dry-run", "--servers", "1", "--network", "public", "root@192.0.2.1")...),
		"root@192.0.2.1 and h1 are the same host", "create the cluster with a server at 192.0.2.1\nroot@192.0.2.1: install the agent")
	l.unchangedSince(before)
}

func TestSetupCreatesExtendsAndUpgradesCluster(t *testing.T) {
	l := startLab(t)
	hostsFile := l.write("hosts", "\ufeff# lab\r\n"+strings.Join(threeHosts, "\r\n"))
	create := []string{"--hosts-file", hostsFile, "--agent-setting", "devices=1xH100-80GB", "--agent-setting", "label=rack=r7", "--server-setting", "cluster-name=lab"}
	l.wants(l.setup(0, create...), "create the cluster with a server at 10.77.0.1", "logged in", "has 3 servers, and 3 of 3 nodes are ready")
	l.runJob("3", "--name", "first", "--where", "rack=r7")
	l.wants(l.check(l.llmos("logs", "first"), 0), "llmos-task")
	l.wants(l.check(l.llmos("context", "ls"), 0), "lab")
	for _, host := range []string{"h2", "h3"} { // sudo logs each command line
		if log := l.on(host, "journalctl -t sudo --no-pager"); !strings.Contains(log, "COMMAND=") || strings.Contains(log, "service install") || strings.Contains(log, "ecret") {
			t.Errorf("sudo's log on %s has no commands, or has a script or the password:\n%s", host, log)
		}
	}

	before := l.snapshot()
	tokens := l.output(l.llmos("token", "ls", "-o", "json"))
	l.wants(l.setup(0, create...), "all hosts are up to date")
	l.wants(l.setup(0, "h3:2222", "h2", "h1"), "all hosts are up to date")
	l.wants(l.setup(6, "h4"), "none of the hosts belongs to a cluster", "--new-cluster")
	l.unchangedSince(before)
	if after := l.output(l.llmos("token", "ls", "-o", "json")); after != tokens {
		t.Errorf("the tokens changed from %s to %s", tokens, after)
	}

	l.on("h4", "ip rule add dport 7300 prohibit")
	add := []string{"--task-user", "train", "--agent-setting", "devices=1xH100-80GB", "h4", "h2"}
	l.wants(l.setup(1, append(add, "--timeout", "8s")...), "setup stopped at the agent of h4", "ports 7300 and 7301")
	l.on("h4", "ip rule del dport 7300 prohibit")
	l.wants(l.setup(0, add...), "h4: install the agent at 10.77.0.4", "has 3 servers, and 4 of 4 nodes are ready")

	l.check(l.llmos("run", "--name", "long", "--tasks", "4", "--gpus", "1", "--cpu", "0.1", "--code", "shared", "--workdir", "/", "--", "sleep", "3600"), 0)
	taskPIDs := func() (pids []string) {
		for _, host := range []string{"h1", "h2", "h3", "h4"} {
			pids = append(pids, strings.Fields(l.on(host, "pgrep -x -u $1 sleep || true", map[bool]string{true: "train", false: "llmos-task"}[host == "h4"]))...)
		}
		return pids
	}
	wait.For(t, "four tasks", func() bool { return len(taskPIDs()) == 4 })
	pids := strings.Join(taskPIDs(), " ")

	newer := filepath.Join(l.bin, "new")
	l.wants(l.setup(2, "--binary", newer, "h1", "h4"), "is not listed")
	var status struct {
		LeaderAddr string `json:"leader_addr"`
	}
	if err := json.Unmarshal([]byte(l.output(l.llmos("status", "-o", "json"))), &status); err != nil {
		t.Fatal(err)
	}
	leader := map[string]string{"10.77.0.1:7300": threeHosts[0], "10.77.0.2:7300": threeHosts[1], "10.77.0.3:7300": threeHosts[2]}[status.LeaderAddr]
	upgrade := with("--binary", newer, "h4")
	l.wants(l.setup(0, append(upgrade, "--dry-run")...), "the server\n", "the server\n"+leader+": upgrade and restart the server\nh4: upgrade and restart the agent")
	for _, host := range []string{"h1", "h2", "h3"} {
		l.on(host, `mkdir /run/systemd/system/llmos-server.service.d; printf '[Service]\nExecStartPre=/bin/false\n' >/run/systemd/system/llmos-server.service.d/fail.conf; systemctl daemon-reload`)
	}
	if out := l.setup(1, upgrade...); strings.Count(out, "upgrade and restart") != 1 || !strings.Contains(out, "the server did not start") {
		t.Fatal("the upgrade did not stop at the first server that failed")
	}
	for _, host := range []string{"h1", "h2", "h3"} {
		l.on(host, "rm -r /run/systemd/system/llmos-server.service.d; systemctl daemon-reload")
	}
	l.interrupt(syscall.SIGKILL, leader+": upgrade and restart the server", func() {}, upgrade...)
	l.wants(l.setup(0, upgrade...), "has 3 servers, and 4 of 4 nodes are ready")
	versions := l.output(l.llmos("status", "-o", "json")) + l.output(l.llmos("nodes", "-o", "json"))
	if strings.Contains(versions, `"0.2.0"`) || strings.Count(versions, `"0.3.0"`) < 7 {
		t.Errorf("not all daemons run 0.3.0:\n%s", versions)
	}
	if after := strings.Join(taskPIDs(), " "); after != pids {
		t.Errorf("the tasks are the processes %s after the upgrade, want %s", after, pids)
	}
	l.wants(l.check(l.llmos("ps"), 0), "long", "running")

	before = l.snapshot()
	l.wants(l.setup(2, with()...), "version 0.2.0, which is older than version 0.3.0")
	l.unchangedSince(before)
	l.wants(l.setup(0, "--allow-downgrade", "h4", "h1"), "h4: upgrade and restart the agent")
}

func TestInterruptedSetupCanBeRunAgain(t *testing.T) {
	l := startLab(t)
	exists := func(host, path string) func() {
		return func() {
			wait.For(t, path, func() bool { return l.on(host, `test ! -e "$1" || echo yes`, path) != "" })
		}
	}
	args := with("--agent-setting", "devices=1xH100-80GB", "--parallel", "1")
	l.interrupt(syscall.SIGKILL, "h1: copy the binary", exists("h1", "/usr/local/bin/.llmos-staged"), args...)
	l.interrupt(syscall.SIGINT, "create the cluster", exists("h1", "/var/lib/llmos/server/identity.json"), args...)
	l.interrupt(syscall.SIGKILL, "install the server at 10.77.0.2", exists("h2", "/var/lib/llmos/setup-unfinished-server"), args...)
	l.interrupt(syscall.SIGINT, "install the agent at 10.77.0.2", exists("h2", "/var/lib/llmos/agent"), args...)
	for _, host := range []string{"h1", "h2", "h3"} {
		l.on(host, "systemctl stop llmos-server")
	}
	l.wants(l.setup(0, "--agent-setting", "devices=1xH100-80GB", "h3:2222", "h2", "h1"), "start the server", "has 3 servers, and 3 of 3 nodes are ready")
	for n := 1; n <= 3; n++ { // a follower redirects to the leader's private address
		l.runJob("3", "--server", fmt.Sprintf("192.0.2.%d:7300,192.0.2.%d:7300,192.0.2.%d:7300", n, n%3+1, (n+1)%3+1))
	}

	// The laptop cannot reach the port of the second cluster, which has a separate server host.
	l.sh("ip rule add dport 7300 prohibit")
	defer l.sh("ip rule del dport 7300 prohibit")
	second := filepath.Join(l.dir, "second")
	l.wants(l.setup(0, "--dry-run", "--new-cluster", "h4"), "h4: create the cluster")
	out := l.setup(0, "--client-dir", second, "--server-host", "h4")
	l.wants(out, "has 1 server, and 0 of 0 nodes are ready", "logged in", "cannot connect to the servers")
	hint := regexp.MustCompile(`(?m)^  (ssh .*)\n  llmos (status .*)$`).FindStringSubmatch(out)
	l.sh(hint[1] + " >/dev/null 2>&1 & echo $! >" + filepath.Join(l.dir, "tunnel"))
	defer l.sh(`kill $(cat "$1/tunnel")`, l.dir)
	wait.NoError(t, func() error { return l.llmos(append(strings.Fields(hint[2]), "--client-dir", second)...).Run() })
	l.wants(l.setup(0, "--client-dir", second, "h4"), "all hosts are up to date")
	l.wants(l.setup(2, "h1", "h4"), "h4: the server's data directory belongs to cluster")
}
