package advertise

import (
	"net/netip"
	"testing"

	"llmos/transport/datadir"
)

// TestAddressFlagsOverrideDetection checks that a member advertises the address from its listen or
// advertise flag if one is given.
func TestAddressFlagsOverrideDetection(t *testing.T) {
	dir, err := datadir.Open(t.TempDir(), 0o700)
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	for _, c := range []struct{ listen, advertise, want string }{
		{"127.0.0.1:0", "", "127.0.0.1:99"}, {":7301", "10.1.2.3", "10.1.2.3:99"},
		{":7301", "10.1.2.3:8", "10.1.2.3:8"}, {":7301", "host:0", "host:99"}, {"10.0.0.1:7301", "[2001:db8::1]:8", "[2001:db8::1]:8"},
	} {
		w := NewAddrTracker(dir, c.advertise, c.listen, nil)
		if got := w.Addr(99); got != c.want || w.ObserveServerContact("127.0.0.1:1") || w.CheckAddrLost(nil) {
			t.Errorf("case %+v: Addr() = %q, want %q and no detected address change", c, got, c.want)
		}
	}
}

// TestAddressIsDetectedFromRouteToServer checks that a member without address flags advertises the
// address from which it reaches the servers, and saves that address.
func TestAddressIsDetectedFromRouteToServer(t *testing.T) {
	dir, err := datadir.Open(t.TempDir(), 0o700)
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	w := NewAddrTracker(dir, "", ":7301", []string{"127.0.0.1:7300"})
	if got := w.Addr(5); got != "127.0.0.1:5" || w.ObserveServerContact("127.0.0.1:7300") {
		t.Errorf("Addr() with a server on this host = %s, want 127.0.0.1:5 and no address change", got)
	}
	if again := NewAddrTracker(dir, "", ":7301", nil); again.lastConfirmed != netip.MustParseAddr("127.0.0.1") {
		t.Errorf("a new tracker loaded the address %s, want the saved 127.0.0.1", again.lastConfirmed)
	}
}
