package autopilot

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

// planWithAgents plans the upgrade of a single server from state version 10 to 11, one hour after time 0.
func planWithAgents(nodes []*pb.Node, releases map[string]uint32) *pb.Upgrade {
	servers := []ServerVersion{{ID: "a", Reachable: true, MaxStateVersion: 11}}
	return PlanUpgrade(10, 11, servers, Agents{Nodes: slices.Values(nodes), Releases: releases, NowMS: time.Hour.Milliseconds()})
}

func TestUpgradeWaitsForAgents(t *testing.T) {
	const ready, silent, lost = pb.NodeState_NODE_STATE_READY, pb.NodeState_NODE_STATE_SILENT, pb.NodeState_NODE_STATE_LOST
	const old = "gpu-1 is running an agent older than llmos 0.11"
	const away = "gpu-1 is unreachable and not upgraded (an unreachable node blocks the upgrade for 10 minutes)"
	for _, c := range []struct {
		name     string
		release  uint32 // 0 if the node has no session
		version  string
		state    pb.NodeState
		stateAge time.Duration
		want     string
	}{
		{"upgraded", 11, "", ready, time.Hour, ""},
		{"newer", 12, "", ready, time.Hour, ""},
		{"old", 10, "0.10.0", ready, time.Hour, old},
		{"not yet connected to a new leader", 0, "0.10.0", ready, time.Hour, away},
		{"rebooting", 0, "0.10.0", silent, 9 * time.Minute, away},
		{"rebooting after its upgrade", 0, "0.11.0+1.gabc", silent, time.Minute, ""},
		{"down for long", 0, "0.10.0", lost, 10 * time.Minute, ""},
	} {
		node := &pb.Node{Id: "n-1", Name: "gpu-1", Version: c.version, State: c.state,
			StateSinceMs: (time.Hour - c.stateAge).Milliseconds()}
		releases := map[string]uint32{}
		if c.release > 0 {
			releases[node.Id] = c.release
		}
		u := planWithAgents([]*pb.Node{node}, releases)
		isDue := u.StateVersionNext == 11 && u.RaiseInMs == 0
		if u.WaitsFor != c.want || isDue != (c.want == "") {
			t.Errorf("%s: PlanUpgrade() = %v, want to wait for %q, and otherwise an immediate raise", c.name, u, c.want)
		}
	}
}

func TestUpgradeNamesTenOfManyBlockingNodes(t *testing.T) {
	var nodes []*pb.Node
	releases := map[string]uint32{}
	for i := range 2000 {
		name := fmt.Sprintf("gpu-%04d", 1999-i)
		nodes = append(nodes, &pb.Node{Id: name, Name: name})
		releases[name] = 10
	}
	u := planWithAgents(nodes, releases)
	if u.BlockingNodeCount != 2000 || len(u.BlockingNodes) != 10 || !strings.Contains(u.WaitsFor, "gpu-0009 and 1990 more are running") {
		t.Errorf("PlanUpgrade() = %v, want the first 10 of 2000 nodes", u)
	}
	if hint := UpgradeHint(u); !strings.Contains(hint, "restart their agents") {
		t.Errorf("UpgradeHint() = %q, want advice about the agents", hint)
	}
}
