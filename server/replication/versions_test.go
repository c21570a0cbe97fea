package replication

import (
	"fmt"
	"slices"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestArtifactIsReplicatedWhenEveryNodeIsLimited(t *testing.T) {
	limits := map[string][]string{"a": {"vision/a"}, "b": {"vision/b"}, "c": {"language"}}
	for _, test := range []struct {
		queue       string
		nodes, want []string
	}{
		{"", []string{"a", "c"}, []string{"a", "c"}},
		{"vision", []string{"a", "b", "c"}, []string{"a", "b"}},
		{"vision", []string{"a", "c"}, []string{"a"}},
		{"vision/a", []string{"a", "b", "c"}, []string{"a"}},
		{"", []string{"a", "c", "unlimited"}, []string{"a", "unlimited"}},
	} {
		c := newTestCluster(t)
		for _, id := range test.nodes {
			c.addNode(&pb.Node{Id: id, Queues: limits[id]})
		}
		c.edit(func(x *state.Txn) { x.PutArtifact(&pb.Artifact{Name: "model", Queue: test.queue}) })
		c.publish(&pb.ArtifactVersion{Artifact: "model", NodeIds: []string{"a"}})
		c.plan()
		got := slices.DeleteFunc(slices.Clone(test.nodes), func(id string) bool { return c.sent[id].Len() == 0 || c.sent[id].all()[0].spare })
		if !slices.Equal(got, test.want) {
			t.Errorf("an artifact of queue %q on the nodes %v is planned for %v, want %v", test.queue, test.nodes, got, test.want)
		}
		isUnderReplicated := c.planner.Content().Health().UnderReplicated != nil
		if want := slices.Contains(test.want, "b") || slices.Contains(test.want, "c"); isUnderReplicated != want {
			t.Errorf("an artifact of queue %q on the nodes %v is under-replicated: %v, want %v", test.queue, test.nodes, isUnderReplicated, want)
		}
	}
}

func TestVersionsOfAnArtifactShareTheirSecondNode(t *testing.T) {
	for _, job := range []string{"", "train-1"} {
		c := newTestCluster(t)
		ids := []string{"a1", "a2", "b1", "c1", "d1", "e1"}
		for _, id := range ids {
			c.addNode(nodeOnMachine(id))
		}
		for i := range 3 * versionsPerPeer {
			c.publish(&pb.ArtifactVersion{Artifact: "model", JobId: job, NodeIds: ids[:1+i%2]})
		}
		c.plan()
		if got := c.countFetches(); len(got) != 1 || got["a2"] > 0 {
			t.Errorf("the versions of job %q are fetched by %v, want one node on another machine", job, got)
		}
	}
}

func TestPushedVersionIsCopiedToNodeWithPreviousVersion(t *testing.T) {
	for name, test := range map[string]struct {
		previousJob string
		deleted     uint64 // versions between the previous and the new version
		drained     string
		holders     []string
		want        string
	}{
		"after a push":          {holders: []string{"a1", "c1"}, want: "c1"},
		"after a job's output":  {previousJob: "train-1", holders: []string{"a1", "d1"}, want: "d1"},
		"after a deleted push":  {deleted: 1, holders: []string{"a1", "e1"}, want: "e1"},
		"holder on one machine": {holders: []string{"a1", "a2", "f1"}, want: "f1"},
		"drained holder":        {drained: "b1", holders: []string{"a1", "b1", "g1"}, want: "g1"},
	} {
		c := newTestCluster(t)
		c.addRacks(50)
		for _, id := range test.holders {
			c.addNode(nodeOnMachine(id))
		}
		if test.drained != "" {
			c.changeNode(test.drained, func(n *pb.Node) { n.Drain = &pb.Drain{} })
		}
		c.publish(&pb.ArtifactVersion{Artifact: "corpus", JobId: test.previousJob, NodeIds: test.holders})
		c.edit(func(x *state.Txn) { x.PutArtifact(&pb.Artifact{Name: "corpus", Made: 1 + test.deleted}) })
		c.publish(&pb.ArtifactVersion{Artifact: "corpus", NodeIds: []string{"a1"}})
		c.plan()
		if got := c.countFetches(); len(got) != 1 || got[test.want] != 1 {
			t.Errorf("%s: the new version is fetched by %v, want %s", name, got, test.want)
		}
	}
}

func TestSuccessorsOfPopularVersionsAreSpread(t *testing.T) {
	c := newTestCluster(t)
	nodes := c.addRacks(50)
	for i := range 100 {
		name := fmt.Sprint("code-", i)
		c.publish(&pb.ArtifactVersion{Artifact: name, NodeIds: nodes})
		c.publish(&pb.ArtifactVersion{Artifact: name, NodeIds: []string{nodes[i%50]}})
	}
	c.plan()
	checkMostFetches(t, c.countFetches(), 100, 10)
}

func TestOutputsOfManyJobsAreSpread(t *testing.T) {
	for _, test := range []struct {
		array    string
		wantMost int
	}{{"sweep-1", 20}, {"", 3 * versionsPerPeer}} {
		c := newTestCluster(t)
		nodes := c.addRacks(50)
		for i := range 400 {
			c.publish(&pb.ArtifactVersion{Artifact: "model", JobId: fmt.Sprint("run-", i), Array: test.array, NodeIds: []string{nodes[i%50]}})
		}
		c.plan()
		checkMostFetches(t, c.countFetches(), 400, test.wantMost)
	}
}

func TestHoldersOfPopularVersionLearnFewSources(t *testing.T) {
	c := newTestCluster(t)
	nodes := c.addRacks(100)
	c.publish(&pb.ArtifactVersion{Artifact: "code", NodeIds: nodes})
	c.plan()
	for _, id := range nodes {
		if got := len(c.sent[id].all()[0].sources); got != maxSources {
			t.Fatalf("node %s learns %d sources, want %d", id, got, maxSources)
		}
	}
}
