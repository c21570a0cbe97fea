package controller

import (
	"slices"
	"testing"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

func TestArtifactIsReplicatedWhenEveryNodeIsLimited(t *testing.T) {
	limits := map[string][]string{"a": {"vision/a"}, "b": {"vision/b"}, "c": {"language"}}
	for _, c := range []struct {
		queue       string
		nodes, want []string
	}{
		{"", []string{"a", "c"}, []string{"a", "c"}},
		{"vision", []string{"a", "b", "c"}, []string{"a", "b"}},
		{"vision", []string{"a", "c"}, []string{"a"}},
		{"vision/a", []string{"a", "b", "c"}, []string{"a"}},
		{"", []string{"a", "c", "unlimited"}, []string{"a", "unlimited"}},
	} {
		x := state.Begin(state.New(), 1, dayMS)
		x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: stateversion.NodeQueues})
		nodes := replicationNodes{sources: c.nodes, targets: c.nodes, limited: map[string]*pb.Node{}}
		for _, id := range c.nodes {
			nodes.limited[id] = &pb.Node{Id: id, Name: id, State: pb.NodeState_NODE_STATE_READY, Queues: limits[id]}
			if f := x.PutNode(nodes.limited[id]); f != nil {
				t.Fatalf("PutNode() = %v, want no fault", f)
			}
		}
		x.PutArtifact(&pb.Artifact{Name: "model", Queue: c.queue})
		x.PutArtifactVersion(&pb.ArtifactVersion{Artifact: "model", Version: 1, ManifestSha256: make([]byte, 32), NodeIds: []string{"a"}})
		st := x.Commit()
		nodes.node = st.Node
		var got []string
		for id, holdings := range New(Config{}, st, 0).planArtifactHoldings(nodes) {
			if !holdings[0].Spare {
				got = append(got, id)
			}
		}
		if slices.Sort(got); !slices.Equal(got, c.want) {
			t.Errorf("planArtifactHoldings() for queue %q on the nodes %v selected %v, want %v", c.queue, c.nodes, got, c.want)
		}
		if got, want := st.ContentHealth().UnderReplicated != nil, slices.Contains(c.want, "b") || slices.Contains(c.want, "c"); got != want {
			t.Errorf("an artifact of queue %q on the nodes %v is under-replicated: %v, want %v", c.queue, c.nodes, got, want)
		}
	}
}
