package taskenv

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestServiceHostAcceptsConnectionsToTheAdvertisedAddress(t *testing.T) {
	for _, c := range []struct{ listen, advertised, want string }{
		{"0.0.0.0", "10.0.0.7:7301", "0.0.0.0"},
		{"0.0.0.0", "gpu7:7301", "0.0.0.0"},
		{"0.0.0.0", "[fd00::7]:7301", "::"},
		{"fd00::7", "[fd00::7]:7301", "fd00::7"},
		{"127.0.0.11", "127.0.0.11:7301", "127.0.0.11"},
	} {
		s := Site{Host: c.listen, Node: func() *pb.Node { return &pb.Node{Addr: c.advertised} }}
		if got := s.ServiceHost(); got != c.want {
			t.Errorf("listening on %s, advertised %s: got %s, want %s", c.listen, c.advertised, got, c.want)
		}
	}
}
