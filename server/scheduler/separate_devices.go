package scheduler

// This file keeps the ranks of a gang on different devices if the ranks request fractional shares.
// NCCL rejects a communicator that has two ranks on one GPU.
//
// While such a gang is placed, each rank takes all of the free share of its devices. The indexes and
// the scores then see no capacity on those devices, so no other rank gets them. Each grant shrinks to
// the requested share once the gang is placed.

// placeOnSeparateDevices places a gang so that no device has two of its ranks, or allocates nothing.
// It returns false if fewer than two ranks request a fractional share.
func (p *gangPlacer) placeOnSeparateDevices(d *placementConstraints, groups []taskGroup) ([]int, bool) {
	ranks := 0
	for i := range groups {
		if groups[i].shape.isFractional() {
			ranks += groups[i].count
		}
	}
	if ranks < 2 {
		return nil, false
	}
	setFillsDevices(groups, true)
	entries, ok := p.placePreferringGoodNodes(d, groups)
	setFillsDevices(groups, false)
	if !ok {
		return nil, false
	}
	for i := range groups {
		if g := &groups[i]; g.shape.isFractional() {
			p.free.shrinkGrants(entries[g.firstRank:g.firstRank+g.count], &g.shape)
		}
	}
	return entries, true
}

func (s *taskShape) isFractional() bool { return s.share != 0 && !s.wholeNode }

func setFillsDevices(groups []taskGroup, fills bool) {
	for i := range groups {
		s := &groups[i].shape
		s.fillsDevices = fills && s.isFractional()
	}
}

// shrinkGrants reduces the grants of the given undo log entries to the share that s needs.
func (fc *freeCapacity) shrinkGrants(entries []int, s *taskShape) {
	for _, at := range entries {
		entry := &fc.undoLog[at]
		for i := entry.firstGrant; i < entry.endGrant; i++ {
			grant := &fc.grants[i]
			needed := fc.devices[grant.device].shareNeeded(s)
			fc.adjustDevice(&fc.nodes[entry.node], grant.device, grant.share-needed, 0)
			grant.share = needed
		}
		fc.markChanged(int(entry.node))
	}
}

// placeBesideClaimedRanks places rest, the ranks of a job that have no claimed slot. It prefers the
// devices that the other ranks do not use. slotOf and entries are indexed by the job's ranks.
func (sp *schedulingPass) placeBesideClaimedRanks(rest *Job, slotOf, entries []int) ([]int, bool) {
	fc := sp.current.free
	type filledDevice struct{ node, device, share int32 }
	var filled []filledDevice
	adjust := func(f filledDevice, sign int32) {
		fc.adjustDevice(&fc.nodes[f.node], f.device, sign*f.share, 0)
		fc.markChanged(int(f.node))
	}
	for rank, slot := range slotOf {
		if slot < 0 {
			continue
		}
		entry := fc.undoLog[entries[rank]]
		for _, grant := range fc.grants[entry.firstGrant:entry.endGrant] {
			if free := fc.devices[grant.device].shareFree; free > 0 {
				f := filledDevice{entry.node, grant.device, free}
				adjust(f, -1)
				filled = append(filled, f)
			}
		}
	}
	more, ok := sp.freshPlacer().placeGang(rest)
	for _, f := range filled {
		adjust(f, 1)
	}
	if !ok && len(filled) > 0 {
		return sp.freshPlacer().placeGang(rest)
	}
	return more, ok
}
