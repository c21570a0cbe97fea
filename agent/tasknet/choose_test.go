package tasknet

import (
	"net/netip"
	"reflect"
	"strings"
	"testing"
)

// newHost returns a host with lo and the addresses in a list such as "eth0=10.0.0.5/24".
func newHost(agentIP, addresses string) Host {
	h := Host{AgentIP: netip.MustParseAddr(agentIP), Uplink: "eth0"}
	for _, field := range strings.Fields("lo=127.0.0.1/8 " + addresses + " lo=::1/128") {
		name, prefix, _ := strings.Cut(field, "=")
		h.Addresses = append(h.Addresses, Address{name, netip.MustParsePrefix(prefix)})
	}
	return h
}

func TestChoiceLeadsToTheChosenNetwork(t *testing.T) {
	for _, c := range []struct {
		name, addresses, agentIP, taskNetwork string
		nccl, gloo, problem                   string
	}{
		{"bridge and similar name", "br-1=172.18.0.1/16 eth00=10.1.0.5/24 eth0=10.0.0.5/24", "10.0.0.5", "", "eth0 (10.0.0.5)", "eth0", ""},
		{"one host", "eth0=10.0.0.5/24", "127.0.0.1", "", "lo (127.0.0.1)", "lo", ""},
		{"address on lo", "lo=10.9.0.5/32 br-1=172.18.0.1/16 eth0=10.0.0.5/24", "10.9.0.5", "", "eth0 (10.0.0.5)", "eth0", ""},
		{"IPv6 address on lo", "eth0=10.0.0.5/24 lo=fd00::5/128", "fd00::5", "", "lo (fd00::5)", "eth0", ""},
		{"address on lo, unnumbered links", "lo=10.9.0.5/32 eth0=fe80::5/64", "10.9.0.5", "", "lo (127.0.0.1)", "lo", "only the first address of lo"},
		{"secondary in one subnet", "eth0=10.0.0.4/24 eth0=10.0.0.5/24", "10.0.0.5", "", "eth0 (10.0.0.4)", "eth0", ""},
		{"secondary in another subnet", "eth0=192.168.0.5/24 eth0=10.0.0.5/24", "10.0.0.5", "", "eth0 (192.168.0.5)", "eth0", "only the first address of eth0"},
		{"secondary with a label", "eth0=192.168.0.5/24 eth0:1=10.0.0.5/24", "10.0.0.5", "", "eth0 (192.168.0.5)", "eth0:1", "only the first address of eth0"},
		{"secondary and second interface", "eth0=192.168.0.5/24 eth0=10.0.0.5/24 eth1=10.0.0.6/24", "10.0.0.5", "", "eth1 (10.0.0.6)", "eth1", ""},
		{"IPv6 only", "eth0=10.0.0.5/24 eth1=fd00::5/64 eth1=fe80::5/64", "10.0.0.5", "eth1", "eth1 (fd00::5)", "eth1", ""},
		{"IPv6 beside IPv4", "eth0=10.0.0.5/24 eth1=192.168.0.5/24 eth1=fd00::5/64", "10.0.0.5", "fd00::/64", "eth1 (fd00::5)", "eth0", ""},
		{"missing task network", "eth0=10.0.0.5/24", "10.0.0.5", "ib0", "eth0 (10.0.0.5)", "eth0", "no running interface matches --task-network ib0"},
	} {
		h := newHost(c.agentIP, c.addresses)
		h.TaskNetwork = c.taskNetwork
		got := h.Choose(nil, nil)
		if got.Describe() != c.nccl || got.GlooInterface != c.gloo || !strings.Contains(got.Problem, c.problem) || (got.Remedy == "") != (c.problem == "") {
			t.Errorf("%s: Choose() = %+v, want NCCL on %s, Gloo on %s and the problem %q", c.name, got, c.nccl, c.gloo, c.problem)
		}
	}
}

func TestSettingsHaveOneOrderOfPrecedence(t *testing.T) {
	h := newHost("10.0.0.5", "eth0=10.0.0.5/24 host=10.1.0.5/24 user=10.2.0.5/24 network=10.3.0.5/24 flag=10.4.0.5/24 job=10.5.0.5/24")
	var job, user Settings
	named := func(name string) Settings { return Settings{"NCCL_SOCKET_IFNAME": name} }
	for _, step := range []struct {
		want string
		add  func()
	}{
		{"eth0", func() {}},
		{"host", func() { h.Conf = named("host") }},
		{"user", func() { user = named("user") }},
		{"network", func() { h.TaskNetwork = "10.3.0.0/16" }},
		{"flag", func() { h.Flags = named("flag") }},
		{"job", func() { job = named("job") }},
	} {
		step.add()
		if got := h.Choose(job, user); len(got.Listeners) != 1 || got.Listeners[0].Interface != step.want || got.Problem != "" {
			t.Errorf("Choose() = %+v, want the interface %s", got, step.want)
		}
	}
}

func TestFamilyBelongsToTheInterfaceThatNeedsIt(t *testing.T) {
	h := newHost("10.0.0.5", "eth0=10.0.0.5/24 eth1=192.168.0.5/24 eth1=fd00::5/64")
	h.TaskNetwork = "fd00::/64"
	h.Conf = Settings{"NCCL_SOCKET_FAMILY": "AF_INET"}
	if got := h.Choose(nil, nil); got.NCCLFamily != "AF_INET6" {
		t.Errorf("with --task-network, Choose() = %+v, want AF_INET6", got)
	}
	if got := h.Choose(Settings{"NCCL_SOCKET_IFNAME": "eth0"}, nil); got.Describe() != "eth0 (10.0.0.5)" {
		t.Errorf("with the job's interface, Choose() = %+v, want its IPv4 address", got)
	}
}

func TestConfiguredInterfaceMustBeReachable(t *testing.T) {
	h := newHost("10.0.0.5", "eth0=10.0.0.5/24 br-3f2a=172.18.0.1/16")
	for name, want := range map[string]string{
		"ib0":        "no running interface for ib0, which comes from /etc/nccl.conf",
		"^docker":    "selects the loopback interface",
		"^docker,lo": "/etc/nccl.conf lets NCCL use br-3f2a (172.18.0.1)",
	} {
		h.Conf = Settings{"NCCL_SOCKET_IFNAME": name}
		if got := h.Choose(nil, nil); !strings.Contains(got.Problem, want) {
			t.Errorf("with %s, the problem is %q, want %q", name, got.Problem, want)
		}
	}
}

func TestConfIsParsedLikeNCCL(t *testing.T) {
	got := ParseConf("#A=comment\nA==eth0\r\nA=second\n\nB = spaced\nno value\nC=last")
	if want := (Settings{"A": "=eth0", "B ": " spaced", "C": "last"}); !reflect.DeepEqual(got, want) {
		t.Errorf("ParseConf() = %q, want %q", got, want)
	}
}
