package balance

const (
	maxHoldersPerBlock = 4      // replicas recorded per block
	commonBlock        = 0xffff // in blockHolders[0]: more than maxHoldersPerBlock replicas have received the block
	filterBits         = 16 * (maxHoldersPerBlock - 1)
	// indexedBlocksPerReplica limits the size of the prefix index, in blocks per replica. The limit
	// equals about 500,000 tokens, the KV cache capacity of four 80 GB GPUs for a
	// 70-billion-parameter model. Overestimating an engine's cache costs little, but
	// underestimating is expensive (see DESIGN.md).
	indexedBlocksPerReplica = 8192
	minIndexedBlocks        = 1 << 16
	maxIndexedBlocks        = 1 << 20
)

// blockHolders lists the slots of the replicas that received a block, most recent first. Unused
// entries are 0. If the list overflows, the block is marked as common. The other entries then form a
// filter, in which each holder sets the bit of its slot modulo filterBits. In a larger fleet, replicas
// share bits, and a common block soon counts as cached everywhere.
type blockHolders [maxHoldersPerBlock]uint16

func (h blockHolders) isCommon() bool { return h[0] == commonBlock }

func (h blockHolders) filter() uint64 { return uint64(h[1]) | uint64(h[2])<<16 | uint64(h[3])<<32 }

func (h blockHolders) withFilterBit(slot uint16) blockHolders {
	bit := slot % filterBits
	h[1+bit/16] |= 1 << (bit % 16)
	return h
}

// prefixIndex maps block hashes to the replicas that recently received the block. The index has two
// generations and drops the older one when the newer one is full. Memory is therefore bounded, and
// eviction needs no search.
type prefixIndex struct {
	current, previous map[uint64]blockHolders
	generationSize    int // maximum blocks per generation
}

func (p *prefixIndex) resize(replicas int) {
	p.generationSize = min(max(replicas*indexedBlocksPerReplica, minIndexedBlocks), maxIndexedBlocks) / 2
}

func (p *prefixIndex) lookup(block uint64) blockHolders {
	h, ok := p.current[block]
	if !ok {
		h = p.previous[block]
	}
	return h
}

// add records that the replica in slot has cached the blocks.
func (p *prefixIndex) add(blocks []uint64, slot uint16) {
	for _, b := range blocks {
		h, ok := p.current[b]
		if ok && (h[0] == slot || h.isCommon() && h.withFilterBit(slot) == h) {
			continue
		}
		if !ok {
			h = p.previous[b]
			if len(p.current) >= p.generationSize {
				p.current, p.previous = map[uint64]blockHolders{}, p.current
			}
		}
		p.current[b] = h.moveToFront(slot)
	}
}

// moveToFront returns h with slot as the first entry. If h is full and does not contain slot, the
// result is marked as common.
func (h blockHolders) moveToFront(slot uint16) blockHolders {
	if h.isCommon() {
		return h.withFilterBit(slot)
	}
	at := 0
	for at < maxHoldersPerBlock && h[at] != slot && h[at] != 0 {
		at++
	}
	if at == maxHoldersPerBlock {
		common := blockHolders{commonBlock}
		for _, holder := range h {
			common = common.withFilterBit(holder)
		}
		return common.withFilterBit(slot)
	}
	copy(h[1:at+1], h[:at])
	h[0] = slot
	return h
}
