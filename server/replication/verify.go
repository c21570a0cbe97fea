package replication

import (
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// Verify returns an error if the planner's results differ from those of a new planner, which gets the same
// state, nodes and soft state and plans everything. It compares nothing while HasWork is true or a
// deadline has passed, and then returns false. Tests and the simulation use it as the oracle.
func (p *Planner) Verify(now Time) (compared bool, err error) {
	if at := p.NextDeadline(now); p.HasWork() || at != 0 && at <= now.Elapsed {
		return false, nil
	}
	fresh := p.planFromScratch(now)
	for _, id := range fresh.nodes.sortedIDs {
		if err := p.verifyHoldings(fresh, id); err != nil {
			return true, err
		}
		if record := p.st.Node(id); record != nil && !proto.Equal(p.content.RemovalLoss(record), p.st.RemovalLoss(record)) {
			return true, fmt.Errorf("the removal loss of node %s is %v, want %v", id, p.content.RemovalLoss(record), p.st.RemovalLoss(record))
		}
	}
	if got, want := slices.Sorted(maps.Keys(p.jobs)), slices.Sorted(maps.Keys(fresh.jobs)); !slices.Equal(got, want) {
		return true, fmt.Errorf("the jobs %v have plans, want %v", got, want)
	}
	isSame := func(a, b *pb.PruneCheckpoints) bool { return proto.Equal(a, b) }
	if got, want := p.Prunes("", math.MaxInt), fresh.Prunes("", math.MaxInt); !slices.EqualFunc(got, want, isSame) {
		return true, fmt.Errorf("the prunes are %v, but a plan from scratch has %v", got, want)
	}
	if got, want := p.content.Health(), state.NewContentIndex(p.st).Health(); !proto.Equal(got, want) {
		return true, fmt.Errorf("the content health is %v, want %v", got, want)
	}
	return true, nil
}

func (p *Planner) verifyHoldings(fresh *Planner, nodeID string) error {
	own := p.Holdings(nodeID)
	other := fresh.Holdings(nodeID)
	// The copies usually point to the same records, which makes this comparison cheaper than the encoding.
	if reflect.DeepEqual(own, other) {
		return nil
	}
	got := p.EncodeHoldings(own, NewProver(nil))
	want := fresh.EncodeHoldings(other, NewProver(nil))
	if !proto.Equal(got, want) {
		return fmt.Errorf("the holdings of node %s are %v, but a plan from scratch has %v", nodeID, got, want)
	}
	return nil
}

// planFromScratch returns a new planner that has planned all content. Its soft state is that of p: the
// stalled and the awaited nodes, the step that each job copies, and the fetches that are under way.
func (p *Planner) planFromScratch(now Time) *Planner {
	fresh := NewPlanner(p.st, now.Elapsed)
	for _, id := range p.nodes.sortedIDs {
		fresh.SetConnected(id, p.nodes.get(id).connected, now.Elapsed)
		fresh.nodes.get(id).awaitedUntil = p.nodes.get(id).awaitedUntil
	}
	fresh.stalls.stalled = p.stalls.stalled
	fresh.moves = p.moves
	for _, id := range slices.Sorted(maps.Keys(p.jobs)) {
		fresh.setJobPlan(id, &jobPlan{copying: p.jobs[id].copying, fetches: p.jobs[id].fetches}, now)
		fresh.staleJobs.push(id)
	}
	for _, key := range slices.SortedFunc(maps.Keys(p.versions), compareKeys) {
		fresh.setVersionPlan(key, &versionPlan{fetches: p.versions[key].fetches}, now)
		fresh.staleVersions.push(key)
	}
	for done := false; !done; {
		done = fresh.Plan(now)
	}
	return fresh
}
