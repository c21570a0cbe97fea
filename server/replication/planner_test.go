package replication

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// TestIncrementalPlanEqualsPlanFromScratch changes content, nodes and time at random. testCluster.plan
// compares the result with that of a new planner.
func TestIncrementalPlanEqualsPlanFromScratch(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := newTestCluster(t)
		var nodes, jobs []string
		addNode := func() {
			n := &pb.Node{Id: fmt.Sprint("n-", len(nodes)), BootId: fmt.Sprint(rapid.IntRange(0, 5).Draw(t, "machine"))}
			n.Labels = map[string]string{"rack": fmt.Sprint(rapid.IntRange(0, 2).Draw(t, "rack"))}
			c.addNode(n)
			nodes = append(nodes, n.Id)
		}
		for range rapid.IntRange(1, 5).Draw(t, "nodes") {
			addNode()
		}
		node := func() string { return rapid.SampledFrom(nodes).Draw(t, "node") }
		queue := func() string { return rapid.SampledFrom([]string{"", "a", "a/b", "default"}).Draw(t, "queue") }
		for i := range 2 {
			spec := &pb.CheckpointSpec{Keep: 2, Copies: rapid.Int32Range(1, 3).Draw(t, "copies"), MemoryEveryMs: int64(i) * 30_000}
			jobs = append(jobs, fmt.Sprint("job-", i))
			c.addGang(jobs[i], spec, rapid.SliceOfN(rapid.SampledFrom(nodes), 1, 3).Draw(t, "gang"))
		}
		job := func() string { return rapid.SampledFrom(jobs).Draw(t, "job") }
		var step int64
		t.Repeat(map[string]func(*rapid.T){
			"add node": func(*rapid.T) { addNode() },
			"connect":  func(*rapid.T) { c.connect(node()) },
			"close":    func(*rapid.T) { c.disconnect(node()) },
			"change node": func(t *rapid.T) {
				c.changeNode(node(), rapid.SampledFrom(nodeChanges).Draw(t, "change"))
			},
			"limit node": func(*rapid.T) {
				c.changeNode(node(), func(n *pb.Node) {
					n.Queues = slices.DeleteFunc([]string{queue()}, func(q string) bool { return q == "" })
				})
			},
			"save": func(t *rapid.T) {
				step++
				missing := rapid.Int32Range(0, 8).Draw(t, "missing rank")
				c.save(job(), step, func(task *pb.Task) bool { return task.Rank != missing })
			},
			"end task": func(*rapid.T) {
				task := state.CopyTask(c.st.Task(state.TaskID(job(), 1, 0)))
				task.State = pb.TaskState_TASK_STATE_STOPPED
				c.edit(func(x *state.Txn) { c.check(x.PutTask(task)) })
			},
			"publish": func(t *rapid.T) {
				c.publish(&pb.ArtifactVersion{Artifact: "model", Copies: rapid.Int32Range(0, 3).Draw(t, "copies"), NodeIds: []string{node()}})
			},
			"move artifact": func(*rapid.T) {
				c.edit(func(x *state.Txn) {
					x.PutArtifact(&pb.Artifact{Name: "model", Queue: queue(), Made: x.Artifact("model").GetMade()})
				})
			},
			"use artifact": func(*rapid.T) {
				c.edit(func(x *state.Txn) {
					for v := range c.st.ArtifactVersions("") {
						setHolder(x, &nodeCopy{version: v}, node(), true)
					}
				})
			},
			"fetch": func(*rapid.T) { c.completeFetches(node()) },
			"lose": func(t *rapid.T) {
				id := node()
				if copies := c.planner.Holdings(id).all(); len(copies) > 0 {
					lost := copies[rapid.IntRange(0, len(copies)-1).Draw(t, "copy")]
					c.edit(func(x *state.Txn) { setHolder(x, &lost, id, false) })
				}
			},
			"prune": func(*rapid.T) {
				c.edit(func(x *state.Txn) {
					for _, prune := range c.planner.Prunes("", 1) {
						for _, part := range c.st.SavedStep(prune.JobId, prune.Steps[0]).Ranks {
							x.DeleteCheckpoint(part)
						}
					}
				})
			},
			"pause": func(*rapid.T) {
				meta := c.st.Cluster()
				c.edit(func(x *state.Txn) {
					x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: meta.StateVersion, Paused: !meta.Paused})
				})
			},
			"wait": func(t *rapid.T) {
				c.advance(rapid.SampledFrom([]time.Duration{20 * time.Second, 2 * time.Minute, time.Hour}).Draw(t, "time"))
			},
			"": func(t *rapid.T) {
				checkHoldingsListAllCopies(c, nodes)
				if rapid.Bool().Draw(t, "plan") {
					c.plan()
				}
			},
		})
		c.plan()
	})
}

var nodeChanges = []func(*pb.Node){
	func(n *pb.Node) { n.State = pb.NodeState_NODE_STATE_SILENT },
	func(n *pb.Node) { n.State = pb.NodeState_NODE_STATE_READY },
	func(n *pb.Node) { n.Drain = &pb.Drain{} },
	func(n *pb.Node) { n.Drain, n.Departure = &pb.Drain{}, &pb.Departure{} },
	func(n *pb.Node) { n.Drain, n.Departure = nil, nil },
	func(n *pb.Node) { n.Addr += "0" },
	func(n *pb.Node) { n.BootId += "0" },
	func(n *pb.Node) { n.Labels = nil },
}

// checkHoldingsListAllCopies checks that no node would delete a recorded copy, even while plans are stale.
// A spare copy must leave another copy.
func checkHoldingsListAllCopies(c *testCluster, nodes []string) {
	kept := map[*pb.ArtifactVersion]bool{}
	for _, id := range nodes {
		held := 0
		for _, one := range c.planner.Holdings(id).all() {
			if one.held {
				held++
				kept[one.version] = kept[one.version] || !one.spare
			}
		}
		want := len(slices.Collect(c.st.NodeArtifacts(id))) + len(slices.Collect(c.st.NodeCheckpoints(id)))
		if held != want {
			c.t.Fatalf("the holdings of %s list %d of its %d copies", id, held, want)
		}
	}
	for v, isKept := range kept {
		if !isKept {
			c.t.Fatalf("every copy of %v is spare", v)
		}
	}
}

func TestChangeReachesOnlyAffectedNodes(t *testing.T) {
	c := newTestCluster(t)
	nodes := c.addRacks(10, 10, 10)
	c.addGang("gang", &pb.CheckpointSpec{}, nodes[:20])
	c.save("gang", 1, nil)
	for i, id := range nodes {
		c.publish(&pb.ArtifactVersion{Artifact: fmt.Sprint("data-", i), NodeIds: []string{id}})
	}
	c.replicate()

	c.addGang("small", &pb.CheckpointSpec{}, nodes[25:26])
	if c.planner.HasWork() {
		t.Error("HasWork() = true after a job without checkpoints has started, want false")
	}
	c.save("small", 1, nil)
	if got := c.planner.staleJobs.items; !slices.Equal(got, []string{"small"}) || c.planner.staleVersions.len() > 0 {
		t.Errorf("a save replans the jobs %v and %d versions, want only the saving job", got, c.planner.staleVersions.len())
	}
	if got := c.plan(); len(got) != 2 || !slices.Contains(got, nodes[25]) {
		t.Errorf("a save changes the nodes %v, want %s and its peer", got, nodes[25])
	}
}

func TestNewLeaderCopiesNothingWhileNodesReconnect(t *testing.T) {
	c := newTestCluster(t)
	nodes := c.addRacks(3, 3)
	c.addGang("gang", &pb.CheckpointSpec{}, nodes)
	c.save("gang", 1, nil)
	c.publish(&pb.ArtifactVersion{Artifact: "data", NodeIds: []string{nodes[0], nodes[5]}})
	c.replicate()

	c.changeLeader()
	for _, id := range nodes[:5] {
		c.connect(id)
		c.plan()
		checkMostFetches(t, c.countFetches(), 0, 0)
	}
	c.changeNode(nodes[5], func(n *pb.Node) { n.State = pb.NodeState_NODE_STATE_SILENT })
	c.plan()
	checkMostFetches(t, c.countFetches(), 3, 3) // the version, the node's part, and its replica of another part
}

func TestSecondCopiesOfGangAreSpreadAndStay(t *testing.T) {
	for _, test := range []struct {
		name             string
		racks            []int
		nodes, perNode   int
		copies, wantMost int
	}{
		{"a full rack and two more nodes", []int{32, 32, 32}, 34, 1, 2, 2},
		{"one rack of three", []int{32, 32, 32}, 32, 8, 2, 8},
		{"the other rack is tiny", []int{32, 2}, 34, 1, 2, maxPeerShare},
		{"third copies", []int{20, 20, 20}, 40, 1, 3, 2},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := newTestCluster(t)
			var gang []string
			for _, id := range c.addRacks(test.racks...)[:test.nodes] {
				gang = append(gang, slices.Repeat([]string{id}, test.perNode)...)
			}
			c.addGang("gang", &pb.CheckpointSpec{Copies: int32(test.copies)}, gang)
			holders := func(step int64) (all []string) {
				c.save("gang", step, nil)
				for range test.copies - 1 {
					c.plan()
					checkMostFetches(t, c.countFetches(), len(gang), max(test.wantMost, int(step-1)*len(gang)))
					for id := range c.countFetches() {
						c.completeFetches(id)
					}
				}
				for _, part := range c.st.SavedSteps("gang")[0].Ranks {
					all = append(all, fmt.Sprint(part.NodeIds))
				}
				return all
			}
			first := holders(1)
			c.addNode(&pb.Node{Id: "n-new", Labels: map[string]string{"rack": "0"}})
			if second := holders(2); !slices.Equal(first, second) {
				t.Errorf("the second save is on %v, want the nodes of the first save, %v", second, first)
			}
		})
	}
}

func TestFetchContinuesWhenNodesJoin(t *testing.T) {
	c := newTestCluster(t)
	nodes := c.addRacks(4, 4)
	c.addGang("gang", &pb.CheckpointSpec{}, nodes[:2])
	c.save("gang", 1, nil)
	c.publish(&pb.ArtifactVersion{Artifact: "data", NodeIds: nodes[:1]})
	c.plan()
	before := c.countFetches()
	for i := range 10 {
		c.addNode(&pb.Node{Id: fmt.Sprint("n-new", i)})
		c.plan()
	}
	if got := c.countFetches(); !maps.Equal(got, before) {
		t.Errorf("the fetches after nodes have joined are %v, want %v", got, before)
	}
}
