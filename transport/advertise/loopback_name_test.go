package advertise

import (
	"context"
	"errors"
	"net/netip"
	"testing"
)

func TestOnlyHostNamesWithLoopbackAddressesAreReported(t *testing.T) {
	lookup := func(_ context.Context, _, host string) ([]netip.Addr, error) {
		switch host {
		case "unknown":
			return nil, errors.New("no such host")
		case "gpu-2":
			return []netip.Addr{netip.MustParseAddr("10.0.0.12")}, nil
		}
		return []netip.Addr{netip.MustParseAddr("fd00::11"), netip.MustParseAddr("::ffff:127.0.1.1")}, nil
	}
	for _, value := range []string{"", ":7300", "0.0.0.0:7300", "127.0.1.1:7300", "[::1]:7300", "localhost:7300", "llmos.localhost:7300", "ip6-localhost:7300", "gpu-2:7300", "unknown:7300"} {
		if err := checkHostName("listen", value, lookup); err != nil {
			t.Errorf("checkHostName(%q) = %v, want nil", value, err)
		}
	}
	const message = "the host name gpu-1 resolves to the loopback address 127.0.1.1, which other hosts cannot reach"
	const hint = "set --listen to this host's IP address, or correct the name in /etc/hosts; for a single-host cluster, use 127.0.1.1 in place of the name"
	for _, value := range []string{"gpu-1:7300", "gpu-1"} {
		if err := checkHostName("listen", value, lookup); err == nil || err.Fault.Message != message || err.Fault.Hint != hint {
			t.Errorf("checkHostName(%q) = %v, want message %q and hint %q", value, err, message, hint)
		}
	}
}
