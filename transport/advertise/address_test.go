package advertise

import (
	"net/netip"
	"strings"
	"testing"
)

// parseAddrs parses space-separated IP addresses. A "-" yields the zero address.
func parseAddrs(text string) (out []netip.Addr) {
	for _, word := range strings.Fields(text) {
		a, _ := netip.ParseAddr(word)
		out = append(out, a)
	}
	return out
}

func parseFirstAddr(text string) netip.Addr { return append(parseAddrs(text), netip.Addr{})[0] }

func formatAddrs(addrs []netip.Addr) string {
	var words []string
	for _, a := range addrs {
		words = append(words, a.String())
	}
	return strings.Join(words, " ")
}

func TestInterfaceAddressesAreRankedByUsability(t *testing.T) {
	lo := NetworkInterface{"lo", true, parseAddrs("127.0.0.1 ::1")}
	for _, c := range []struct {
		what string
		all  []NetworkInterface
		out  string
		want string
	}{
		{"nothing but loopback", []NetworkInterface{lo}, "-", ""},
		{"one card", []NetworkInterface{lo, {"eth0", true, parseAddrs("fe80::1 10.0.0.5 2001:db8::5")}}, "10.0.0.5", "10.0.0.5 2001:db8::5"},
		{"a bridge that is older than the card", []NetworkInterface{lo, {"docker0", false, parseAddrs("172.17.0.1")}, {"bond0", true, parseAddrs("10.77.0.1")}}, "-", "10.77.0.1 172.17.0.1"},
		{"the same with containers", []NetworkInterface{lo, {"docker0", true, parseAddrs("172.17.0.1")}, {"bond0", true, parseAddrs("10.77.0.1")}}, "-", "10.77.0.1 172.17.0.1"},
		{"the second card leads out", []NetworkInterface{{"ib0", true, parseAddrs("10.9.0.1")}, {"eth0", true, parseAddrs("10.1.0.1")}}, "10.1.0.1", "10.1.0.1 10.9.0.1"},
		{"the first card has no cable", []NetworkInterface{{"eth0", false, parseAddrs("10.1.0.1")}, {"eth1", true, parseAddrs("10.2.0.1")}}, "-", "10.2.0.1 10.1.0.1"},
		{"IPv6 alone", []NetworkInterface{lo, {"eth0", true, parseAddrs("2001:db8::5")}}, "2001:db8::5", "2001:db8::5"},
	} {
		if got := formatAddrs(rankInterfaceAddrs(c.all, parseFirstAddr(c.out))); got != c.want {
			t.Errorf("%s: rankInterfaceAddrs() = %s, want %s", c.what, got, c.want)
		}
	}
}

func TestAdvertisedAddressPrefersKnownOrRoutedAddress(t *testing.T) {
	for _, c := range []struct{ what, last, own, toward, want string }{
		{"two cards, the servers behind the second", "-", "10.0.2.15 192.168.56.12", "192.168.56.12", "192.168.56.12"},
		{"it was known by one that it still has", "10.0.2.15", "10.0.2.15 192.168.56.12", "192.168.56.12", "10.0.2.15"},
		{"a new lease", "10.77.0.2", "10.77.0.52", "10.77.0.52", "10.77.0.52"},
		{"no way to the first server yet", "-", "10.0.0.1", "- 10.0.0.1", "10.0.0.1"},
		{"one server on this host, another elsewhere", "-", "10.0.0.1", "127.0.0.1 10.0.0.1", "10.0.0.1"},
		{"the only server is on this host's loopback", "-", "10.0.0.1", "127.0.0.1", "127.0.0.1"},
		{"nobody is known", "-", "10.0.0.1 172.17.0.1", "", "10.0.0.1"},
		{"no network yet", "10.77.0.3", "", "-", "127.0.0.1"},
	} {
		if got := chooseAddr(parseFirstAddr(c.last), parseAddrs(c.own), parseAddrs(c.toward)); got.String() != c.want {
			t.Errorf("%s: chooseAddr() = %s, want %s", c.what, got, c.want)
		}
	}
}

func TestAddressChangeIsDetected(t *testing.T) {
	for _, c := range []struct {
		what, now, last, own, toward string
		want                         bool
	}{
		{"it is where it was", "10.0.0.1", "10.0.0.1", "10.0.0.1", "10.0.0.1", false},
		{"a new lease", "10.0.0.1", "10.0.0.1", "10.0.0.9", "10.0.0.9", true},
		{"started without a network", "127.0.0.1", "-", "10.0.0.1", "10.0.0.1", true},
		{"a guess was wrong", "172.17.0.1", "-", "172.17.0.1 10.0.0.1", "10.0.0.1", true},
		{"a new leader behind the other card", "10.0.0.1", "10.0.0.1", "10.0.0.1 10.9.0.1", "10.9.0.1", false},
		{"the leader is on this host", "10.0.0.1", "-", "10.0.0.1", "127.0.0.1", false},
		{"no way is known any more", "10.0.0.1", "10.0.0.1", "", "-", false},
	} {
		if got := shouldChangeAddr(parseFirstAddr(c.now), parseFirstAddr(c.last), parseAddrs(c.own), parseFirstAddr(c.toward)); got != c.want {
			t.Errorf("%s: shouldChangeAddr() = %v, want %v", c.what, got, c.want)
		}
	}
}
