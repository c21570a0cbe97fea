package balance

import "math/bits"

// prefixMatch describes how much of one prompt the replicas have cached.
type prefixMatch struct {
	blocks       int                // prompt blocks
	sharedBlocks int                // leading blocks that are common or that all replicas have received
	commonBlocks [filterBits]uint16 // by filter bit: leading common blocks that a replica with that bit has received
	holders      []*replicaState    // replicas that have received a block that is not common
}

// matchPrefixes determines how many leading blocks of a prompt each replica has received.
func (bl *Balancer) matchPrefixes(c *prefixMatch, blocks []uint64) {
	c.blocks = len(blocks)
	c.holders = bl.holderScratch[:0]
	common := 0
	filter := uint64(1<<filterBits - 1) // the replicas that have received all common blocks so far
	for k, block := range blocks {
		h := bl.prefixes.lookup(block)
		if h.isCommon() {
			c.endCommonMatch(filter&^h.filter(), k)
			filter &= h.filter()
			common = k + 1
			c.sharedBlocks = k + 1
			continue
		}
		held := bl.matchHolders(c, h, k+1)
		if held == 0 {
			break
		}
		if held == len(bl.members) {
			c.sharedBlocks = k + 1
		}
	}
	c.endCommonMatch(filter, common)
	bl.holderScratch = c.holders
}

func (c *prefixMatch) endCommonMatch(filter uint64, blocks int) {
	for ; filter != 0 && blocks > 0; filter &= filter - 1 {
		c.commonBlocks[bits.TrailingZeros64(filter)] = uint16(blocks)
	}
}

// matchHolders records that the replicas in h have received the given number of leading blocks. It
// returns the number of those replicas.
func (bl *Balancer) matchHolders(c *prefixMatch, h blockHolders, blocks int) (held int) {
	for _, slot := range h {
		m := bl.slots[slot]
		if m == nil || !m.present {
			continue
		}
		if m.searchID != bl.searchID {
			m.searchID = bl.searchID
			c.holders = append(c.holders, m)
		}
		m.matchedBlocks = blocks
		held++
	}
	return held
}

// matchedBlocks returns the number of leading blocks that count as cached on m. A replica with an
// unanswered request may be stalled, so the blocks of its own conversations do not count.
func (bl *Balancer) matchedBlocks(c *prefixMatch, m *replicaState) int {
	matched := int(c.commonBlocks[m.slot%filterBits])
	if m.searchID == bl.searchID {
		matched = max(matched, m.matchedBlocks)
	}
	if m.responsiveness.consecutiveUnanswered > 0 {
		return min(matched, c.sharedBlocks)
	}
	return matched
}

// cachedFraction returns the fraction of a prompt's bytes that the first match blocks cover. blocks
// is the number of complete blocks in the prompt.
func cachedFraction(match, blocks int) float64 {
	if match <= 0 {
		return 0
	}
	totalBytes := float64(blockOffsets[min(blocks, len(blockOffsets)-2)]+blockOffsets[min(blocks+1, len(blockOffsets)-1)]) / 2
	return float64(blockOffsets[min(match, len(blockOffsets)-1)]) / totalBytes
}
