package pools

import (
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// reportNode registers a host again after a change of its report.
func (c *testCluster) reportNode(host string, change func(*pb.Node)) {
	report := register(host, 8)
	change(report.GetRegisterNode().Node)
	c.mustApply(report)
}

func (c *testCluster) checkBlocked(want string) {
	c.t.Helper()
	if got := DescribeBlockedReleases(c.state(), c.state().Pool("p"), nil, c.nowMS); got != want {
		c.t.Errorf("the blocked releases are described as\n%q, want\n%q", got, want)
	}
}

func TestHostWithLocalDataIsKeptUntilForced(t *testing.T) {
	for want, data := range map[string]*pb.LocalData{
		"2 task logs":                          {Logs: 2},
		"the unstored files of 1 task":         {UnstoredTasks: 1, UnstoredTaskIds: []string{"secret-1.e1.r0"}},
		"1 checkpoint (5 bytes) in quarantine": {Quarantined: &pb.ContentSummary{Checkpoints: 1, SizeBytes: 5}},
	} {
		c := newCluster(t, poolSpec("p", 8, 0, 1))
		c.mustApply(register("permanent", 0))
		c.join(8, "p-a")
		c.reportNode("p-a", func(n *pb.Node) { n.LocalData = &pb.LocalData{} })
		c.scan(0, "")
		c.scan(hourMS, "drain p-a")
		data.DrainSinceMs = c.nowMS
		c.scan(1000, "") // the agent has not counted its logs
		c.reportNode("p-a", func(n *pb.Node) { n.LocalData = data })
		c.scan(59_000, "")
		c.checkBlocked("keeps 1 unused host with 8 GPUs for 1m0s, because the release of p-a would lose " + want + "; to see how to release the host, run: llmos nodes p-a")
		if f := c.apply(change(&pb.ChangePool{Name: "p-a", Change: &pb.ChangePool_Release{Release: true}})); f == nil {
			t.Errorf("the state machine released a host with %s", want)
		}
		c.mustApply(&pb.Command{Op: &pb.Command_RemoveNode{RemoveNode: &pb.RemoveNode{NodeId: "p-a"}}})
		if got := c.state().PoolHost("p-a").State; got != pb.PoolHostState_POOL_HOST_STATE_DELETING {
			t.Errorf("after a forced removal, the host is %s, want it deleted", got)
		}
	}
}

func TestHostWithOrphanedTaskIsNotIdle(t *testing.T) {
	c := newCluster(t, poolSpec("p", 8, 0, 1))
	c.join(8, "p-a")
	c.reportNode("p-a", func(n *pb.Node) { n.Strays = []*pb.Stray{{TaskId: "train-1.e1.r0"}} })
	c.scan(0, "")
	c.scan(hourMS, "")
	c.reportNode("p-a", func(*pb.Node) {})
	c.scan(0, "")
	c.scan(hourMS, "drain p-a")
}

func TestOverdueCopiesGoToOneHostOfThePool(t *testing.T) {
	c := newCluster(t, poolSpec("p", 8, 0, 2))
	c.mustApply(register("full", 0))
	c.join(8, "p-a", "p-b")
	for _, host := range []string{"p-a", "p-b"} {
		version := &pb.ArtifactVersion{Artifact: host, ManifestSha256: fakeHash, ContentName: "model", SizeBytes: 1}
		c.mustApply(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{Version: version, NodeId: host}}})
	}
	c.scan(0, "")
	c.scan(hourMS, "drain p-a, drain p-b")
	c.scan(1000, "")
	c.checkBlocked("")
	c.scan(copyStartTime.Milliseconds(), "undrain p-a")
	c.scan(1000, "")
	c.mustApply(&pb.Command{Op: &pb.Command_HoldArtifact{HoldArtifact: &pb.HoldArtifact{Artifact: "p-b", Version: 1, ManifestSha256: fakeHash, NodeId: "p-a"}}})
	c.scan(1000, "drain p-a, release p-b")
	c.scan(60_000, "")
	c.checkBlocked("keeps 1 unused host with 8 GPUs for 1m0s, because the release of p-a would lose 2 artifact versions (2 bytes); to see how to release the host, run: llmos nodes p-a")
}

func TestServerKeepsItsPoolHost(t *testing.T) {
	servers := []*pb.ServerStatus{{Id: "s-1", BootId: "boot", Reachable: true}}
	for addr, kept := range map[string]bool{"10.0.0.2:7301": true, "127.0.0.1:7301": false} {
		c := newCluster(t, poolSpec("p", 8, 0, 1))
		c.join(8, "p-a")
		c.reportNode("p-a", func(n *pb.Node) { n.Addr, n.BootId = addr, "boot" })
		if o := findObstacles(state.NewContentIndex(c.state()), c.state().Node("p-a"), servers, c.nowMS); o.allowRelease(true) == kept {
			t.Errorf("the release of the host at %s is allowed: %t, want %t", addr, kept, !kept)
		}
	}
}

func TestDepartedHostWithDataFreesItsPlaceAndIsKept(t *testing.T) {
	c := newCluster(t, poolSpec("p", 8, 0, 1))
	c.join(8, "p-a")
	c.reportNode("p-a", func(n *pb.Node) {
		n.Departure = &pb.Departure{DeadlineMs: c.nowMS + 1000}
		n.LocalData = &pb.LocalData{UnreplicatedLogs: true}
	})
	c.mustApply(&pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: "p-a", State: pb.NodeState_NODE_STATE_SILENT}}})
	c.checkDemand(map[string]int{"p": 1}, gang("a", 1, 8))
	c.scan(0, "drain p-a")
	c.scan(hourMS, "")
	c.checkBlocked("keeps 1 unused host with 8 GPUs for 1h0m0s, because the release of p-a would lose the logs of tasks that ran while no other node was ready; " +
		"to see how to release the host, run: llmos nodes p-a")
	c.join(8, "p-b")
}
