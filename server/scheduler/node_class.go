package scheduler

import "math/bits"

// nodeClass is a set of nodes with identical free resources: CPU, memory, disk, ports, and the
// kind, locality and free share of each device. A shape has the same fit and score on all nodes of
// a class, so both are computed once per class.
//
// An empty class is kept in case nodes return to that state, until its list entry is reused.
type nodeClass struct {
	key          nodeStateHash
	generation   uint32 // incremented when the entry is reused for another class
	count        int32
	onlyPosition int32    // position of the only node, while bitmap is nil
	firstWord    int32    // all earlier words of bitmap are zero
	bitmap       []uint64 // members by position; allocated when a second node is added
}

// nodeStateHash is a 128-bit fingerprint of all node state that fit and score depend on. The hash
// contains no node names or interned indexes, so equal states have equal hashes in every pass.
type nodeStateHash [2]uint64

func (h nodeStateHash) less(g nodeStateHash) bool {
	return h[0] < g[0] || (h[0] == g[0] && h[1] < g[1])
}

// nodeClassTable holds the node classes of a freeCapacity, and a log of activated classes that
// shape indexes use to stay current.
type nodeClassTable struct {
	list            []nodeClass
	byKey           map[nodeStateHash]int32
	classOfNode     []int32 // class index, by node; -1 for an unusable node
	empty           []int32 // classes that became empty, oldest first; some may have nodes again
	activated       []int32 // log of classes that changed from empty to nonempty
	activatedOffset int     // number of entries trimmed from the front of activated

	position []int32 // position in topology order, by node
	nodeAt   []int32 // node index, by position
}

// activationLogPerNode limits the activation log to this many entries per node. A shape index that
// has missed trimmed entries is rebuilt.
const activationLogPerNode = 4

func (c *nodeClassTable) bitmapWords() int { return (len(c.classOfNode) + 63) / 64 }

// moveNode moves a node to the class with fingerprint key.
func (c *nodeClassTable) moveNode(node int, key nodeStateHash) {
	to := c.findOrCreate(key)
	if from := c.classOfNode[node]; from != to {
		c.removeNode(node)
		c.classOfNode[node] = to
		c.addNode(to, c.position[node])
	}
}

// removeNode removes a node from its class.
func (c *nodeClassTable) removeNode(node int) {
	at := c.classOfNode[node]
	if at < 0 {
		return
	}
	c.classOfNode[node] = -1
	k := &c.list[at]
	p := c.position[node]
	if k.bitmap != nil {
		k.bitmap[p>>6] &^= 1 << (p & 63)
	}
	if k.count--; k.count == 0 {
		c.empty = append(c.empty, at)
	}
}

func (c *nodeClassTable) addNode(at, position int32) {
	k := &c.list[at]
	k.count++
	if k.bitmap == nil && k.count == 1 {
		k.onlyPosition = position
	} else {
		if k.bitmap == nil {
			k.bitmap = make([]uint64, c.bitmapWords())
			k.bitmap[k.onlyPosition>>6] |= 1 << (k.onlyPosition & 63)
			k.firstWord = k.onlyPosition >> 6
		}
		k.bitmap[position>>6] |= 1 << (position & 63)
		k.firstWord = min(k.firstWord, position>>6)
	}
	if k.count == 1 {
		c.activated = append(c.activated, at)
		if limit := activationLogPerNode*len(c.classOfNode) + 1024; len(c.activated) > limit {
			c.activatedOffset += limit / 2
			c.activated = append(c.activated[:0:0], c.activated[limit/2:]...)
		}
	}
}

// findOrCreate returns the index of the class with fingerprint key. A new class may reuse the entry
// of an empty class.
func (c *nodeClassTable) findOrCreate(key nodeStateHash) int32 {
	if at, known := c.byKey[key]; known {
		return at
	}
	at := int32(-1)
	for len(c.empty) > len(c.classOfNode) && at < 0 {
		if first := c.empty[0]; c.list[first].count == 0 && c.byKey[c.list[first].key] == first {
			at = first
		}
		c.empty = c.empty[1:]
	}
	if at < 0 {
		at = int32(len(c.list))
		c.list = append(c.list, nodeClass{})
	}
	k := &c.list[at]
	if k.generation > 0 {
		delete(c.byKey, k.key)
	}
	k.key = key
	k.generation++
	clear(k.bitmap)
	k.firstWord = int32(len(k.bitmap))
	c.byKey[key] = at
	return at
}

// firstNode returns the first node of a class in topology order. The class must not be empty.
func (c *nodeClassTable) firstNode(at int32) int {
	k := &c.list[at]
	if k.bitmap == nil {
		return int(c.nodeAt[k.onlyPosition])
	}
	for k.bitmap[k.firstWord] == 0 {
		k.firstWord++
	}
	return int(c.nodeAt[int(k.firstWord)<<6+bits.TrailingZeros64(k.bitmap[k.firstWord])])
}

// reclassifyChangedNodes moves each changed node to the class that matches its free resources.
func (fc *freeCapacity) reclassifyChangedNodes() {
	for _, node := range fc.changed {
		n := &fc.nodes[node]
		n.changed = false
		if !n.usable {
			fc.classes.removeNode(int(node))
			continue
		}
		fc.classes.moveNode(int(node), fc.nodeFingerprint(int(node)))
	}
	fc.changed = fc.changed[:0]
}

// maxDistinctFreePorts caps the free port count in a fingerprint. Nodes with at least this many
// free ports are treated as equal.
const maxDistinctFreePorts = 1024

// nodeFingerprint hashes the current state of a node. The order of devices with the same kind and
// locality does not affect the hash.
func (fc *freeCapacity) nodeFingerprint(node int) nodeStateHash {
	n := &fc.nodes[node]
	f := n.static
	f.add(uint64(n.cpu), 1)
	f.add(uint64(n.memory), 2)
	f.add(uint64(min(n.ports, maxDistinctFreePorts)), 3)
	if n.disk < unlimitedDisk {
		f.add(uint64(n.disk), 9)
	}
	var sum nodeStateHash
	devices := fc.devices[n.firstDevice:n.endDevice]
	for i := range devices {
		d := &devices[i]
		if d.available {
			var one nodeStateHash
			one.add(uint64(d.memFree)^uint64(d.shareFree)<<48, 4)
			one.add(d.localityHash, 4)
			sum[0] += one[0]
			sum[1] += one[1]
		}
	}
	f.add(sum[0], 5)
	f.add(sum[1], 6)
	return f
}

// add mixes v into both halves of the hash, using the SplitMix64 finalizer.
func (h *nodeStateHash) add(v, salt uint64) {
	h[0] = splitMix64(h[0] ^ v*0x9e3779b97f4a7c15 + salt)
	h[1] = splitMix64(h[1] + v ^ salt*0xc2b2ae3d27d4eb4f)
}

func (h *nodeStateHash) addString(s string) {
	for i := 0; i < len(s); i++ {
		h.add(uint64(s[i]), 7)
	}
	h.add(uint64(len(s)), 8)
}

func splitMix64(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
