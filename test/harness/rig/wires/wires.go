// Package wires builds a virtual network for real processes. Each host is a network namespace
// attached to one bridge, and links can be rate-limited or cut. The virtual network does not affect
// the machine's network and disappears when the program exits.
//
// The package needs root, ip, nft, tc and nsenter; CheckSupport checks for these. A program first
// calls Reexec to run itself in new namespaces, and the new process calls New.
package wires

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
)

// Flag is the argument that Reexec appends, so that the program can detect the re-execution.
const Flag = "-isolated"

const bridge = "llbr"

// Host is a machine on the virtual network.
type Host struct {
	Name string // name of the namespace and of the bridge port; at most 15 characters
	IP   string // in 10.77.0.0/24, starting at .2
}

// Net is a running virtual network.
type Net struct {
	hosts []Host
	cuts  map[[2]string]bool // (from, to) pairs whose packets are dropped
}

// CheckSupport returns an error if this process cannot create a virtual network.
func CheckSupport() error {
	if os.Geteuid() != 0 {
		return errors.New("creating network namespaces requires root")
	}
	for _, tool := range []string{"ip", "nft", "tc", "nsenter"} {
		if _, err := exec.LookPath(tool); err != nil {
			return fmt.Errorf("%s is not installed", tool)
		}
	}
	return nil
}

// Reexec runs this program again in new network and mount namespaces, with Flag appended to the
// arguments. It returns the exit code.
func Reexec() int {
	cmd := exec.Command("/proc/self/exe", append(os.Args[1:], Flag)...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS}
	if err := cmd.Run(); err != nil {
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			return exit.ExitCode()
		}
		fmt.Fprintln(os.Stderr, "make namespaces:", err)
		return 1
	}
	return 0
}

// New creates the hosts and connects them to a bridge. Call it once, in the process that Reexec
// started.
func New(hosts []Host) (*Net, error) {
	script := []string{
		"mount --make-rprivate /",
		"mkdir -p /run/netns && mount -t tmpfs tmpfs /run/netns",
		"ip link set lo up",
		"ip link add " + bridge + " type bridge",
		"ip addr add 10.77.0.1/24 dev " + bridge,
		"ip link set " + bridge + " up",
	}
	for _, h := range hosts {
		script = append(script,
			"ip netns add "+h.Name,
			fmt.Sprintf("ip link add %s type veth peer name eth0 netns %s", h.Name, h.Name),
			fmt.Sprintf("ip link set %s master %s", h.Name, bridge),
			fmt.Sprintf("ip link set %s up", h.Name),
			fmt.Sprintf("ip -n %s addr add %s/24 dev eth0", h.Name, h.IP),
			fmt.Sprintf("ip -n %s link set eth0 up", h.Name),
			fmt.Sprintf("ip -n %s link set lo up", h.Name))
	}
	for _, line := range script {
		if err := runTool("sh", "-c", line); err != nil {
			return nil, err
		}
	}
	return &Net{hosts: hosts, cuts: map[[2]string]bool{}}, nil
}

func runTool(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// CommandPrefix returns the command prefix that runs a program on a host. The prefix enters only
// the network namespace. `ip netns exec` would also remount /sys and hide the cgroups that enforce
// task limits.
func CommandPrefix(host string) []string {
	return []string{"nsenter", "--net=/run/netns/" + host, "--"}
}

// Counters returns the bytes that an interface has received and sent, including packet headers. The
// interface is in the network namespace of the process pid.
func Counters(pid int, name string) (received, sent int64, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/dev", pid))
	if err != nil {
		return 0, 0, err
	}
	_, rest, _ := strings.Cut(string(text), name+":")
	fields := strings.Fields(rest)
	if len(fields) < 9 {
		return 0, 0, fmt.Errorf("there is no interface %s", name)
	}
	_, err = fmt.Sscan(fields[0]+" "+fields[8], &received, &sent)
	return received, sent, err
}

// SetRate limits a host's outgoing bandwidth in Mbit/s. Zero removes the limit.
func (n *Net) SetRate(host string, mbit int) error {
	if mbit == 0 {
		_ = exec.Command("tc", "-n", host, "qdisc", "del", "dev", "eth0", "root").Run() // fails harmlessly if there is no limit
		return nil
	}
	// The token bucket holds one millisecond of traffic, and at least two of the largest (64 KiB)
	// packets that the kernel passes to the device.
	burst := max(mbit*1_000_000/8/1000, 2*64<<10)
	return runTool("tc", "-n", host, "qdisc", "replace", "dev", "eth0", "root", "tbf", "rate", fmt.Sprintf("%dmbit", mbit),
		"burst", fmt.Sprint(burst), "latency", "50ms")
}

// SetFlowRate limits each TCP connection that a host has accepted to mbit Mbit/s of outgoing
// bandwidth. Connections are distinguished by 9 bits of the peer's port, so two connections
// occasionally share a limit. SetRate with zero removes the limit.
func (n *Net) SetFlowRate(host string, mbit int) error {
	if err := n.SetRate(host, 0); err != nil {
		return err
	}
	commands := []string{"qdisc add dev eth0 root handle 1: htb"}
	for i := range 512 { // Linux prefers even ports for outgoing connections
		commands = append(commands, fmt.Sprintf("class add dev eth0 parent 1: classid 1:%x htb rate %dmbit burst 128k cburst 128k quantum 65536", i+1, mbit),
			fmt.Sprintf("filter add dev eth0 parent 1: protocol ip prio 1 u32 match ip dport %d 0x3fe flowid 1:%x", 2*i, i+1))
	}
	cmd := exec.Command("tc", "-n", host, "-batch", "-")
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("tc: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}

// Cut drops packets from the first host to the second host of each pair.
func (n *Net) Cut(pairs ...[2]string) error {
	for _, p := range pairs {
		n.cuts[p] = true
	}
	return n.applyRules()
}

// Heal undoes all cuts.
func (n *Net) Heal() error {
	if len(n.cuts) == 0 {
		return nil
	}
	n.cuts = map[[2]string]bool{}
	return n.applyRules()
}

func (n *Net) applyRules() error {
	var rules strings.Builder
	rules.WriteString("table bridge llmos {}\ndelete table bridge llmos\ntable bridge llmos {\n chain cut {\n  type filter hook forward priority 0;\n")
	for pair := range n.cuts {
		fmt.Fprintf(&rules, "  iifname \"%s\" oifname \"%s\" drop\n", pair[0], pair[1])
	}
	rules.WriteString(" }\n}\n")
	cmd := exec.Command("nft", "-f", "-")
	cmd.Stdin = strings.NewReader(rules.String())
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("nft: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}
