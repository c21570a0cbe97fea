package scheduler

import (
	"slices"
)

// This file returns the ranks of a restarted gang to the nodes that store their parts of the
// checkpoint. Node selection prefers those nodes. The ranks are then renumbered within the selected
// slots, which changes neither the nodes nor the devices that the gang uses.

// writerPreference is the fraction of a part's size that a node with only replicas is charged. The
// nodes that saved the step have each part exactly once, whereas a mix of writers and peers may lack
// some parts.
const writerPreference = 0.1

// ofRanks returns the location for a gang that consists of the given ranks, in ascending order.
func (c CheckpointLocation) ofRanks(ranks []int) CheckpointLocation {
	subset := CheckpointLocation{Bytes: c.Bytes}
	for _, rank := range ranks {
		if rank < len(c.Holders) {
			subset.Holders = append(subset.Holders, c.Holders[rank])
		}
	}
	return subset
}

// roleCount returns the task count of role i. counts may be nil.
func (j *Job) roleCount(i int, counts []int32) int {
	if counts == nil {
		return int(j.Roles[i].Count)
	}
	return int(counts[i])
}

// creditCheckpointHolders reduces the missing bytes of each node that stores the part of a rank.
// Parts of ranks beyond the gang's size do not count.
func (p *gangPlacer) creditCheckpointHolders(job *Job, counts []int32, missing map[int32]int64) {
	size := 0
	for i := range job.Roles {
		size += job.roleCount(i, counts)
	}
	holders := job.Checkpoint.Holders[:min(size, len(job.Checkpoint.Holders))]
	written := map[string]int{} // number of parts that each node saved
	mostWritten := 1
	for _, nodes := range holders {
		if len(nodes) > 0 {
			written[nodes[0]]++
			mostWritten = max(mostWritten, written[nodes[0]])
		}
	}
	for _, nodes := range holders {
		for _, id := range nodes {
			charged := writerPreference * float64(mostWritten-written[id]) / float64(mostWritten)
			missing[int32(p.free.nodeIndex(id))] = -int64(float64(job.Checkpoint.Bytes) * (1 - charged))
		}
	}
}

// rankBlock is a run of consecutive ranks of one role on one node.
type rankBlock struct {
	firstRank int
	size      int
	nodeID    string
}

// returnRanksToHolders reorders entries, the undo log indexes of a gang by rank, so that ranks run
// on nodes that store their parts. Only blocks of the same role and size trade places, so each node
// keeps consecutive ranks. A gang with one task per node keeps the order of its node names.
func (fc *freeCapacity) returnRanksToHolders(job *Job, counts []int32, entries []int) {
	if len(job.Checkpoint.Holders) == 0 || len(entries) < 2 || job.OnePerNode {
		return
	}
	reordered := make([]int, 0, len(entries))
	for i := range job.Roles {
		blocks := fc.splitIntoBlocks(entries, len(reordered), job.roleCount(i, counts))
		for _, at := range matchBlocks(blocks, job.Checkpoint.Holders) {
			reordered = append(reordered, entries[blocks[at].firstRank:][:blocks[at].size]...)
		}
	}
	if !job.Rendezvous || fc.moveRendezvousPort(entries[0], reordered[0]) {
		copy(entries, reordered)
	}
}

// splitIntoBlocks returns the blocks of count ranks, starting at firstRank.
func (fc *freeCapacity) splitIntoBlocks(entries []int, firstRank, count int) (blocks []rankBlock) {
	for rank := firstRank; rank < firstRank+count; rank++ {
		id := fc.specs[fc.undoLog[entries[rank]].node].ID
		if len(blocks) == 0 || blocks[len(blocks)-1].nodeID != id {
			blocks = append(blocks, rankBlock{firstRank: rank, nodeID: id})
		}
		blocks[len(blocks)-1].size++
	}
	return blocks
}

// moveRendezvousPort moves one port from the allocation at the undo log index from to the allocation
// at to. It reports false, and changes nothing, if the node has no free port.
func (fc *freeCapacity) moveRendezvousPort(from, to int) bool {
	if from == to {
		return true
	}
	if fc.nodes[fc.undoLog[to].node].ports < 1 {
		return false
	}
	fc.adjustPorts(from, -1)
	fc.adjustPorts(to, 1)
	return true
}

func (fc *freeCapacity) adjustPorts(at int, change int32) {
	entry := &fc.undoLog[at]
	entry.ports += change
	fc.nodes[entry.node].ports -= change
	fc.markChanged(int(entry.node))
}

// blockMatching is a bipartite matching between positions and blocks. Position i stands for the
// ranks that block i has before the reordering.
type blockMatching struct {
	candidates [][]int // by position: the blocks that store the most parts of its ranks, best first
	positionOf []int   // by block; -1 if the block is unmatched
	visited    []bool  // by block, during one search
}

// matchBlocks returns the index of the block for each position. As many positions as possible get a
// block whose node stores their parts.
func matchBlocks(blocks []rankBlock, holders [][]string) []int {
	byNode := map[string][]int{}
	for i, b := range blocks {
		byNode[b.nodeID] = append(byNode[b.nodeID], i)
	}
	m := blockMatching{positionOf: slices.Repeat([]int{-1}, len(blocks)), visited: make([]bool, len(blocks))}
	var unmatched []int
	for position, b := range blocks {
		candidates := bestBlocksFor(b, blocks, byNode, holders)
		m.candidates = append(m.candidates, candidates)
		if len(candidates) > 0 && m.positionOf[candidates[0]] < 0 {
			m.positionOf[candidates[0]] = position
		} else {
			unmatched = append(unmatched, position)
		}
	}
	unmatched = slices.DeleteFunc(unmatched, func(position int) bool {
		clear(m.visited)
		return m.augment(position)
	})
	blockAt := make([]int, len(blocks))
	for block, position := range m.positionOf {
		if position < 0 { // the remaining blocks keep their order
			at := slices.IndexFunc(unmatched, func(other int) bool { return blocks[other].size == blocks[block].size })
			position = unmatched[at]
			unmatched = slices.Delete(unmatched, at, at+1)
		}
		blockAt[position] = block
	}
	return blockAt
}

// bestBlocksFor returns the blocks of the same size as position whose nodes store the most parts of
// its ranks. The node that saved the parts comes first.
func bestBlocksFor(position rankBlock, blocks []rankBlock, byNode map[string][]int, holders [][]string) (best []int) {
	stored := map[int]int{} // number of parts, by block
	most := 0
	end := min(position.firstRank+position.size, len(holders))
	for rank := position.firstRank; rank < end; rank++ {
		for _, id := range holders[rank] {
			for _, block := range byNode[id] {
				if blocks[block].size != position.size {
					continue
				}
				if stored[block] == 0 {
					best = append(best, block)
				}
				stored[block]++
				most = max(most, stored[block])
			}
		}
	}
	return slices.DeleteFunc(best, func(block int) bool { return stored[block] < most })
}

// augment matches a position, and moves other positions to their other candidates if necessary. It
// reports whether that is possible.
func (m *blockMatching) augment(position int) bool {
	for _, block := range m.candidates[position] {
		if m.visited[block] {
			continue
		}
		m.visited[block] = true
		if other := m.positionOf[block]; other < 0 || m.augment(other) {
			m.positionOf[block] = position
			return true
		}
	}
	return false
}
