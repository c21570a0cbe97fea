package replication

import (
	"fmt"
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestRanksKeepTheirPeersAfterLeaderChangeDuringSave(t *testing.T) {
	c := newTestCluster(t)
	nodes := c.addRacks(16, 16)
	c.addGang("gang", &pb.CheckpointSpec{}, nodes)
	c.save("gang", 1, nil)
	c.replicate()
	c.save("gang", 2, nil)

	c.changeLeader()
	for _, id := range nodes {
		c.connect(id)
		c.plan()
	}
	c.replicate()

	steps := c.st.SavedSteps("gang")
	moved := 0
	inOneRack := 0
	for rank, part := range steps[0].Ranks {
		if !slices.Equal(part.NodeIds, steps[1].Ranks[rank].NodeIds) {
			moved++
		}
		if rackOf(c.st.Node(part.NodeIds[0])) == rackOf(c.st.Node(part.NodeIds[1])) {
			inOneRack++
		}
	}
	if moved > 0 || inOneRack > 0 {
		t.Errorf("%d of %d ranks have another peer, and %d have both copies in one rack; want none", moved, len(nodes), inOneRack)
	}
}

func TestSecondCopiesOfVersionsAreSpreadAfterLeaderChange(t *testing.T) {
	c := newTestCluster(t)
	nodes := c.addRacks(32)
	for i := range 400 {
		c.publish(&pb.ArtifactVersion{Artifact: "results", JobId: fmt.Sprint("run-", i), Array: "sweep", NodeIds: []string{nodes[i%2]}})
	}

	c.changeLeader()
	for _, id := range nodes {
		c.connect(id)
		c.plan()
	}

	checkMostFetches(t, c.countFetches(), 400, 40)
}

func TestSingleRankKeepsItsPeerAfterLeaderChangeDuringSave(t *testing.T) {
	c := newTestCluster(t)
	nodes := c.addRacks(4, 4)
	c.addGang("train", &pb.CheckpointSpec{}, nodes[:1])
	c.save("train", 1, nil)
	c.replicate()
	c.save("train", 2, nil)

	c.changeLeader()
	for _, id := range nodes {
		c.connect(id)
		c.plan()
	}
	c.replicate()

	steps := c.st.SavedSteps("train")
	got := steps[0].Ranks[0].NodeIds
	want := steps[1].Ranks[0].NodeIds
	if !slices.Equal(got, want) {
		t.Errorf("the new save is on %v, want %v, which are in different racks", got, want)
	}
}
