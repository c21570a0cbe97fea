package controller

import (
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestJobStopsAvoidingNodeAfterExpiryTime checks that a job stops avoiding a node at the expiry
// time, although the entry remains in the job's record.
func TestJobStopsAvoidingNodeAfterExpiryTime(t *testing.T) {
	j := &pb.Job{Avoid: []*pb.AvoidedNode{{NodeId: "n-a", UntilMs: 10}, {NodeId: "n-b", UntilMs: 20}}}
	for now, want := range map[int64][]string{9: {"n-a", "n-b"}, 10: {"n-b"}, 20: nil} {
		if got := avoidedNodeIDs(j, now); !slices.Equal(got, want) {
			t.Errorf("avoidedNodeIDs() at %d ms = %v, want %v", now, got, want)
		}
	}
}

// TestPortsOfUnmanagedProcessesCountAsInUse checks that a port on which an unrelated process
// listens is as unavailable as a port that is allocated to a task.
func TestPortsOfUnmanagedProcessesCountAsInUse(t *testing.T) {
	account := &pb.NodeAccount{PortsAllocated: []int32{20001, 20003}}
	if got := portsInUse(&pb.Node{PortsTaken: []int32{20000, 20003}}, account); !slices.Equal(got, []int32{20000, 20001, 20003}) {
		t.Errorf("portsInUse() = %v, want [20000 20001 20003]", got)
	}
	if got := portsInUse(&pb.Node{}, account); !slices.Equal(got, account.PortsAllocated) {
		t.Errorf("portsInUse() without foreign ports = %v, want %v", got, account.PortsAllocated)
	}
}
