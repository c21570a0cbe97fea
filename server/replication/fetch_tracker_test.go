package replication

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// fetchSimulation simulates nodes that download content from the sources that a FetchTracker
// assigns.
type fetchSimulation struct {
	*FetchTracker
	holders map[string]bool
	fetches map[string]int64 // bytes downloaded so far, by node
	sources map[string][]string
	changes int
}

const testDigest = "weights"

func newFetchSimulation(holders ...string) *fetchSimulation {
	w := &fetchSimulation{FetchTracker: &FetchTracker{}, holders: map[string]bool{}, fetches: map[string]int64{}, sources: map[string][]string{}}
	for _, h := range holders {
		w.holders[h] = true
	}
	return w
}

func (f *fetchSimulation) applyAssignments(orders []SourceAssignment) {
	for _, o := range orders {
		if _, ok := f.fetches[o.Node]; ok {
			f.sources[o.Node] = o.Sources
			f.changes++
		}
	}
}

func (f *fetchSimulation) reportFetch(node string, rate float64, failing ...string) {
	if _, ok := f.fetches[node]; !ok {
		f.fetches[node] = 0
	}
	f.applyAssignments(f.RecordFetch(FetchReport{Node: node, Digest: testDigest, DoneBytes: f.fetches[node], Rate: rate, Failing: failing}, slices.Sorted(maps.Keys(f.holders))))
}

func (f *fetchSimulation) endFetch(node string, complete bool) {
	delete(f.fetches, node)
	delete(f.sources, node)
	if complete {
		f.holders[node] = true
	}
	f.applyAssignments(f.EndFetch(node, testDigest, complete))
}

func (f *fetchSimulation) removeNode(node string) {
	delete(f.fetches, node)
	delete(f.sources, node)
	delete(f.holders, node)
	f.applyAssignments(f.RemoveNode(node))
}

// reachesCompleteCopy reports whether a node's sources lead to a complete copy without a cycle.
func (f *fetchSimulation) reachesCompleteCopy(node string, seen map[string]bool) bool {
	if f.holders[node] {
		return true
	}
	if seen[node] || len(f.sources[node]) == 0 {
		return false
	}
	seen[node] = true
	defer delete(seen, node)
	return !slices.ContainsFunc(f.sources[node], func(s string) bool { return !f.reachesCompleteCopy(s, seen) })
}

// TestEveryDownloadingNodeHasAcyclicPathToCompleteCopy applies random events to a FetchTracker.
// While a complete copy exists, every downloading node must have a path to one, and no nodes may
// wait for each other.
func TestEveryDownloadingNodeHasAcyclicPathToCompleteCopy(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newFetchSimulation("h-0")
		name := rapid.Custom(func(t *rapid.T) string { return fmt.Sprintf("n-%02d", rapid.IntRange(0, 40).Draw(t, "node")) })
		t.Repeat(map[string]func(*rapid.T){
			"": func(t *rapid.T) {
				for node := range w.fetches {
					if len(w.holders) > 0 && !w.reachesCompleteCopy(node, map[string]bool{}) {
						t.Fatalf("node %s has no path to a complete copy, want one; sources: %v, holders: %v", node, w.sources, w.holders)
					}
				}
			},
			"report": func(t *rapid.T) {
				if n := name.Draw(t, "who"); !w.holders[n] {
					if _, ok := w.fetches[n]; ok {
						w.fetches[n] += rapid.Int64Range(0, 1<<30).Draw(t, "more")
					}
					w.reportFetch(n, rapid.Float64Range(0, 1e9).Draw(t, "rate"))
				}
			},
			"fail": func(t *rapid.T) {
				n := name.Draw(t, "who")
				if from := w.sources[n]; len(from) > 0 {
					w.reportFetch(n, 0, rapid.SampledFrom(from).Draw(t, "source"))
				}
			},
			"new leader": func(t *rapid.T) { // earlier leaders may have assigned any sources, even cycles
				nodes := slices.Sorted(maps.Keys(w.fetches))
				for _, n := range nodes {
					if rapid.IntRange(0, 3).Draw(t, "stale") == 0 {
						w.sources[n] = []string{name.Draw(t, "source")}
					}
				}
				w.FetchTracker = &FetchTracker{}
				for range graceReports {
					for _, n := range rapid.Permutation(nodes).Draw(t, "order") {
						report := FetchReport{Node: n, Digest: testDigest, DoneBytes: w.fetches[n], Sources: w.sources[n]}
						w.applyAssignments(w.RecordFetch(report, slices.Sorted(maps.Keys(w.holders))))
					}
				}
			},
			"finish": func(t *rapid.T) {
				if n := name.Draw(t, "who"); w.fetches[n] > 0 {
					w.endFetch(n, true)
				}
			},
			"give up": func(t *rapid.T) {
				if n := name.Draw(t, "who"); w.fetches[n] > 0 {
					w.endFetch(n, false)
				}
			},
			"die": func(t *rapid.T) {
				if n := name.Draw(t, "who"); len(w.holders) > 1 || !w.holders[n] {
					w.removeNode(n)
				}
			},
		})
	})
}

// TestDownloadingNodesFormChainBehindSingleSource checks that the source sends the content only
// once, and that the other nodes download it from each other.
func TestDownloadingNodesFormChainBehindSingleSource(t *testing.T) {
	w := newFetchSimulation("h-0")
	for i := range 16 {
		w.reportFetch(fmt.Sprintf("n-%02d", i), 0)
	}
	for i := range 16 {
		want := "h-0"
		if i > 0 {
			want = fmt.Sprintf("n-%02d", i-1)
		}
		if got := w.sources[fmt.Sprintf("n-%02d", i)]; !slices.Equal(got, []string{want}) {
			t.Errorf("sources of n-%02d = %v, want %s", i, got, want)
		}
	}
	if w.changes != 16 {
		t.Errorf("the tracker made %d source assignments for 16 nodes, want 16", w.changes)
	}
	w.removeNode("n-07")
	if got := w.sources["n-08"]; !slices.Equal(got, []string{"n-06"}) || w.changes != 17 {
		t.Errorf("sources of n-08 after n-07 was removed = %v with %d assignments in total, want [n-06] and 17", got, w.changes)
	}
	w.endFetch("n-00", true)
	if got := w.sources["n-01"]; !slices.Contains(got, "n-00") {
		t.Errorf("sources of n-01 after n-00 finished = %v, want them to include n-00", got)
	}
}

func TestNewDownloadChainStartsAfter32Nodes(t *testing.T) {
	w := newFetchSimulation("h-0")
	for i := range 100 {
		w.reportFetch(fmt.Sprintf("n-%03d", i), 0)
	}
	heads := 0
	for _, from := range w.sources {
		if from[0] == "h-0" {
			heads++
		}
	}
	if heads != 4 {
		t.Errorf("the tracker formed %d download chains for 100 nodes, want 4", heads)
	}
}

// TestSourcesAreDividedAmongDownloadingNodes checks that a single node downloads from all complete
// copies, and gives up some of these sources when a second node starts to download.
func TestSourcesAreDividedAmongDownloadingNodes(t *testing.T) {
	w := newFetchSimulation("h-0", "h-1", "h-2")
	w.reportFetch("n-0", 0)
	if got := w.sources["n-0"]; len(got) != 3 {
		t.Errorf("sources of the only downloading node = %v, want all 3 holders", got)
	}
	w.reportFetch("n-1", 0)
	a, b := w.sources["n-0"], w.sources["n-1"]
	if len(a)+len(b) != 3 || slices.ContainsFunc(a, func(s string) bool { return slices.Contains(b, s) }) {
		t.Errorf("sources of two downloading nodes = %v and %v, want the 3 holders divided between them", a, b)
	}
}

// TestSlowNodeIsMovedToEndOfDownloadChain checks that a node that slows down its successors is
// moved, and is moved only once.
func TestSlowNodeIsMovedToEndOfDownloadChain(t *testing.T) {
	w := newFetchSimulation("h-0")
	for _, n := range []string{"n-0", "n-1", "n-2", "n-3"} {
		w.reportFetch(n, 0)
	}
	w.fetches["n-0"], w.fetches["n-1"], w.fetches["n-2"] = 300<<20, 50<<20, 49<<20
	w.reportFetch("n-0", 100e6)
	w.reportFetch("n-1", 10e6)
	want := map[string][]string{"n-0": {"h-0"}, "n-2": {"n-0"}, "n-3": {"n-2"}, "n-1": {"n-3"}}
	if !maps.EqualFunc(w.sources, want, slices.Equal) {
		t.Errorf("sources after n-1 slowed down = %v, want %v", w.sources, want)
	}
}

func TestUnreachableDownloadSourceIsReplaced(t *testing.T) {
	w := newFetchSimulation("h-0")
	for _, n := range []string{"n-0", "n-1", "n-2"} {
		w.reportFetch(n, 0)
	}
	w.reportFetch("n-1", 0, "n-0")
	if got := w.sources["n-1"]; !slices.Equal(got, []string{"h-0"}) {
		t.Errorf("sources of n-1 after n-0 became unreachable = %v, want [h-0]", got)
	}
}

func TestHeadThatCannotReachTheHolderFetchesFromItsSuccessors(t *testing.T) {
	w := newFetchSimulation("h-0")
	for _, n := range []string{"n-0", "n-1", "n-2"} {
		w.reportFetch(n, 0)
	}
	w.reportFetch("n-0", 0, "h-0")
	want := map[string][]string{"n-1": {"h-0"}, "n-2": {"n-1"}, "n-0": {"n-2"}}
	if !maps.EqualFunc(w.sources, want, slices.Equal) {
		t.Errorf("sources after n-0 failed to reach h-0 = %v, want %v", w.sources, want)
	}
}

// TestLostHolderReroutesOnlyTheHeads loses one of two holders while 2,000 nodes fetch.
func TestLostHolderReroutesOnlyTheHeads(t *testing.T) {
	const nodes = 2000
	w := newFetchSimulation("h-0", "h-1")
	for i := range nodes {
		w.reportFetch(fmt.Sprintf("n-%04d", i), 0)
	}
	w.changes = 0
	w.removeNode("h-0")
	if w.changes == 0 || w.changes > nodes/maxChainLength {
		t.Errorf("the tracker changed %d assignments, want one for each chain of h-0", w.changes)
	}
	for node := range w.fetches {
		if !w.reachesCompleteCopy(node, map[string]bool{}) {
			t.Fatalf("node %s has no path to h-1, want one", node)
		}
	}
}

// TestDownloadChainsSurviveLeaderChange checks that a new, empty tracker keeps the existing
// download chains, in whatever order the nodes report them.
func TestDownloadChainsSurviveLeaderChange(t *testing.T) {
	old := newFetchSimulation("h-0")
	for i := range 8 {
		old.reportFetch(fmt.Sprintf("n-%d", i), 0)
	}
	next := &FetchTracker{}
	for round := range 5 {
		for i := range 8 {
			node := fmt.Sprintf("n-%d", (i*5+3)%8)
			orders := next.RecordFetch(FetchReport{Node: node, Digest: testDigest, DoneBytes: int64(round) << 30, Rate: 1e8, Sources: old.sources[node]}, []string{"h-0"})
			if len(orders) > 0 {
				t.Fatalf("round %d: RecordFetch(%s) on the new tracker = %v, want no reassignments", round, node, orders)
			}
		}
	}
	if got := next.AssignedSources("n-5", testDigest); !slices.Equal(got, []string{"n-4"}) {
		t.Errorf("AssignedSources(n-5) = %v, want [n-4]", got)
	}
	if orders := next.RemoveNode("n-4"); len(orders) != 1 || !slices.Equal(orders[0].Sources, []string{"n-3"}) {
		t.Errorf("RemoveNode(n-4) = %v, want one assignment with the source n-3", orders)
	}
}

func TestOutboundOnlyNodeIsTheLastSource(t *testing.T) {
	w := newFetchSimulation("hidden", "open")
	w.IsOutboundOnly = func(node string) bool { return node == "hidden" }
	w.reportFetch("a", 0)
	if got := w.sources["a"]; !slices.Equal(got, []string{"open"}) {
		t.Errorf("the sources are %v, want only the node that accepts connections", got)
	}
	w.reportFetch("a", 0, "open")
	if got := w.sources["a"]; !slices.Equal(got, []string{"hidden"}) {
		t.Errorf("after the first source failed, the sources are %v, want the outbound-only node", got)
	}
}

// BenchmarkFetchOn2000Nodes measures one content's whole distribution: every node joins, and every node finishes.
func BenchmarkFetchOn2000Nodes(b *testing.B) {
	nodes := make([]string, 2000)
	for i := range nodes {
		nodes[i] = fmt.Sprintf("n-%04d", i)
	}
	for b.Loop() {
		var tracker FetchTracker
		for _, node := range nodes {
			tracker.RecordFetch(FetchReport{Node: node, Digest: testDigest}, []string{"h-0", "h-1"})
		}
		for _, node := range nodes {
			tracker.EndFetch(node, testDigest, true)
		}
	}
}
