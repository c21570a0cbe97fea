package replication

import (
	"maps"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// This file copies old results off the nodes that lack disk space, and keeps them from returning.

// SetMoves replaces the additional copies to make. moves maps content to the ID of the node that fetches it.
func (p *Planner) SetMoves(moves map[stored.Key]string) {
	changed := slices.Concat(slices.Collect(maps.Keys(p.moves)), slices.Collect(maps.Keys(moves))) // unordered: sorted below
	slices.SortFunc(changed, compareKeys)
	for _, key := range changed {
		if key.IsPart() {
			p.staleJobs.push(key.JobID)
		} else {
			p.staleVersions.push(key)
		}
	}
	p.moves = moves
}

// moveFetches returns the fetch that SetMoves has requested for content with the given holders, or nil.
func (p *Planner) moveFetches(ref stored.Ref, holders []string) []fetch {
	if id := p.moves[ref.Key]; id != "" && !slices.Contains(holders, id) {
		return []fetch{{id, ref}}
	}
	return nil
}

// lacksSpace reports whether a node would lack disk space after it has fetched more bytes. A node does not get another
// copy of an old result in that case, because the leader would delete the copy again.
func lacksSpace(n *pb.Node, bytes int64) bool {
	spare := n.GetLocalData().GetSpareDiskBytes()
	return spare > 0 && spare < bytes
}

// withSpace limits a search for the holder of an old result to the nodes that have the space, and to the nodes that
// are already fetching the result. The last copy can go to any node.
func (t replicaTargets) withSpace(search nodeSearch, holders, fetchers []string, bytes int64) nodeSearch {
	if countInSorted(holders, t.ids) == 0 {
		return search
	}
	return func(fits func(string) bool) string {
		return search(func(id string) bool {
			return fits(id) && (slices.Contains(fetchers, id) || !lacksSpace(t.node(id), bytes))
		})
	}
}

// isOldResult reports whether v has the written files of a job whose results give way to a lack of disk space.
func (p *Planner) isOldResult(v *pb.ArtifactVersion, nowMS int64) bool {
	return state.HasOldResults(state.WriterOfFiles(p.st, v), nowMS)
}
