package cgroup

import (
	"errors"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// TestEgressFilterAllowsOnlyLocalAndListedHosts checks that a process in a filtered cgroup can
// reach only the local host and the allowed hosts, over IPv4 and IPv6 and with TCP and UDP. The
// test uses a private network namespace in which all addresses are local.
func TestEgressFilterAllowsOnlyLocalAndListedHosts(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	if tries := os.Getenv("LLMOS_TEST_REACH"); tries != "" {
		dialAndPrintResult(tries)
		return
	}
	dir := createUnifiedCgroup(t)
	if !canLoadEgressFilter() {
		t.Skip("this process may not bound the hosts of a group")
	}
	open, err := os.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	var hosts []netip.AddrPort
	for _, h := range []string{"10.1.0.1:0", "10.1.0.200:0", "[fd00::1]:0", "10.1.0.3:53"} {
		hosts = append(hosts, netip.MustParseAddrPort(h))
	}
	filter, err := (&Group{Dir: dir}).NewEgressFilter()
	if err != nil {
		t.Fatal(err)
	}
	// The kernel attaches at most 64 programs to a hook, so this loop fails if Allow leaves any behind.
	replaced := []netip.AddrPort{netip.MustParseAddrPort("10.1.0.2:0"), netip.MustParseAddrPort("[fd00::2]:0")}
	for range 70 {
		if err := filter.Allow(replaced); err != nil {
			t.Fatal(err)
		}
	}
	if err := filter.Allow(hosts); err != nil {
		t.Fatal(err)
	}
	if err := filter.Allow(make([]netip.AddrPort, maxAllowedHosts+1)); err == nil {
		t.Error("Allow() accepted too many hosts, want an error")
	}
	filter.Close()
	for _, c := range []struct {
		addr    string
		reached bool
	}{
		{"127.0.0.1:80", true}, {"127.9.9.9:80", true}, {"0.0.0.0:80", true}, {"[::1]:80", true}, {"[::]:80", true},
		{"10.1.0.1:80", true}, {"10.1.0.200:80", true}, {"[fd00::1]:80", true}, {"10.1.0.3:53", true},
		{"10.1.0.2:80", false}, {"10.1.0.3:80", false}, {"[fd00::2]:80", false}, {"[fd00::ffff:7f00:1]:80", false}, {"128.0.0.1:80", false},
	} {
		for _, network := range []string{"tcp", "udp", "send", "mapped"} {
			if ip := netip.MustParseAddrPort(c.addr).Addr(); network == "mapped" && !ip.Is4() {
				continue
			}
			try := exec.Command(os.Args[0], "-test.run", "^TestEgressFilterAllowsOnlyLocalAndListedHosts$")
			try.Env = append(os.Environ(), "LLMOS_TEST_REACH="+network+" "+c.addr)
			try.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(open.Fd()), Cloneflags: unix.CLONE_NEWNET}
			out, err := try.Output()
			if err != nil {
				t.Fatal(err)
			}
			if refused := strings.HasPrefix(string(out), "refused"); refused == c.reached {
				t.Errorf("dialing %s %s under the egress filter printed %q, want allowed = %v", network, c.addr, out, c.reached)
			}
		}
	}
}

// dialAndPrintResult tries to contact one address in an empty network namespace, and prints whether
// the filter denied the attempt.
func dialAndPrintResult(try string) {
	network, addr, _ := strings.Cut(try, " ")
	to := netip.MustParseAddrPort(addr)
	family, kind := unix.AF_INET6, unix.SOCK_DGRAM
	if to.Addr().Is4() && network != "mapped" {
		family = unix.AF_INET
	}
	if network == "tcp" {
		kind = unix.SOCK_STREAM
	}
	fd, err := unix.Socket(family, kind|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		panic(err)
	}
	var sa unix.Sockaddr = &unix.SockaddrInet6{Port: int(to.Port()), Addr: to.Addr().As16()}
	if family == unix.AF_INET {
		sa = &unix.SockaddrInet4{Port: int(to.Port()), Addr: to.Addr().As4()}
	}
	if network == "send" {
		err = unix.Sendto(fd, []byte("x"), 0, sa)
	} else {
		err = unix.Connect(fd, sa)
	}
	said := "passed"
	if errors.Is(err, unix.EPERM) {
		said = "refused"
	}
	_, _ = os.Stdout.WriteString(said + "\n")
	os.Exit(0) // Exit before the testing package prints its result.
}
