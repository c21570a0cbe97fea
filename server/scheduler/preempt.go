package scheduler

import (
	"cmp"
	"fmt"
	"slices"

	"llmos/proto/humanize"
	"llmos/server/scheduler/fairshare"
)

// Limits and parameters of preemption.
const (
	maxPreemptionSearches      = 8       // jobs per pass for which victims are searched
	maxVictimScans             = 100_000 // attempts scanned per pass; the first search may exceed this
	maxVictimCandidates        = 1024    // candidates in one search
	candidateNodesPerTask      = 4       // nodes considered per task of the gang
	minCandidateNodes          = 256     // lower bound on the nodes considered
	maxPreemptionCostDoublings = 6       // earlier preemptions that each double an attempt's cost
	millicoresPerGPU           = 16_000
	fairPreemptionRatio        = 2 // a victim's index must exceed the pending job's by this factor
	tierShrink                 = 0
	tierStop                   = 1
	tierFair                   = 2
	noQueueLeaf                = -1
)

// preemptionVictim is an attempt that may be stopped or shrunk for a pending job.
type preemptionVictim struct {
	run        int // index in Snapshot.Running
	kind       EvictionKind
	leaf       int // leaf index in the queue tree
	cost       float64
	usableGPUs float64 // freed GPUs that the pending job can use
	frees      []nodeResources
	keptRanks  []int   // ranks that remain after a shrink; nil for a stop
	counts     []int32 // tasks per role after a shrink
}

// tryPreempt searches for attempts to stop so that job i, which is blocked for the given reason,
// can start. It adds the evictions and the job's claim to the plan. It returns the number of
// victims, or 0 if no claim was made.
func (sp *schedulingPass) tryPreempt(i int, reason blockReason) int {
	job := &sp.jobs[i]
	if sp.policy.NoPreempt || len(sp.snapshot.Running) == 0 || sp.claims[job.ID] != nil {
		return 0
	}
	switch reason.verdict.Cause {
	case fairshare.CauseNone, fairshare.CauseQuota, fairshare.CauseLent, fairshare.CauseGuarantee:
	default:
		return 0 // job count limits and user limits never cause preemption
	}
	hasOwnVictims := sp.isStarved(job) || sp.backfilledFor[job.ID]
	if !hasOwnVictims && len(sp.failedPreemptions) > 0 && sp.isPreemptionKnownToFail(i) || sp.consumeSiblingCapacity(job) {
		return 0
	}
	if !hasOwnVictims && (sp.preemptionSearches >= maxPreemptionSearches || sp.victimScans > 0 && sp.victimScans+len(sp.snapshot.Running) > maxVictimScans) {
		sp.plan.PreemptionLimited = true
		return 0
	}
	sp.victimScans += len(sp.snapshot.Running)
	a := sp.newPreemptionSearch(i)
	if !a.collectCandidates() || !a.couldFreeEnoughGPUs() {
		a.recordFailure()
		return 0
	}
	sp.preemptionSearches++
	chosen, ok := a.chooseVictims()
	if ok {
		return a.commitPreemption(chosen)
	}
	if !a.fitsSoon {
		a.recordFailure()
	}
	return 0
}

func (sp *schedulingPass) newPreemptionSearch(i int) *preemptionSearch {
	small := sp.jobs[i].atSizeStep(0)
	a := &preemptionSearch{schedulingPass: sp, jobIndex: i, job: &small, demand: small.Demand(nil), leaf: noQueueLeaf, groups: sp.current.free.taskGroups(&small)}
	a.largestShape = sortLargestFirst(a.groups)[0].shape
	if sp.order.tree != nil {
		if sp.recheckQuota {
			a.demand = sp.addWorstCaseBlockedGPUs(&small, a.demand)
		}
		a.leaf = sp.order.leaf[i]
		a.withinGuarantee = sp.order.checkQuota(i, a.demand, false).WithinGuarantee
		a.initGuarantees()
	}
	return a
}

// preemptionSearch holds the state of the victim search for one job.
type preemptionSearch struct {
	*schedulingPass
	jobIndex          int
	job               *Job // the pending job at its minimum size
	groups            []taskGroup
	largestShape      taskShape // shape of the role with the largest request per task
	demand            fairshare.Demand
	leaf              int
	withinGuarantee   bool // the queue would be within its guarantee with the job running
	claimant          fairshare.Preemptor
	uncontended       bool         // result of isOnlyContendingQueue
	reclaimableLeaves map[int]bool // cached results of mayReclaim
	victims           []preemptionVictim
	trial             *trialCapacity
	fitsSoon          bool // the job fits once the stopping attempts have ended
}

// evictionKindFor returns the grounds on which run may be evicted for the job. EvictResize means
// that run may only be shrunk, and 0 means that run may not be evicted.
func (s *preemptionSearch) evictionKindFor(run *RunningAttempt, leaf int) EvictionKind {
	switch {
	case run.Ending || run.NoPreempt || (len(s.stopped) > 0 && s.stopped[run.JobID]):
		return 0
	case s.backfilledUntil(run, s.job) <= s.snapshot.NowMS:
		return EvictFair
	case s.snapshot.NowMS-run.StartedMS < s.policy.minRunMS(run):
		return 0
	case run.Priority < s.job.Priority:
		return EvictPriority
	case s.order.tree != nil && s.withinGuarantee && s.mayReclaim(leaf):
		return EvictReclaim
	case s.policy.Order == OrderIndex && run.Priority == s.job.Priority && run.Index > fairPreemptionRatio*s.job.Index, s.yieldsToStarvedJob(run):
		return EvictFair
	case run.Priority == s.job.Priority && len(run.Elastic) > 0:
		return EvictResize // tasks above the minimum yield to jobs of equal priority
	}
	return 0
}

// mayReclaim reports whether the job's queue may reclaim capacity from leaf. The result is cached.
func (s *preemptionSearch) mayReclaim(leaf int) bool {
	may, known := s.reclaimableLeaves[leaf]
	if !known {
		if s.reclaimableLeaves == nil {
			s.reclaimableLeaves = map[int]bool{}
		}
		may = s.order.tree.CanReclaim(s.leaf, leaf, s.demand)
		s.reclaimableLeaves[leaf] = may
	}
	return may
}

// minRunMS returns how long an attempt must run before it can be preempted.
func (p *Policy) minRunMS(run *RunningAttempt) int64 {
	if run.MinRunMS > 0 {
		return run.MinRunMS
	}
	return max(0, p.MinRunMS)
}

// collectCandidates fills s.victims with the attempts that may be evicted and would free useful
// resources. It reports whether there are any.
func (s *preemptionSearch) collectCandidates() bool {
	for at := range s.snapshot.Running {
		run := &s.snapshot.Running[at]
		leaf := noQueueLeaf
		if s.order.tree != nil {
			leaf = s.usage.attemptLeaf(at)
		}
		kind := s.evictionKindFor(run, leaf)
		if kind == 0 {
			continue
		}
		v := preemptionVictim{run: at, kind: kind, leaf: leaf, cost: s.preemptionCost(run), frees: s.attemptResources(at)}
		if v.usableGPUs = s.usableGPUsIn(v.frees); v.usableGPUs == 0 {
			continue
		}
		backfilled := s.backfilledUntil(run, s.job) <= s.snapshot.NowMS // started on the condition that it yields
		if kind == EvictFair && s.policy.Order == OrderIndex {
			v.cost = fairPreemptionCost(run)
		} else if small, ok := s.shrinkVictim(run, &v, 0); ok && !s.isProtectedByGuarantee(at, true) {
			s.victims = append(s.victims, small)
		}
		if kind != EvictResize && (backfilled || !s.isProtectedByGuarantee(at, false)) {
			s.victims = append(s.victims, v)
		}
	}
	return len(s.victims) > 0
}

// usableGPUsIn returns how much of frees the job could use, in GPUs. For a job without GPUs, freed
// CPU is converted to GPU equivalents.
func (s *preemptionSearch) usableGPUsIn(frees []nodeResources) float64 {
	sum := 0.0
	for i := range frees {
		n := &s.current.free.nodes[frees[i].node]
		if !n.usable {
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

// chooseVictims searches for the cheapest set of victims that lets the job be placed. It returns
// indexes in s.victims.
func (s *preemptionSearch) chooseVictims() ([]int, bool) {
	nodes := s.cheapestNodesToClear()
	near := map[int32]bool{}
	for _, node := range nodes {
		near[node] = true
	}
	s.victims = slices.DeleteFunc(s.victims, func(v preemptionVictim) bool {
		return !slices.ContainsFunc(v.frees, func(k nodeResources) bool { return near[k.node] })
	})
	if len(s.victims) > maxVictimCandidates {
		s.victims = s.victims[:maxVictimCandidates]
	}
	all := s.current.free.nodesFittingAnyGroup(s.groups)
	for i := range s.victims {
		for _, k := range s.victims[i].frees {
			all = append(all, k.node)
		}
	}
	ending := s.resourcesBeingReleased()
	for _, k := range ending {
		all = append(all, k.node)
	}
	s.trial = s.schedulingPass.newTrial(all)
	s.trial.adjustFreeAll(ending, 1)
	s.trial.setJob(s.job)
	if s.fitsSoon = s.fitsAfterEvicting(nil); s.fitsSoon {
		return nil, s.job.Claim != nil && len(ending) > 0
	}
	candidates := make([]VictimCandidate, len(s.victims))
	for i := range s.victims {
		tier := tierStop
		switch {
		case s.victims[i].keptRanks != nil:
			tier = tierShrink
		case s.victims[i].kind == EvictFair:
			tier = tierFair
		}
		candidates[i] = VictimCandidate{Cost: s.victims[i].cost, Tier: tier}
	}
	return ChooseCheapestVictims(candidates, [][]int{s.victimsByCost(), s.victimsByNode(nodes)}, s.fitsAfterEvicting)
}

// resourcesBeingReleased returns the resources of the attempts that are already being stopped.
func (s *preemptionSearch) resourcesBeingReleased() []nodeResources {
	var parts []nodeResources
	for i := range s.snapshot.Running {
		if run := &s.snapshot.Running[i]; run.Ending {
			parts = append(parts, s.attemptResources(i)...)
		}
	}
	return parts
}

// cheapestNodesToClear returns the nodes with the lowest victim cost per usable GPU, cheapest
// first.
func (s *preemptionSearch) cheapestNodesToClear() []int32 {
	type price struct{ lost, useful float64 }
	prices := map[int32]*price{}
	var nodes []int32
	for i := range s.victims {
		v := &s.victims[i]
		if i+1 < len(s.victims) && s.victims[i+1].run == v.run { // use the attempt's stop entry, which follows
			continue
		}
		last := int32(-1)
		for j := range v.frees {
			node := v.frees[j].node
			p := prices[node]
			if p == nil {
				p = &price{}
				prices[node] = p
				nodes = append(nodes, node)
			}
			if node != last {
				p.lost += v.cost
			}
			last = node
			p.useful += s.usableGPUsIn(v.frees[j : j+1])
		}
	}
	slices.Sort(nodes)
	slices.SortStableFunc(nodes, func(x, y int32) int {
		return cmp.Compare(prices[x].lost*prices[y].useful, prices[y].lost*prices[x].useful)
	})
	return nodes[:min(len(nodes), max(minCandidateNodes, candidateNodesPerTask*s.job.taskCount()))]
}

// victimsByCost returns the indexes of the victims, sorted by cost per usable GPU.
func (s *preemptionSearch) victimsByCost() []int {
	order := make([]int, len(s.victims))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(x, y int) int {
		v, w := &s.victims[x], &s.victims[y]
		return cmp.Compare(v.cost*w.usableGPUs, w.cost*v.usableGPUs)
	})
	return order
}

// victimsByNode returns the indexes of the victims in an order that clears the given nodes one at a
// time.
func (s *preemptionSearch) victimsByNode(nodes []int32) []int {
	on := map[int32][]int{}
	for _, i := range s.victimsByCost() {
		for j, k := range s.victims[i].frees {
			if j == 0 || s.victims[i].frees[j-1].node != k.node {
				on[k.node] = append(on[k.node], i)
			}
		}
	}
	seen := make([]bool, len(s.victims))
	var order []int
	for _, node := range nodes {
		for _, i := range on[node] {
			if !seen[i] {
				seen[i] = true
				order = append(order, i)
			}
		}
	}
	return order
}

// fitsAfterEvicting reports whether quotas admit the job and the gang can be placed once the
// victims in set have stopped. A reclaim victim is ignored if earlier victims in set already reduce
// its queue to the queue's guarantee.
func (s *preemptionSearch) fitsAfterEvicting(set []int) bool {
	used := s.unchargeVictims(set)
	ok := s.order.tree == nil || s.order.checkQuota(s.jobIndex, s.demand, false).OK
	if ok {
		for _, v := range used {
			s.trial.adjustFreeAll(s.victims[v].frees, 1)
		}
		ok = s.trial.mayFit() && s.fitsInTrial()
		for _, v := range used {
			s.trial.adjustFreeAll(s.victims[v].frees, -1)
		}
	}
	s.rechargeVictims(used)
	return ok
}

// unchargeVictims removes the charges of the victims in set from the queue tree and returns the
// victims that take effect. If set both shrinks and stops an attempt, only the stop takes effect.
// rechargeVictims restores the charges.
func (s *preemptionSearch) unchargeVictims(set []int) []int {
	used := make([]int, 0, len(set))
	for _, i := range set {
		v := &s.victims[i]
		if v.keptRanks != nil && slices.ContainsFunc(set, func(j int) bool { return j != i && s.victims[j].run == v.run }) {
			continue
		}
		if s.order.tree != nil {
			if v.kind == EvictReclaim && !s.order.tree.CanReclaim(s.leaf, v.leaf, s.demand) {
				continue
			}
			s.order.tree.RemoveAttempt(v.leaf, s.snapshot.Running[v.run].User, s.releasedBy(v))
		}
		used = append(used, i)
	}
	return used
}

func (s *preemptionSearch) rechargeVictims(used []int) {
	if s.order.tree == nil {
		return
	}
	for _, i := range used {
		v := &s.victims[i]
		s.order.tree.AddAttempt(v.leaf, s.snapshot.Running[v.run].User, s.releasedBy(v))
	}
}

// releasedBy returns the resources that evicting v releases.
func (s *preemptionSearch) releasedBy(v *preemptionVictim) fairshare.Demand {
	run := &s.snapshot.Running[v.run]
	if v.keptRanks == nil {
		return run.Demand()
	}
	var slots []Slot
	for rank := range run.Slots {
		if !slices.Contains(v.keptRanks, rank) {
			slots = append(slots, run.Slots[rank])
		}
	}
	return slotsDemand(slots)
}

// commitPreemption adds the evictions and claims to the plan and withholds the claimed resources.
// It returns the number of victims (at least 1), or 0 if the job cannot be placed.
func (s *preemptionSearch) commitPreemption(chosen []int) int {
	s.minimizeShrinking(chosen)
	need, used, ok := s.placeAfterStopping(chosen)
	if !ok {
		return 0
	}
	for _, at := range used {
		s.addEviction(&s.victims[at], &s.jobs[s.jobIndex])
	}
	s.claimForJob(need, fmt.Sprintf("%s being preempted for this job", humanize.JobCountWithVerb(max(1, len(used)))))
	return max(1, len(used))
}

// placeAfterStopping releases the chosen victims in the trial and places the job there. It returns
// the resources of each rank and the victims that take effect.
func (s *preemptionSearch) placeAfterStopping(chosen []int) (need []nodeResources, used []int, ok bool) {
	used = s.unchargeVictims(chosen)
	for _, v := range used {
		s.trial.adjustFreeAll(s.victims[v].frees, 1)
	}
	need, ok = s.placeInTrial()
	s.rechargeVictims(used)
	return need, used, ok
}

// claimForJob adds the job's claim on need to the plan, withholds the resources and charges the
// job's queue.
func (s *preemptionSearch) claimForJob(need []nodeResources, reason string) {
	job := &s.jobs[s.jobIndex]
	claim := &Claim{Kind: ClaimPreempt, UntilMS: s.snapshot.NowMS + s.policy.ClaimMS, Slots: s.toSlots(need)}
	if job.isElastic() {
		claim.Counts = maxRoleCounts(s.job)
	}
	s.plan.Claims = append(s.plan.Claims, ClaimUpdate{JobID: job.ID, Claim: claim, Reason: reason})
	c := s.activateClaim(job.ID, claim, expectedDurationMS(job))
	if s.order.tree != nil {
		s.order.recordPlacement(s.jobIndex, s.demand)
		s.order.tree.AdjustPromised(s.demand, false)
		s.invalidateFailedPreemptions()
		c.charged, c.leaf, c.user, c.demand = true, s.leaf, job.User, s.demand
	}
}

// addEviction adds the eviction of v to the plan. A victim that shrinks also gets a claim on its
// remaining slots.
func (s *preemptionSearch) addEviction(v *preemptionVictim, job *Job) {
	run := &s.snapshot.Running[v.run]
	s.stopped[run.JobID] = true
	e := Eviction{JobID: run.JobID, Epoch: run.Epoch, Kind: v.kind, For: job.ID}
	switch {
	case v.keptRanks != nil:
		e.Kind = EvictResize
		e.Reason = fmt.Sprintf("shrinking to %d of %d tasks to free capacity for %s", len(v.keptRanks), len(run.Slots), job.ID)
		claim := &Claim{Kind: ClaimResize, UntilMS: s.snapshot.NowMS + s.policy.ClaimMS, Counts: v.counts}
		for _, rank := range v.keptRanks {
			claim.Slots = append(claim.Slots, run.Slots[rank])
		}
		s.plan.Claims = append(s.plan.Claims, ClaimUpdate{JobID: run.JobID, Claim: claim, Reason: e.Reason})
		s.activateClaim(run.JobID, claim, unknownTime)
	case v.kind == EvictReclaim:
		e.Reason = fmt.Sprintf("queue %s is reclaiming borrowed quota for %s", job.Queue, job.ID)
	case s.backfilledUntil(run, job) <= s.snapshot.NowMS:
		e.Reason = fmt.Sprintf("was backfilled ahead of %s, which can now start", job.ID)
	case v.kind == EvictFair && s.isStarved(job):
		e.Reason = fmt.Sprintf("has a checkpoint and is yielding to the long-pending job %s", job.ID)
	case v.kind == EvictFair:
		e.Reason = fmt.Sprintf("yielding to %s for fair share", job.ID)
	default:
		e.Reason = fmt.Sprintf("yielding to the higher-priority job %s", job.ID)
	}
	s.plan.Evictions = append(s.plan.Evictions, e)
}

// toSlots converts the resources of each rank to a Slot with node and device IDs.
func (sp *schedulingPass) toSlots(need []nodeResources) []Slot {
	slots := make([]Slot, len(need))
	for rank := range need {
		k := &need[rank]
		spec := &sp.current.free.specs[k.node]
		slots[rank] = Slot{NodeID: spec.ID, CPU: k.cpu, Memory: k.memory, Disk: k.disk, Ports: k.ports,
			Blocked: sp.current.free.blockedDevices(&undoEntry{node: k.node, cpu: k.cpu, memory: k.memory, endGrant: int32(len(k.devices))})}
		for _, g := range k.devices {
			d := &spec.Devices[g.device-sp.current.free.nodes[k.node].firstDevice]
			slots[rank].Devices = append(slots[rank].Devices, DeviceGrant{DeviceID: d.ID, Share: g.share, Memory: g.memory, Model: d.Model})
		}
	}
	return slots
}
