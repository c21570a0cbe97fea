package agent

import (
	"context"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestUnreachableRankZeroProducesFirewallHint(t *testing.T) {
	node := &pb.Node{Name: "b", Addr: "10.0.0.2:7301", PortMin: 20000, PortMax: 29999}
	gang := func(rank, world int32, host string) *pb.Assignment {
		return &pb.Assignment{Task: &pb.Task{Rank: rank}, Attempt: &pb.Attempt{WorldSize: world, RendezvousHost: host, RendezvousPort: 20007}}
	}
	const want = "node b cannot reach rank 0 at 10.0.0.1:20007; if there is a firewall between the hosts, allow TCP ports 20000 to 29999 in both directions"
	for _, c := range []struct {
		what string
		a    *pb.Assignment
		err  error
		want string
	}{
		{"packets vanish", gang(1, 2, "10.0.0.1"), os.ErrDeadlineExceeded, want},
		{"a firewall refuses", gang(1, 2, "10.0.0.1"), syscall.EHOSTUNREACH, want},
		{"rank 0 has ended", gang(1, 2, "10.0.0.1"), syscall.ECONNREFUSED, ""},
		{"rank 0 listens", gang(1, 2, "10.0.0.1"), nil, ""},
		{"rank 0 is here", gang(1, 2, "10.0.0.2"), os.ErrDeadlineExceeded, ""},
		{"this is rank 0", gang(0, 2, "10.0.0.1"), os.ErrDeadlineExceeded, ""},
		{"a task alone", gang(0, 1, "10.0.0.1"), os.ErrDeadlineExceeded, ""},
	} {
		dial := func(_ context.Context, network, addr string) (net.Conn, error) {
			if c.err != nil {
				return nil, &net.OpError{Op: "dial", Net: network, Err: os.NewSyscallError(addr, c.err)}
			}
			conn, _ := net.Pipe()
			return conn, nil
		}
		if got := diagnoseFirewall(context.Background(), dial, c.a, node); !strings.HasPrefix(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s: diagnoseFirewall() = %q, want %q", c.what, got, c.want)
		}
	}
}
