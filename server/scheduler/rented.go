package scheduler

import "slices"

// This file keeps jobs off rented nodes where possible, so that those nodes become idle and can be
// returned.

// rentalTiers holds the sets of nodes that a gang tries before it may use every node. A set is nil if
// trying it cannot change a placement, so both are nil in a cluster without rented nodes.
type rentalTiers struct {
	permanent    nodeSet
	noRentedGPUs nodeSet // the permanent nodes and the rented nodes without devices
}

func (fc *freeCapacity) findRentalTiers() (tiers rentalTiers) {
	var rented, rentedWithGPUs []string
	for i := range fc.specs {
		n := &fc.specs[i]
		if !n.Rented {
			continue
		}
		rented = append(rented, n.ID)
		if len(n.Devices) > 0 {
			rentedWithGPUs = append(rentedWithGPUs, n.ID)
		}
	}
	if len(rented) > 0 && len(rented) < len(fc.specs) {
		tiers.permanent = fc.excludeNodes(nil, rented)
	}
	if len(rentedWithGPUs) > 0 && len(rentedWithGPUs) < len(rented) {
		tiers.noRentedGPUs = fc.excludeNodes(nil, rentedWithGPUs)
	}
	return tiers
}

// placePreferringPermanent tries the permanent nodes first. A gang without GPUs then tries all nodes
// except the rented GPU nodes. A hold skips both steps, because it selects the least busy nodes.
func (p *gangPlacer) placePreferringPermanent(d *placementConstraints, groups []taskGroup) ([]int, bool) {
	tiers := &p.free.rentalTiers
	if (tiers.permanent != nil || tiers.noRentedGPUs != nil) && p.prefer == nil && !p.isKnownToFail(d, groups) {
		if entries, ok := p.placeInTier(d, groups, tiers.permanent); ok {
			return entries, true
		}
		if !slices.ContainsFunc(groups, func(g taskGroup) bool { return g.shape.gpus > 0 }) {
			if entries, ok := p.placeInTier(d, groups, tiers.noRentedGPUs); ok {
				return entries, true
			}
		}
	}
	return p.placePreferringOneModel(d, groups)
}

func (p *gangPlacer) placeInTier(d *placementConstraints, groups []taskGroup, tier nodeSet) ([]int, bool) {
	if tier == nil || d.spread != "" { // a tier could lack some of the domains to spread over
		return nil, false
	}
	limited := *d
	limited.nodes = intersectNodeSets(d.nodes, tier)
	limited.unconstrained = false
	limited.cacheable = false
	return p.placePreferringOneModel(&limited, groups)
}
