package uploader

import (
	"context"
	"errors"
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// This file compares the managed copies in the stores with the state. A sweep adopts the copies that a restore
// has lost, and deletes the copies that the state no longer lists. A new leader sweeps every series, so the
// state needs no list of pending deletions.

// sweep is the comparison of one series, or the listing of one store.
type sweep struct {
	series
	found []string      // the result of a listing: the artifacts in the store
	kept  []managedCopy // the result of a comparison: the copies that the state listed
}

// sweeper tracks the series that need a sweep.
type sweeper struct {
	stores  map[string][]string  // the queues of each store in the last plan
	managed map[managedCopy]bool // from the last plan, and from the uploads and sweeps that have finished since
	stale   map[series]bool
	failed  map[series]bool // the stale series whose last operation was a failed sweep
}

// addSweeps adds the sweeps that are due to a plan. A sweep precedes the uploads of its series, unless the
// sweep has just failed.
func (s *sweeper) addSweeps(p *planner) {
	if !p.st.Supports(stateversion.ManagedCopies) {
		return
	}
	stores := p.stores()
	for location := range stores {
		if s.stores[location] == nil {
			s.stale[series{location: location}] = true
		}
	}
	for c := range s.managed {
		if !p.managed[c] {
			s.stale[c.series] = true
		}
	}
	for c := range p.managed {
		if s.stores[c.location] == nil {
			s.stale[c.series] = true
		}
	}
	s.stores, s.managed = stores, p.managed
	var first []upload
	readers := map[string][]*pb.Node{} // by location
	for stale := range s.stale {
		queues := stores[stale.location]
		if queues == nil { // the cluster leaves a former store as it is
			delete(s.stale, stale)
			delete(s.failed, stale)
			continue
		}
		if _, known := readers[stale.location]; !known {
			readers[stale.location] = p.nodesOfQueues(queues)
		}
		scope := p.st.ManagedScope(stale.location, stale.artifact)
		u := upload{key: stale.key(), version: scope, holders: [][]*pb.Node{readers[stale.location]}, sweep: &sweep{series: stale}}
		if s.failed[stale] || len(u.holders[0]) == 0 {
			p.add(u)
		} else {
			first = append(first, u)
		}
	}
	slices.SortFunc(first, func(a, b upload) int { return strings.Compare(a.key, b.key) })
	p.due = append(first, p.due...)
}

func (p *planner) nodesOfQueues(queues []string) (nodes []*pb.Node) {
	for n := range p.st.Nodes() {
		isAllowed := func(queue string) bool { return state.NodeAllowsQueue(n, queue) }
		if n.State == pb.NodeState_NODE_STATE_READY && slices.ContainsFunc(queues, isAllowed) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// start notes that u has started. A later change of the state makes the series stale again.
func (s *sweeper) start(u upload) {
	delete(s.failed, series{u.version.Location, u.version.Artifact})
	if u.sweep != nil {
		delete(s.stale, u.sweep.series)
	}
}

// finish notes the result of u. It remembers the copies that u has left in the store, because a version can
// enter and leave the state between two plans.
func (s *sweeper) finish(u upload, err error) {
	v := u.version
	switch {
	case v.Managed == nil:
	case u.sweep == nil:
		s.managed[managedCopy{series{v.Location, v.Artifact}, uint64(v.Number), v.TimeMs}] = true
	case err != nil:
		s.stale[u.sweep.series] = true
		s.failed[u.sweep.series] = true
	default:
		for _, artifact := range u.sweep.found {
			s.stale[series{v.Location, artifact}] = true
		}
		for _, c := range u.sweep.kept {
			s.managed[c] = true
		}
	}
}

// runSweep runs the sweep of u on one node.
func (c Cluster) runSweep(ctx context.Context, u upload, agent pb.AgentServiceClient) error {
	scope := u.version
	listing, err := agent.ListManaged(ctx, &pb.ListManagedRequest{Scope: scope})
	if err != nil || scope.Artifact == "" {
		u.sweep.found = listing.GetArtifacts()
		return err
	}
	var failures []error
	var known []*pb.StoredVersion // the copies about which the state has decided
	for _, stored := range listing.Versions {
		if err := c.adopt(ctx, stored, agent); err != nil {
			failures = append(failures, err)
		} else {
			known = append(known, stored)
		}
	}
	st, err := c.ConsistentState(ctx)
	if err != nil {
		return err
	}
	unwanted := slices.DeleteFunc(known, func(stored *pb.StoredVersion) bool { return isWanted(st, stored) })
	isUnused := len(unwanted) == len(listing.Versions)
	for v := range st.ArtifactVersions(scope.Artifact) {
		if !state.IsManaged(v) || v.Store.Location != scope.Location {
			continue
		}
		isUnused = false
		u.sweep.kept = append(u.sweep.kept, managedCopyOf(v))
		isListed := slices.ContainsFunc(listing.Versions, func(s *pb.StoredVersion) bool { return s.Number == int64(v.Version) })
		// The last copy is never given up, because a store can look empty while its file system is not mounted.
		if !isListed && v.Store.StoredMs > 0 && len(v.NodeIds) > 0 {
			again := &pb.RecordUpload{Version: st.ManagedCopy(v, scope.Location, v.Store.Queue), Started: true}
			failures = append(failures, c.record(ctx, again))
		}
	}
	if isUnused || len(unwanted) > 0 {
		_, err = agent.DeleteManaged(ctx, &pb.DeleteManagedRequest{Scope: scope, Versions: unwanted, All: isUnused})
	}
	return errors.Join(append(failures, err)...)
}

func isWanted(st *state.State, stored *pb.StoredVersion) bool {
	v := st.ArtifactVersion(stored.Artifact, uint64(stored.Number))
	return state.IsCopyOf(stored, v) && state.IsManaged(v) && v.Store.Location == stored.Location
}

// adopt offers a copy from another generation to the state machine. If the state then lists the copy, the
// store's record gets this generation, so that the copy is not adopted again after its removal.
func (c Cluster) adopt(ctx context.Context, stored *pb.StoredVersion, agent pb.AgentServiceClient) error {
	if c.State().IsFromThisGeneration(stored) {
		return nil
	}
	if err := c.record(ctx, &pb.RecordUpload{Version: stored}); err != nil {
		return err
	}
	st, err := c.ConsistentState(ctx)
	if err != nil || !isWanted(st, stored) {
		return err
	}
	stored.Managed.Generation = st.ManagedScope("", "").Managed.Generation
	_, err = agent.CommitUpload(ctx, &pb.CommitUploadRequest{Version: stored})
	return err
}
