package scheduler

import (
	"cmp"
	"slices"

	"llmos/proto/taskconventions"
	"llmos/server/scheduler/fairshare"
)

// activeClaim is an unexpired claim during a pass. The claimed resources are unavailable to every
// job except the claim's owner.
type activeClaim struct {
	*Claim
	jobID      string
	owner      *Job            // set for the claims in schedulingPass.yieldingClaims
	durationMS int64           // expected run time of the owner, or unknownTime
	parts      []nodeResources // resources of the slots whose nodes still exist
	slots      []int           // index in Claim.Slots of each part
	withheld   bool            // parts are currently subtracted from the free capacity

	charged bool // the owner's queue is charged, so no other job takes the freed quota
	leaf    int
	user    string
	demand  fairshare.Demand
}

// activateClaims withholds the claimed resources of pending jobs and of attempts that are stopping
// in order to restart. Expired claims are ignored. It then adds the claims on kept capacity.
func (sp *schedulingPass) activateClaims() {
	for i := range sp.jobs {
		if j := &sp.jobs[i]; j.Claim != nil && j.Claim.UntilMS > sp.snapshot.NowMS {
			sp.activateJobClaim(i, j.Claim)
			sp.reviewClaim(j, sp.claims[j.ID])
		}
	}
	for i := range sp.snapshot.Running {
		if run := &sp.snapshot.Running[i]; run.Claim != nil && run.Claim.UntilMS > sp.snapshot.NowMS {
			sp.activateClaim(run.JobID, run.Claim, unknownTime)
		}
	}
	sp.activateKeptCapacity()
}

// reviewClaim cancels the claim of a preemption or a resize on a node that has left service, so that
// the job can search again. Other claims can yield, unless a job that is not preemptible is restarting.
func (sp *schedulingPass) reviewClaim(job *Job, c *activeClaim) {
	hasLeft := func(part nodeResources) bool {
		node := &sp.current.free.specs[part.node]
		return node.Drained || node.Status == NodeLost
	}
	switch {
	case c.Kind != ClaimRepair && (len(c.parts) < len(c.Slots) || slices.ContainsFunc(c.parts, hasLeft)):
		sp.cancelClaim(c)
	case c.Kind == ClaimPreempt || !job.NoPreempt:
		c.owner = job
		sp.yieldingClaims = append(sp.yieldingClaims, c)
	}
}

// cancelClaim removes a claim from the pass and from the state.
func (sp *schedulingPass) cancelClaim(c *activeClaim) {
	sp.removeClaim(c)
	sp.plan.Claims = append(sp.plan.Claims, ClaimUpdate{JobID: c.jobID})
}

// restoreClaim withholds and charges a released claim again.
func (sp *schedulingPass) restoreClaim(c *activeClaim) {
	sp.withholdClaim(c)
	sp.setClaimCharged(c, true)
}

// activateJobClaim activates a claim of pending job i.
func (sp *schedulingPass) activateJobClaim(i int, claim *Claim) {
	job := &sp.jobs[i]
	c := sp.activateClaim(job.ID, claim, expectedDurationMS(job))
	if c.Kind != ClaimRepair {
		sp.chargeClaim(c, job.Queue, job.User)
	}
}

func (sp *schedulingPass) chargeClaim(c *activeClaim, queue, user string) {
	if sp.order.tree == nil {
		return
	}
	c.leaf = sp.order.tree.LeafIndex(queue)
	c.user = user
	c.demand = sp.claimDemand(c)
	sp.setClaimCharged(c, true)
}

// removeClaim reverses activateClaim and chargeClaim.
func (sp *schedulingPass) removeClaim(c *activeClaim) {
	sp.releaseClaim(c)
	sp.setClaimCharged(c, false)
	delete(sp.claims, c.jobID)
	sp.claimList = slices.DeleteFunc(sp.claimList, func(other *activeClaim) bool { return other == c })
	sp.resetFailureCaches()
}

func (sp *schedulingPass) activateClaim(jobID string, claim *Claim, durationMS int64) *activeClaim {
	c := &activeClaim{Claim: claim, jobID: jobID, durationMS: durationMS}
	for i := range claim.Slots {
		if part, ok := sp.current.free.resolveSlot(&claim.Slots[i]); ok && (claim.Slots[i].Place == 0 || sp.current.free.nodes[part.node].usable) {
			c.parts, c.slots = append(c.parts, part), append(c.slots, i)
		}
	}
	if sp.claims == nil {
		sp.claims = map[string]*activeClaim{}
	}
	sp.claims[jobID] = c
	sp.claimList = append(sp.claimList, c)
	sp.withholdClaim(c)
	return c
}

// claimDemand returns the charge for the claimed devices, CPU and memory.
func (sp *schedulingPass) claimDemand(c *activeClaim) fairshare.Demand {
	return slotsDemand(sp.toSlots(c.parts))
}

// setClaimCharged adds or removes the charge for a claim on the owner's queue.
func (sp *schedulingPass) setClaimCharged(c *activeClaim, charged bool) {
	switch {
	case sp.order.tree == nil || c.leaf == 0 || charged == c.charged:
		return
	case charged:
		sp.order.tree.AddAttempt(c.leaf, c.user, c.demand)
	default:
		sp.order.tree.RemoveAttempt(c.leaf, c.user, c.demand)
	}
	sp.order.tree.AdjustPromised(c.demand, !charged)
	c.charged = charged
}

// withholdClaim subtracts the claimed resources from the free capacity.
func (sp *schedulingPass) withholdClaim(c *activeClaim) {
	for i := range c.parts {
		sp.current.free.adjustFree(&c.parts[i], -1)
	}
	c.withheld = true
}

// releaseClaim adds the claimed resources back to the free capacity.
func (sp *schedulingPass) releaseClaim(c *activeClaim) {
	for i := range c.parts {
		sp.current.free.adjustFree(&c.parts[i], 1)
	}
	c.withheld = false
}

// checkQuota checks whether quotas admit job i with demand d. claim is the job's claim, or nil.
//
// Two exceptions apply to the owner of a claim. The charges of other claims are ignored, because
// jobs that claimed later must wait for this job. A rejection at the cluster level is also ignored.
// That limit protects quota that other queues never lend, and was checked when the claim was made.
// Checking again would count both the job and the victims that are still stopping.
func (sp *schedulingPass) checkQuota(i int, d fairshare.Demand, claim *activeClaim) fairshare.QuotaDecision {
	if claim == nil || sp.order.tree == nil {
		return sp.order.checkQuota(i, d, claim != nil)
	}
	var others []*activeClaim
	for _, c := range sp.claimList {
		if c.charged {
			sp.setClaimCharged(c, false)
			others = append(others, c)
		}
	}
	v := sp.order.checkQuota(i, d, true)
	v.OK = v.OK || (v.Cause == fairshare.CauseQuota || v.Cause == fairshare.CauseLent) && v.Queue == ""
	for _, c := range others {
		sp.setClaimCharged(c, true)
	}
	return v
}

// startOnClaim tries to start job i, whose claim c the caller has released. It first tries the
// claimed slots, with replacements for any slots that a repair claim lacks. It then tries any free
// capacity, where the job may fit sooner.
func (sp *schedulingPass) startOnClaim(i int, c *activeClaim) bool {
	job := &sp.jobs[i]
	sp.placerForJob(job)
	undoMark := len(sp.current.free.undoLog)
	if tasks, ok := sp.grantOnClaim(i, c); ok {
		sp.commitPlacement(i, tasks, sp.roleCountsForClaim(job, c), undoMark, claimReasons[c.Kind])
		return true
	}
	fresh := sp.freshPlacer() // with the claim released, cached failures do not apply
	requested := *job
	if len(c.Counts) == len(job.Roles) && job.isElastic() {
		requested = job.withCounts(c.Counts)
	}
	if sp.awaitsVictims(job, c) {
		requested = *requested.fixedAtSizeStep(requested.maxSizeStep())
	}
	if tasks, counts, ok := sp.placeWithinQuota(fresh, i, &requested); ok {
		if counts == nil {
			counts = sp.roleCountsForClaim(job, c)
		}
		sp.commitPlacement(i, tasks, counts, undoMark, "fits without using its reserved capacity")
		sp.resetFailureCaches()
		return true
	}
	return false
}

// awaitsVictims reports whether attempts are still stopping on the claim of an elastic job. If the
// job started with fewer tasks in the meantime, those attempts would have stopped for nothing.
func (sp *schedulingPass) awaitsVictims(job *Job, c *activeClaim) bool {
	return job.isElastic() && c.Kind != ClaimRepair && sp.countStoppingOnClaim(c) > 0
}

var claimReasons = map[ClaimKind]string{
	ClaimRepair:  "restarted on its surviving nodes and a replacement node",
	ClaimPreempt: "the preempted jobs have released their resources",
	ClaimResize:  "resized to a different number of tasks",
	claimKept:    "uses capacity that a service update has released",
}

func (sp *schedulingPass) roleCountsForClaim(job *Job, c *activeClaim) []int32 {
	switch {
	case !job.isElastic():
		return nil
	case len(c.Counts) == len(job.Roles):
		return slices.Clone(c.Counts)
	}
	return maxRoleCounts(job)
}

// resetFailureCaches clears the cached placement and preemption failures. It must be called when
// the free capacity has grown.
func (sp *schedulingPass) resetFailureCaches() {
	sp.current = sp.freshPlacer()
	clear(sp.placersByMask)
	sp.failedPreemptions = sp.failedPreemptions[:0]
}

// grantOnClaim places job i on the slots of claim c. For a repair claim, ranks without a slot are
// placed on free capacity.
func (sp *schedulingPass) grantOnClaim(i int, c *activeClaim) ([]TaskPlacement, bool) {
	job := &sp.jobs[i]
	requested := *job
	if len(c.Counts) == len(job.Roles) {
		requested = job.withCounts(c.Counts)
	}
	undoMark := len(sp.current.free.undoLog)
	entries, ok := sp.placeOnClaim(&requested, c, c.Kind == ClaimRepair)
	// tryStart has checked the quota only for the job's minimum size, and without device models.
	if ok && !sp.checkQuota(i, sp.current.free.demandSince(undoMark), c).OK {
		sp.current.free.rollback(undoMark) // another job has used up the quota since the claim
		ok = false
	}
	if !ok {
		return nil, false
	}
	if !slices.ContainsFunc(c.Slots, func(s Slot) bool { return s.Place != 0 }) {
		sp.current.free.returnRanksToHolders(&requested, nil, entries)
	}
	return sp.buildTaskPlacements(job, entries), true
}

// placeOnClaim allocates the claim's slots to the gang. If more is true, ranks without a slot are
// placed on free capacity. On failure, nothing is allocated.
func (sp *schedulingPass) placeOnClaim(requested *Job, c *activeClaim, more bool) (entries []int, ok bool) {
	capacity := sp.current.free
	undoMark := len(capacity.undoLog)
	slotOf, missing := c.assignSlotsToRanks(requested)
	if missing > 0 && !more || requested.OneNetwork && c.spansNetworks(capacity, slotOf) {
		return nil, false
	}
	if missing > 0 && requested.Spread != "" { // a spread depends on all ranks
		return sp.freshPlacer().placeGang(requested)
	}
	// Ignore other claims while allocating these slots. Other claims on the same nodes were planned
	// around these slots, and may include resources that have not been released yet.
	var others []*activeClaim
	for _, o := range sp.claimList {
		if o.withheld {
			sp.releaseClaim(o)
			others = append(others, o)
		}
	}
	entries, ok = sp.allocateClaimSlots(requested, c, slotOf)
	for _, o := range others {
		sp.withholdClaim(o)
	}
	if ok && missing > 0 {
		ok = sp.placeUnclaimedRanks(requested, slotOf, entries)
	}
	if !ok {
		capacity.rollback(undoMark)
	}
	return entries, ok
}

// allocateClaimSlots allocates the part of c that slotOf assigns to each rank. It stops at the
// first part that is not free.
func (sp *schedulingPass) allocateClaimSlots(requested *Job, c *activeClaim, slotOf []int) (entries []int, ok bool) {
	entries, ok = make([]int, len(slotOf)), true
	groups := sp.current.free.taskGroups(requested)
	for g := range groups {
		for rank := groups[g].firstRank; rank < groups[g].firstRank+groups[g].count && ok; rank++ {
			if slotOf[rank] < 0 {
				continue
			}
			ports := groups[g].shape.ports
			if groups[g].rendezvous && rank == groups[g].firstRank {
				ports++
			}
			entries[rank], ok = sp.current.free.allocateExact(&c.parts[slotOf[rank]], ports)
		}
	}
	return entries, ok
}

// assignSlotsToRanks assigns to each rank a part of c that matches the rank's request. slotOf holds
// the index in c.parts by rank, or -1 if no part matches. missing counts the -1 entries.
func (c *activeClaim) assignSlotsToRanks(job *Job) (slotOf []int, missing int) {
	used := make([]bool, len(c.parts))
	for i := range job.Roles {
		t := &job.Roles[i].Task
		for range job.Roles[i].Count {
			at := -1
			for k := range c.parts {
				if s := &c.Slots[c.slots[k]]; !used[k] && (s.Place == 0 || int(s.Place) == len(slotOf)+1) && c.parts[k].matchesRequest(s, t) {
					at = k
					used[k] = true
					break
				}
			}
			if at < 0 {
				missing++
			}
			slotOf = append(slotOf, at)
		}
	}
	return slotOf, missing
}

// matchesRequest reports whether slot s, which resolved to r, matches request t and still has all
// its devices.
func (r *nodeResources) matchesRequest(s *Slot, t *TaskRequest) bool {
	disk := s.Disk == t.Disk || s.Disk == 0 // slots granted without disk accounting have no disk
	if t.WholeNode {
		return disk && s.CPU >= t.CPU && s.Memory >= t.Memory && len(s.Devices) >= int(t.GPUs) && len(r.devices) == len(s.Devices)
	}
	memory := s.Memory == t.Memory || s.Memory == taskconventions.UnifiedMemory(t.Memory, t.GPUMemory, t.GPUs)
	return disk && memory && s.CPU == t.CPU && len(s.Devices) == int(t.GPUs) && len(r.devices) == len(s.Devices)
}

// allocateExact allocates exactly the resources in k, with the given number of ports, if all are
// free. It returns the index of the allocation in the undo log.
func (fc *freeCapacity) allocateExact(k *nodeResources, ports int32) (entry int, ok bool) {
	n := &fc.nodes[k.node]
	if !n.usable || n.cpu < k.cpu || n.memory < k.memory || n.disk < k.disk || n.ports < ports {
		return 0, false
	}
	for _, g := range k.devices {
		d := &fc.devices[g.device]
		if !d.available || d.shareFree < g.share || d.memFree < g.memory {
			return 0, false
		}
	}
	e := undoEntry{node: k.node, ports: ports, cpu: k.cpu, memory: k.memory, disk: k.disk, firstGrant: int32(len(fc.grants))}
	fc.grants = append(fc.grants, k.devices...)
	e.endGrant = int32(len(fc.grants))
	n.cpu -= e.cpu
	n.memory -= e.memory
	n.disk -= e.disk
	n.ports -= e.ports
	for _, g := range k.devices {
		fc.adjustDevice(n, g.device, -g.share, -g.memory)
	}
	fc.undoLog = append(fc.undoLog, e)
	fc.markChanged(int(k.node))
	return len(fc.undoLog) - 1, true
}

// placeUnclaimedRanks places the ranks that have no claimed slot. If the job must run within one
// topology domain or network, the ranks go to that of the claimed slots.
func (sp *schedulingPass) placeUnclaimedRanks(job *Job, slotOf []int, entries []int) bool {
	rest, ranks := sp.unclaimedSubJob(job, slotOf, func(rank int) *Node { return &sp.current.free.specs[sp.current.free.undoLog[entries[rank]].node] })
	more, ok := sp.placeBesideClaimedRanks(&rest, slotOf, entries)
	if !ok {
		return false
	}
	for i, rank := range ranks {
		entries[rank] = more[i]
	}
	return true
}

// unclaimedSubJob returns a job that consists of the tasks without a claimed slot, and the original
// ranks of these tasks. nodeOf returns the node of a rank that has a slot.
func (sp *schedulingPass) unclaimedSubJob(job *Job, slotOf []int, nodeOf func(rank int) *Node) (Job, []int) {
	rest := *job
	rest.Roles = slices.Clone(job.Roles)
	rest.Rendezvous = job.Rendezvous && slotOf[0] < 0
	var ranks []int
	var domain *Node
	var claimedNodes []string
	rank := 0
	for i := range job.Roles {
		role := &rest.Roles[i]
		role.Count, role.Min = 0, 0
		for range job.Roles[i].Count {
			if slotOf[rank] < 0 {
				ranks = append(ranks, rank)
				role.Count++
			} else {
				domain = cmp.Or(domain, nodeOf(rank))
				claimedNodes = append(claimedNodes, nodeOf(rank).ID)
			}
			rank++
		}
	}
	rest.Checkpoint = job.Checkpoint.ofRanks(ranks)
	rest.Roles = slices.DeleteFunc(rest.Roles, func(r Role) bool { return r.Count == 0 })
	var conditions []NodeExpr
	if job.OnePerNode && domain != nil {
		conditions = append(conditions, NodeExpr{Not: &NodeExpr{Match: &LabelMatch{Key: "node", Values: claimedNodes}}})
	}
	if job.Within != "" && domain != nil {
		match := LabelMatch{Key: job.Within, Values: []string{domain.Labels[job.Within]}}
		if job.Within == "node" {
			match.Values[0] = domain.ID
		}
		conditions = append(conditions, NodeExpr{Match: &match})
	}
	if job.OneNetwork && domain != nil {
		conditions = append(conditions, InNetworkOf(domain.Labels))
	}
	if len(conditions) > 0 {
		if job.Where != nil {
			conditions = append(conditions, *job.Where)
		}
		rest.Where = &NodeExpr{All: conditions}
	}
	return rest, ranks
}

// countStoppingOnClaim returns the number of attempts that are being stopped on the claim's nodes.
func (sp *schedulingPass) countStoppingOnClaim(c *activeClaim) int {
	n := 0
	for i := range sp.snapshot.Running {
		run := &sp.snapshot.Running[i]
		if run.Ending && slices.ContainsFunc(run.Slots, func(s Slot) bool {
			return slices.ContainsFunc(c.Slots, func(k Slot) bool { return k.NodeID == s.NodeID })
		}) {
			n++
		}
	}
	return n
}

// reserveForUnclaimedRanks reserves capacity for the ranks that a repair claim does not cover. The
// replacement for the lost slots is then held as it becomes free.
func (sp *schedulingPass) reserveForUnclaimedRanks(job *Job, c *activeClaim) (*backfillReservation, bool) {
	requested := *job
	if len(c.Counts) == len(job.Roles) {
		requested = job.withCounts(c.Counts)
	}
	slotOf, missing := c.assignSlotsToRanks(&requested)
	if missing == 0 {
		return nil, false
	}
	rest, _ := sp.unclaimedSubJob(&requested, slotOf, func(rank int) *Node { return &sp.current.free.specs[c.parts[slotOf[rank]].node] })
	rest.WaitedMS = sp.policy.HoldAfterMS // the job already waited before its first start
	k, ok := sp.reserveForBlockedJob(&rest)
	if ok {
		k.job = job
	}
	return k, ok
}
