package replication

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

const fullDiskReason = "the disk is full: 0 MiB of 1024 MiB are free"

// sitePartCase describes a part that the node a1 has stored. The first letter of a node's ID is its zone, and
// the ID of an outbound-only node ends in "nat".
type sitePartCase struct {
	name         string
	nodes        string // the nodes other than a1
	holders      string // the holders other than a1
	reader       string
	stalled      string
	disconnected string
	drained      string
	full         string // the node whose disk is full
	hasNoZones   bool

	wantFetcher string // empty if no node fetches the part
	wantSafe    bool
}

func (test sitePartCase) build(t *testing.T) (*testCluster, *pb.ArtifactVersion) {
	c := newTestCluster(t)
	for _, id := range strings.Fields("a1 " + test.nodes) {
		n := &pb.Node{Id: id, BootId: id}
		if !test.hasNoZones {
			n.Labels = map[string]string{"zone": id[:1]}
		}
		if strings.HasSuffix(id, "nat") {
			n.Unreached = "no route to host"
		}
		if id == test.drained {
			n.Drain = &pb.Drain{}
		}
		if id == test.full {
			n.Unfit = fullDiskReason
		}
		c.addNode(n)
	}
	v := &pb.ArtifactVersion{Artifact: "rounds", NodeIds: strings.Fields("a1 " + test.holders)}
	v.SitePart = &pb.SitePart{NodeId: "a1", Label: "zone", LabelValue: c.st.Node("a1").Labels["zone"], ReaderNodeId: test.reader}
	for _, id := range strings.Fields(test.stalled) {
		c.planner.stalls.recordStall(seriesOf(stored.VersionKey(v)), id, c.now.Elapsed)
	}
	for _, id := range strings.Fields(test.disconnected) {
		c.disconnect(id)
		c.advance(reconnectTimeout)
	}
	c.publish(v)
	c.plan()
	return c, v
}

func fetchingNodes(c *testCluster) string {
	return strings.Join(slices.Sorted(maps.Keys(c.countFetches())), " ")
}

func TestSitePartIsCopiedOutsideItsSite(t *testing.T) {
	for _, test := range []sitePartCase{
		{name: "another zone", nodes: "a2 a3 a4 b1", wantFetcher: "b1"},
		{name: "reader", nodes: "b1 b2 b3 c1", reader: "b2", wantFetcher: "b2"},
		{name: "reader in the site", nodes: "a2 b1", reader: "a2", wantFetcher: "b1"},
		{name: "reachable node before the reader", nodes: "bnat c1", reader: "bnat", wantFetcher: "c1"},
		{name: "only outbound-only nodes", nodes: "a2 bnat cnat", reader: "cnat", wantFetcher: "cnat"},
		{name: "disconnected reader", nodes: "b1 c1", reader: "b1", disconnected: "b1", wantFetcher: "c1"},
		{name: "drained reader", nodes: "b1 c1", reader: "b1", drained: "b1", wantFetcher: "c1"},
		{name: "stalled reader", nodes: "b1 cnat", reader: "b1", stalled: "b1", wantFetcher: "cnat"},
		{name: "two copies in the site", nodes: "a2 b1", holders: "a2", wantFetcher: "b1"},
		{name: "no zones", nodes: "a2", hasNoZones: true, wantFetcher: "a2"},

		{name: "copied", nodes: "a2 b1 c1", holders: "b1", wantSafe: true},
		{name: "site is lost after the copy", nodes: "b1 c1", holders: "b1", disconnected: "a1", wantFetcher: "c1", wantSafe: true},
		{name: "copy is lost", nodes: "b1 c1", holders: "b1", disconnected: "b1", wantFetcher: "c1"},
		{name: "no source", nodes: "b1", disconnected: "a1"},

		{name: "single node", wantSafe: true},
		{name: "single zone", nodes: "a2", wantFetcher: "a2", wantSafe: true},
		{name: "single zone with two copies", nodes: "a2 a3", holders: "a2", wantSafe: true},
		{name: "all outside nodes have stalled", nodes: "a2 b1", stalled: "b1", wantFetcher: "a2", wantSafe: true},
		{name: "full reader", nodes: "b1 cnat", reader: "b1", full: "b1", wantFetcher: "cnat"},
		{name: "only outside node is full", nodes: "a2 b1", full: "b1", wantFetcher: "a2", wantSafe: true},
		{name: "only other node is full", nodes: "b1", full: "b1", wantSafe: true},
		{name: "holder is full", nodes: "b1 c1", holders: "b1", full: "b1", wantSafe: true},
		{name: "two stalls", nodes: "b1 b2 b3", stalled: "b1 b2", wantFetcher: "b3"},
		{name: "too many stalls", nodes: "b1 b2 b3 b4", stalled: "b1 b2 b3", wantFetcher: "b4", wantSafe: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			c, v := test.build(t)
			if got := fetchingNodes(c); got != test.wantFetcher {
				t.Errorf("the part is fetched by %q, want %q", got, test.wantFetcher)
			}
			if got := c.planner.IsSitePartSafe(v); got != test.wantSafe {
				t.Errorf("IsSitePartSafe() = %t, want %t", got, test.wantSafe)
			}
		})
	}
}

func TestSitePartStaysOffOtherTeamsNodes(t *testing.T) {
	c, v := sitePartCase{nodes: "a2 b1", reader: "b1"}.build(t)
	c.edit(func(x *state.Txn) { x.PutArtifact(&pb.Artifact{Name: v.Artifact, Queue: "red", Made: v.Version}) })
	c.changeNode("b1", func(n *pb.Node) { n.Queues = []string{"blue"} })
	c.plan()
	if got, isSafe := fetchingNodes(c), c.planner.IsSitePartSafe(v); got != "a2" || !isSafe {
		t.Errorf("the part is fetched by %q and IsSitePartSafe() = %t, want a2 and true", got, isSafe)
	}
}

func TestSitePartGetsNewCopyAfterHolderMovesIntoSite(t *testing.T) {
	c, v := sitePartCase{nodes: "b1 c1", holders: "b1"}.build(t)
	c.changeNode("b1", func(n *pb.Node) { n.Labels = map[string]string{"zone": "a"} })
	c.plan()
	if got, isSafe := fetchingNodes(c), c.planner.IsSitePartSafe(v); got != "c1" || isSafe {
		t.Errorf("the part is fetched by %q and IsSitePartSafe() = %t, want c1 and false", got, isSafe)
	}
}

func TestSitePartGetsCopyAfterDiskRecovers(t *testing.T) {
	c, v := sitePartCase{nodes: "b1", full: "b1"}.build(t)
	c.changeNode("b1", func(n *pb.Node) { n.Unfit = "a device has failed" })
	c.plan()
	if got, isSafe := fetchingNodes(c), c.planner.IsSitePartSafe(v); got != "b1" || isSafe {
		t.Errorf("the part is fetched by %q and IsSitePartSafe() = %t, want b1 and false", got, isSafe)
	}
}

func TestSitePartLossesCountsOnlyLosses(t *testing.T) {
	c, v := sitePartCase{nodes: "b1 c1"}.build(t)
	setHolders := func(ids ...string) {
		next := state.CopyArtifactVersion(v)
		next.NodeIds = ids
		c.edit(func(x *state.Txn) { x.PutArtifactVersion(next) })
	}
	silence := func(n *pb.Node) { n.State = pb.NodeState_NODE_STATE_SILENT }
	for _, step := range []struct {
		name   string
		change func()
		isLoss bool
	}{
		{"new copy", func() { setHolders("a1", "b1") }, false},
		{"other node is unreachable", func() { c.changeNode("c1", silence) }, false},
		{"holder is unreachable", func() { c.changeNode("b1", silence) }, true},
		{"copy is removed", func() { setHolders("b1") }, true},
	} {
		before := c.planner.SitePartLosses()
		step.change()
		c.plan()
		if got := c.planner.SitePartLosses() > before; got != step.isLoss {
			t.Errorf("%s: the counter has grown: %t, want %t", step.name, got, step.isLoss)
		}
	}
}

func TestNewLeaderWaitsForNodeOutsideSite(t *testing.T) {
	c, v := sitePartCase{nodes: "b1"}.build(t)
	c.changeLeader()
	c.connect("a1")
	c.plan()
	if c.planner.IsSitePartSafe(v) {
		t.Error("IsSitePartSafe() = true while b1 can still reconnect, want false")
	}
	c.advance(reconnectTimeout)
	c.plan()
	if !c.planner.IsSitePartSafe(v) {
		t.Error("IsSitePartSafe() = false after b1 has failed to reconnect, want true")
	}
}
