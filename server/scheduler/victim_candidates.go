package scheduler

import (
	"cmp"
	"slices"

	"llmos/server/scheduler/fairshare"
)

// This file lists the attempts that a job may evict, and the cost of each eviction.

const (
	maxPreemptionCostDoublings = 6 // earlier preemptions that each double an attempt's cost
	millicoresPerGPU           = 16_000
	fairPreemptionRatio        = 2 // a victim's index must exceed the pending job's by this factor

	// maxOwnedPreemptions is the number of preemptions after which a job that its queue owns is no
	// longer reclaimed in place of a borrowing job. The limit ensures that preemption terminates.
	maxOwnedPreemptions = 8
)

// preemptionVictim is an attempt that may be stopped or shrunk for a pending job.
type preemptionVictim struct {
	run        int // index in Snapshot.Running
	kind       EvictionKind
	leaf       int // leaf index in the queue tree
	cost       float64
	usableGPUs float64 // freed GPUs that the pending job can use
	frees      []nodeResources
	lostRanks  []int // ranks that a shrink removes; nil for a stop

	portion    fairshare.Portion // the highest-ranked portion that the attempt loses
	yields     bool              // no guarantee applies to the attempt
	outranked  bool              // the job may evict the attempt without reclaiming quota
	reclaimAt  fairshare.Levels  // the job may evict the attempt if this queue's quota covers the job
	freesQuota bool              // the eviction can help even on a node that the job does not use
}

// evictionKindByRank returns the grounds other than a quota on which run may be evicted for the
// job. EvictResize means that run may only be shrunk, and 0 means that there are no such grounds.
func (s *preemptionSearch) evictionKindByRank(run *RunningAttempt) EvictionKind {
	switch {
	case s.reclaimOnly:
		return 0
	case run.Priority < s.job.Priority:
		return EvictPriority
	case s.policy.Order == OrderIndex && run.Priority == s.job.Priority && run.Index > fairPreemptionRatio*s.job.Index && !s.job.worksWith(run),
		s.yieldsToStarvedJob(run):
		return EvictFair
	case run.Priority == s.job.Priority && len(run.Elastic) > 0:
		return EvictResize // tasks above the minimum yield to jobs of equal priority
	}
	return 0
}

// worksWith reports whether a job and an attempt are parts of one run or one service.
func (j *Job) worksWith(run *RunningAttempt) bool {
	return cmp.Or(j.PartOf, j.ID) == cmp.Or(run.PartOf, run.JobID)
}

// collectCandidates fills s.victims with the attempts that may be evicted and would free useful
// resources. It reports whether there are any.
func (s *preemptionSearch) collectCandidates() bool {
	s.lacksQuota = s.hasQuotas() && !s.quotaAdmits(s.focus.Demand(nil))
	for at := range s.snapshot.Running {
		run := &s.snapshot.Running[at]
		if run.NoPreempt || s.policy.NoPreempt || s.isStopping(run) {
			continue
		}
		v := preemptionVictim{run: at, leaf: s.attemptLeaf(at), portion: fairshare.Portion{Attempt: at}}
		switch {
		case !s.reclaimOnly && s.backfilledUntil(run, s.job) <= s.snapshot.NowMS:
			v.kind, v.yields = EvictFair, true
		case s.snapshot.NowMS-run.StartedMS >= s.policy.minRunMS(run):
			v.kind, v.reclaimAt = s.evictionKindByRank(run), s.reclaimLevel(v.leaf)
		}
		if v.kind == 0 && v.reclaimAt == 0 {
			continue
		}
		s.addShrinkCandidates(v)
		s.addCandidate(v)
	}
	return len(s.victims) > 0
}

// addShrinkCandidates adds the ways to shrink the attempt of v, if the attempt is elastic.
func (s *preemptionSearch) addShrinkCandidates(v preemptionVictim) {
	if v.kind == EvictFair && v.reclaimAt == 0 && s.policy.Order == OrderIndex {
		return
	}
	run := &s.snapshot.Running[v.run]
	spare := run.spareRanks()
	if s.anyBorrower && len(spare) > 0 {
		for rank := len(run.Slots) - 1; rank >= 0; rank-- {
			v.lostRanks, v.portion.Spare = []int{rank}, slices.Index(spare, rank)+1
			s.addCandidate(v)
		}
		return
	}
	ownedAt := s.ownedAt
	if v.reclaimAt != 0 {
		ownedAt = fairshare.AllLevels
	}
	for k, rank := range spare {
		portion := fairshare.Portion{Attempt: v.run, Spare: k + 1}
		if !v.yields && s.isProtected(portion, ownedAt) {
			continue
		}
		if v.lostRanks == nil {
			v.portion = portion
		}
		v.lostRanks = append(v.lostRanks, rank)
	}
	if v.lostRanks != nil {
		s.addCandidate(v)
	}
}

// addCandidate adds v to s.victims if the job may evict v and the eviction could help.
func (s *preemptionSearch) addCandidate(v preemptionVictim) {
	run := &s.snapshot.Running[v.run]
	hasGrounds := v.kind != 0 && (v.kind != EvictResize || v.lostRanks != nil)
	v.outranked = hasGrounds && (v.yields || !s.isProtected(v.portion, s.ownedAt))
	if v.reclaimAt != 0 && s.guarantees.Protects(v.portion, s.leaf, fairshare.AllLevels) {
		if !s.anyBorrower || !s.mayReplaceBorrower(run, v.leaf) {
			v.reclaimAt = 0
		}
	}
	if !v.outranked && v.reclaimAt == 0 {
		return
	}
	if !v.outranked || v.reclaimAt != 0 && v.kind != EvictPriority {
		v.kind = EvictReclaim
	}
	if s.anyBorrower && !s.guarantees.AllowsLosses(s.leaf, []fairshare.Loss{s.lossOf(&v)}) {
		return
	}
	s.setFreedResources(&v)
	v.freesQuota = s.freesQuota(v.leaf)
	useful := v.usableGPUs > 0 || v.freesQuota
	if s.levels != 0 { // a guarantee must not depend on an estimate of the usable GPUs
		useful = useful || slices.ContainsFunc(v.frees, func(k nodeResources) bool { return s.couldHostTask(k.node) })
	}
	if !useful {
		return
	}
	v.cost = s.preemptionCost(run)
	if v.kind == EvictFair && s.policy.Order == OrderIndex {
		v.cost = fairPreemptionCost(run)
	}
	s.victims = append(s.victims, v)
}

// mayReplaceBorrower reports whether an attempt that its queue owns may be reclaimed in place of a
// borrowing attempt. A new job first waits for the minimum run time of the queue's borrowers.
func (s *preemptionSearch) mayReplaceBorrower(run *RunningAttempt, leaf int) bool {
	if run.Updating || run.Preemptions >= maxOwnedPreemptions {
		return false
	}
	if s.job.WaitedMS >= s.policy.MinRunMS {
		return true
	}
	if s.hasNewBorrower == nil {
		s.hasNewBorrower = map[int]bool{}
		for at := range s.snapshot.Running {
			other := &s.snapshot.Running[at]
			if s.snapshot.NowMS-other.StartedMS < s.policy.MinRunMS && !s.isStopping(other) && !s.isFullyOwned(at) {
				s.hasNewBorrower[s.attemptLeaf(at)] = true
			}
		}
	}
	return !s.hasNewBorrower[leaf]
}

// setFreedResources sets the resources that the job may take from v.
func (s *preemptionSearch) setFreedResources(v *preemptionVictim) {
	if v.lostRanks == nil {
		v.frees = s.attemptResources(v.run)
	} else {
		v.frees = s.current.free.resolveSlots(s.lostSlots(v))
	}
	if !v.outranked && s.demand.Share > 0 && s.usage.attempts[v.run].demand.Share == 0 {
		v.frees = slices.Clone(v.frees)
		for i := range v.frees {
			s.limitToGPUShare(&v.frees[i], v.reclaimAt)
		}
	}
	v.usableGPUs = s.usableGPUsIn(v.frees)
}

// lostSlots returns the slots that the shrink v removes.
func (s *preemptionSearch) lostSlots(v *preemptionVictim) []Slot {
	slots := make([]Slot, len(v.lostRanks))
	for i, rank := range v.lostRanks {
		slots[i] = s.snapshot.Running[v.run].Slots[rank]
	}
	return slots
}

// releasedBy returns the charge that evicting v releases.
func (s *preemptionSearch) releasedBy(v *preemptionVictim) fairshare.Demand {
	if v.lostRanks == nil {
		return s.usage.attempts[v.run].demand
	}
	return slotsDemand(s.lostSlots(v))
}

// couldHostTask reports whether the job may use the node, and the node has the kind of device that
// some task of the job needs.
func (s *preemptionSearch) couldHostTask(node int32) bool {
	if !s.mayUseNode(node) {
		return false
	}
	devices := s.current.free.nodeDevices(int(node))
	for g := range s.groups {
		shape := &s.groups[g].shape
		if shape.gpus == 0 || slices.ContainsFunc(devices, func(d deviceCapacity) bool { return d.matchesShape(shape) }) {
			return true
		}
	}
	return false
}

// minRunMS returns how long an attempt must run before it can be preempted.
func (p *Policy) minRunMS(run *RunningAttempt) int64 {
	if run.MinRunMS > 0 {
		return run.MinRunMS
	}
	return max(0, p.MinRunMS)
}

// usableGPUsIn returns how much of frees the job could use, in GPUs. For a job without GPUs, freed
// CPU is converted to GPU equivalents.
func (s *preemptionSearch) usableGPUsIn(frees []nodeResources) float64 {
	sum := 0.0
	for i := range frees {
		n := &s.current.free.nodes[frees[i].node]
		if !s.mayUseNode(frees[i].node) {
			continue
		}
		if s.largestShape.wholeNode { // every task on the node is in the way
			sum += float64(max(1, len(frees[i].devices)))
			continue
		}
		if n.freeDevices > 0 && (s.largestShape.cpu > n.cpu || s.largestShape.memory > n.memory) { // the node has free devices but lacks the CPU or memory to use them
			sum += float64(min(n.freeDevices, s.largestShape.gpus))
		}
		if s.largestShape.gpus == 0 {
			sum += float64(frees[i].cpu) / millicoresPerGPU
			continue
		}
		for _, g := range frees[i].devices {
			if s.current.free.devices[g.device].matchesShape(&s.largestShape) {
				sum += float64(g.share) / wholeDeviceShare
			}
		}
	}
	return sum
}

// preemptionCost returns the cost of stopping an attempt, in GPU-seconds: the work since the latest
// checkpoint plus the restart time. The cost doubles for each earlier preemption of the job.
func (sp *schedulingPass) preemptionCost(run *RunningAttempt) float64 {
	size := attemptGPUEquivalents(run)
	restart := run.RestartMS
	if restart <= 0 {
		restart = sp.policy.RestartMS
	}
	since := max(run.StartedMS, run.CheckpointMS)
	lost := size * float64(max(0, sp.snapshot.NowMS-since)+restart) / 1000
	return lost * float64(int64(1)<<min(maxPreemptionCostDoublings, max(0, run.Preemptions)))
}

// fairPreemptionCost returns the cost of an EvictFair eviction: the attempt's GPU count divided by
// its priority index. On the Philly trace, this rule performs better than minimizing lost work.
func fairPreemptionCost(run *RunningAttempt) float64 {
	return attemptGPUEquivalents(run) / run.Index
}

// attemptGPUEquivalents returns the size of an attempt in GPUs. Every millicoresPerGPU of CPU
// counts as one more GPU.
func attemptGPUEquivalents(run *RunningAttempt) float64 {
	var cpu, share int64
	for i := range run.Slots {
		cpu += run.Slots[i].CPU
		for j := range run.Slots[i].Devices {
			share += int64(run.Slots[i].Devices[j].Share)
		}
	}
	return float64(share)/wholeDeviceShare + float64(cpu)/millicoresPerGPU
}
