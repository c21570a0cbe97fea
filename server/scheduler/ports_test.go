package scheduler

import (
	"slices"
	"testing"

	"llmos/proto/taskconventions"
)

func TestPortsAfterRendezvousPortStayUnassigned(t *testing.T) {
	for seed := range uint64(200) {
		// An earlier pass assigned the rendezvous port 20017, and another program uses 20040.
		n := &Node{PortMin: 20000, PortMax: 20099, Ports: []int32{20017, 20040}, Holdings: []JobHolding{{RendezvousPort: 20017}}}
		given := pickFreePorts(n, 3, true, seed, nil)
		given = pickFreePorts(n, 2, true, seed*7, given)
		given = pickFreePorts(n, 30, false, seed*13, given)
		if len(given) != 35 {
			t.Fatalf("seed %d: pickFreePorts() returned %d ports, want 35", seed, len(given))
		}
		all := append(given, assignedPort{20017, true}, assignedPort{20040, false})
		for _, first := range all {
			for _, other := range all {
				if first.rendezvous && first.port < other.port && other.port <= first.port+taskconventions.PortsAfterRendezvous {
					t.Fatalf("seed %d: pickFreePorts() assigned port %d, want the block after rendezvous port %d unassigned", seed, other.port, first.port)
				}
			}
		}
	}
}

// TestEveryCountedPortCanBeAssigned fills small ranges, including ranges that contain NCCL's port.
func TestEveryCountedPortCanBeAssigned(t *testing.T) {
	for _, c := range []struct {
		node Node
		want []int32
	}{
		{Node{PortMin: 20000, PortMax: 20000}, []int32{20000}},
		{Node{PortMin: 20000, PortMax: 20003, Ports: []int32{20001}, Holdings: []JobHolding{{RendezvousPort: 20001}}}, []int32{20000, 20002, 20003}},
		{Node{PortMin: 28027, PortMax: 28029}, []int32{28027, 28029}},
		{Node{PortMin: 28027, PortMax: 28029, Ports: []int32{28028}}, []int32{28027, 28029}},
		{Node{PortMin: 28028, PortMax: 28028}, nil},
	} {
		for seed := range uint64(8) {
			var got []int32
			for _, g := range pickFreePorts(&c.node, 10, true, seed, nil) {
				got = append(got, g.port)
			}
			slices.Sort(got)
			if free := countFreePorts(&c.node, modeFree); !slices.Equal(got, c.want) || int(free) != len(c.want) {
				t.Errorf("range %d-%d: pickFreePorts() = %v and countFreePorts() = %d, want %v and their count", c.node.PortMin, c.node.PortMax, got, free, c.want)
			}
		}
	}
}
