package rankaddr

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestAddressForRankTrafficTakesPrecedenceOverNodeAddress(t *testing.T) {
	for _, c := range []struct{ addr, host, want string }{
		{"10.0.0.1:7301", "", "10.0.0.1"}, {"[fd00::1]:7301", "", "fd00::1"}, {"gpu-1:7301", "", "gpu-1"}, {"", "", ""},
		{"10.0.0.1:7301", "10.9.0.1", "10.9.0.1"}, {"10.0.0.1:7301", "fd00::9", "fd00::9"},
	} {
		if got := Host(&pb.Node{Addr: c.addr, RanksHost: c.host}); got != c.want {
			t.Errorf("case %+v: Host() = %s, want %s", c, got, c.want)
		}
	}
}
