package sshsetup

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"llmos/test/harness/wait"
)

// lab is a laptop and four hosts. The laptop is the test's own network namespace. It reaches host N
// at 192.0.2.N. The hosts also share the private network 10.77.0.0/24. The laptop's packets to that
// network are dropped.
type lab struct {
	*testing.T
	dir, bin string
}

const sudoPassword = `it's $ecret\n`

// hostSetups make each host different in a way that users meet.
var hostSetups = map[string]string{
	"h1": `rm /usr/bin/sudo`,
	"h2": `usermod -s /usr/bin/tcsh ann; echo 'ann ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ann
		echo 'echo -n version=noise; sh -c "echo noise >&2"' >~ann/.cshrc
		echo 'Authorized use only' >/etc/banner; echo 'Banner /etc/banner' >>/etc/ssh/sshd_config
		mount -t tmpfs -o noexec tmpfs /tmp`,
	"h3": `echo 'ann ALL=(ALL) ALL' >/etc/sudoers.d/ann; printf 'ann:%s\n' "$1" | chpasswd; echo 'Port 2222' >>/etc/ssh/sshd_config`,
	"h4": `true`,
}

const sshConfig = `Host h1
  HostName 192.0.2.1
  User root
Host h2
  HostName 192.0.2.2
Host h3
  HostName 192.0.2.3
Host h4
  HostName 10.77.0.4
  User root
  ProxyJump h1
Host *
  User ann
  IdentityFile DIR/key
  IdentityAgent none
  UserKnownHostsFile DIR/known_hosts
`

func startLab(t *testing.T) *lab {
	l := &lab{T: t, dir: t.TempDir(), bin: os.Getenv("LLMOS_TEST_SSH_BIN")}
	if l.bin == "" {
		t.Skip("needs root and takes minutes; run make e2e-ssh")
	}
	if links := l.sh("ip -o link show up"); strings.Count(links, "\n") != 1 {
		t.Fatalf("the test must run as root under test/isolate, but sees these interfaces:\n%s", links)
	}
	l.sh(`for b in public private; do ip link add $b type bridge; ip link set $b up; done
		ip addr add 192.0.2.254/24 dev public; ssh-keygen -q -t ed25519 -N '' -f "$1/key"
		ip neigh add 192.0.2.253 lladdr 02:00:00:00:00:01 dev public; ip route add 10.77.0.0/24 via 192.0.2.253`, l.dir)
	t.Cleanup(func() { l.sh("ip link del public; ip link del private") })
	l.write("ssh_config", strings.ReplaceAll(sshConfig, "DIR", l.dir))
	knownHosts := ""
	for n := 1; n <= len(hostSetups); n++ {
		name := fmt.Sprint("h", n)
		dir := filepath.Join(l.dir, name)
		l.sh(`./host up "$1" "$LLMOS_TEST_SSH_IMAGE"`, dir)
		t.Cleanup(func() { l.sh(`./host down "$1"`, dir) })
		wait.NoError(t, func() error {
			if state, _ := exec.Command("./host", "exec", dir, "systemctl", "is-system-running").Output(); string(state) != "running\n" && string(state) != "degraded\n" {
				log, _ := os.ReadFile(filepath.Join(dir, "boot.log"))
				return fmt.Errorf("%s is in the state %q, want running:\n%s", name, state, log)
			}
			return nil
		})
		l.sh(`pid=$(./host pid "$1"); for b in public private; do ip link add $b$2 type veth peer name $b netns $pid; ip link set $b$2 master $b up; done`, dir, fmt.Sprint(n))
		// The kernel removes the interfaces of a stopped host later, so the next test could still see them.
		t.Cleanup(func() { l.sh("ip link del public$1; ip link del private$1", fmt.Sprint(n)) })
		key := l.on(name, `ip addr add 192.0.2.$2/24 dev public; ip addr add 10.77.0.$2/24 dev private; ip link set public up; ip link set private up
			ip route add default dev public; useradd -m ann
			for home in ~root ~ann; do mkdir -p $home/.ssh; echo "$3" >$home/.ssh/authorized_keys; done
			rm /etc/ssh/ssh_host_*; ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
			`+hostSetups[name]+`
			systemctl restart ssh; cat /etc/ssh/ssh_host_ed25519_key.pub`, sudoPassword, fmt.Sprint(n), l.sh(`cat "$1/key.pub"`, l.dir))
		knownHosts += fmt.Sprintf("192.0.2.%[1]d,10.77.0.%[1]d,[192.0.2.%[1]d]:2222 %s", n, key)
	}
	l.write("known_hosts", knownHosts)
	return l
}

func (l *lab) write(name, text string) string {
	l.Helper()
	path := filepath.Join(l.dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		l.Fatal(err)
	}
	return path
}

func (l *lab) output(cmd *exec.Cmd) string {
	l.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		l.Fatalf("%s failed: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// sh runs a script on the laptop.
func (l *lab) sh(script string, args ...string) string {
	l.Helper()
	return l.output(exec.Command("sh", append([]string{"-ec", script, "sh"}, args...)...))
}

// on runs a script as root on a host, without SSH.
func (l *lab) on(host, script string, args ...string) string {
	l.Helper()
	return l.output(exec.Command("./host", append([]string{"exec", filepath.Join(l.dir, host), "sh", "-ec", script, "sh"}, args...)...))
}

// snapshot describes everything that setup can change on the hosts.
func (l *lab) snapshot() (text string) {
	l.Helper()
	for _, host := range []string{"h1", "h2", "h3", "h4"} {
		text += l.on(host, `hostname; systemctl show -p MainPID llmos-server llmos-agent; ls /var/lib/llmos 2>/dev/null || true
			find /usr/local/bin /etc/systemd/system /etc/passwd /var/lib/llmos/*/config.yaml -type f -printf '%p %i %T@\n' 2>/dev/null || true`)
	}
	return text
}

// llmos returns a command on the laptop.
func (l *lab) llmos(args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(l.bin, "old/llmos"), args...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + l.dir}
	return cmd
}

func (l *lab) setupCommand(args []string) *exec.Cmd {
	cmd := l.llmos(append([]string{"setup", "--ssh-config", filepath.Join(l.dir, "ssh_config"), "--ask-sudo-password"}, args...)...)
	cmd.Stdin = strings.NewReader(sudoPassword + "\n")
	return cmd
}

// setup runs llmos setup, and checks its exit code.
func (l *lab) setup(code int, args ...string) string {
	l.Helper()
	return l.check(l.setupCommand(args), code)
}

func (l *lab) check(cmd *exec.Cmd, code int) string {
	l.Helper()
	out, err := cmd.CombinedOutput()
	l.Logf("llmos %s\n%s", strings.Join(cmd.Args[1:], " "), out)
	if cmd.ProcessState.ExitCode() != code {
		l.Fatalf("the command ended with %v, want exit code %d", err, code)
	}
	return string(out)
}

// interrupt runs llmos setup until it prints a line that contains text and then until ready returns.
// It then sends the signal to setup and its ssh processes, as a terminal does.
func (l *lab) interrupt(signal syscall.Signal, text string, ready func(), args ...string) {
	l.Helper()
	cmd := l.setupCommand(args)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out, err := cmd.StdoutPipe()
	if cmd.Stderr = cmd.Stdout; err != nil || cmd.Start() != nil {
		l.Fatalf("cannot start %s", cmd)
	}
	sent := false
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if l.Log(lines.Text()); !sent && strings.Contains(lines.Text(), text) {
			ready()
			sent = syscall.Kill(-cmd.Process.Pid, signal) == nil
			l.Logf("(%s)", signal)
		}
	}
	if err := cmd.Wait(); err == nil || !sent {
		l.Fatalf("setup ended with %v before it was interrupted at %q", err, text)
	}
}

// wants checks that text contains the parts in order.
func (l *lab) wants(text string, parts ...string) {
	l.Helper()
	rest := text
	for _, part := range parts {
		var found bool
		if _, rest, found = strings.Cut(rest, part); !found {
			l.Fatalf("the output lacks %q at the expected position:\n%s", part, text)
		}
	}
}
