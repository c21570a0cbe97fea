package scheduler

import (
	"slices"

	"llmos/server/scheduler/fairshare"
)

// This file converts the capacity that services keep during a rollout to claims. The claims last for
// one pass.

// Limits on the jobs that one pass tries to place on the kept capacity of one service.
const (
	maxBlockedReplicas = 16
	maxRivals          = 16
	maxRivalsPerQueue  = 4
)

// KeptCapacity is capacity that the replicas of a service have released during a rollout. Only the
// service's pending replicas may use it, and the jobs that could preempt a replica.
type KeptCapacity struct {
	Group       string // ID of the service
	Queue, User string
	Priority    int32
	NoPreempt   bool
	Nodes       []NodeAmount // in order of preference; only resources that are free are kept
	Limit       Amount       // bounds the sum over all nodes
}

// NodeAmount is an amount of resources on one node.
type NodeAmount struct {
	NodeID string
	Amount
}

// Amount is a quantity of resources.
type Amount struct {
	Share  int64 // thousandths of a device
	CPU    int64 // millicores
	Memory int64 // bytes
}

// AmountOf returns the resources of a demand.
func AmountOf(d fairshare.Demand) Amount { return Amount{d.Share, d.CPU, d.Memory} }

// Add returns a + n*b.
func (a Amount) Add(b Amount, n int64) Amount {
	return Amount{a.Share + n*b.Share, a.CPU + n*b.CPU, a.Memory + n*b.Memory}
}

// Min returns the smaller quantity of each resource.
func (a Amount) Min(b Amount) Amount {
	return Amount{min(a.Share, b.Share), min(a.CPU, b.CPU), min(a.Memory, b.Memory)}
}

// Max returns the larger quantity of each resource.
func (a Amount) Max(b Amount) Amount {
	return Amount{max(a.Share, b.Share), max(a.CPU, b.CPU), max(a.Memory, b.Memory)}
}

// IsEmpty reports whether no quantity is positive.
func (a Amount) IsEmpty() bool { return a.Max(Amount{}) == Amount{} }

// covers reports whether a includes the GPUs of b. If b has no GPUs, it compares CPU and memory.
func (a Amount) covers(b Amount) bool {
	if b.Share > 0 {
		return a.Share >= b.Share
	}
	return a.CPU >= b.CPU && a.Memory >= b.Memory
}

// activateKeptCapacity creates the claims for Snapshot.Kept.
func (sp *schedulingPass) activateKeptCapacity() {
	kept := sp.snapshot.Kept
	if len(kept) == 0 {
		return
	}
	// Withhold everything first, so that no service takes the capacity of another service.
	for i := range kept {
		sp.withholdKept(&kept[i], kept[i].Group, kept[i].Limit)
	}
	for i := range kept {
		if whole := sp.claims[kept[i].Group]; whole != nil {
			sp.distributeKept(&kept[i], whole)
		}
	}
	sp.resetFailureCaches()
	sp.preemptionSearches = 0
	sp.victimScans = 0
}

// distributeKept replaces the claim on all of k with claims for the jobs that can use k now, and a
// claim on the rest.
func (sp *schedulingPass) distributeKept(k *KeptCapacity, whole *activeClaim) {
	rivals := sp.findRivals(k, whole)
	sp.removeClaim(whole)
	placer := sp.newPlacerOn(sp.current.free)
	for _, i := range rivals {
		if claim := sp.findSlotsOrPreempt(placer, i); claim != nil {
			sp.activateJobClaim(i, claim)
		}
	}
	_, left := sp.freePartsOf(k, k.Limit)
	owner := k.Group
	blocked := 0
	for i := 0; i < len(sp.jobs) && !left.IsEmpty() && blocked < maxBlockedReplicas; i++ {
		job := &sp.jobs[i]
		if job.Group != k.Group || sp.claims[job.ID] != nil {
			continue
		}
		claim := sp.findSlotsOrPreempt(placer, i)
		if claim == nil {
			blocked++
			continue
		}
		need := AmountOf(minDemand(job))
		if !left.covers(need) && !job.Replacement {
			owner = job.ID // the replica competes for the missing resources in the usual order
			break
		}
		sp.activateJobClaim(i, claim)
		left = left.Add(need, -1)
	}
	sp.withholdKept(k, owner, left)
}

// isKeptFrom reports whether a service will keep the resources of a stopping replica from a job. The
// job must then not claim those resources.
func (sp *schedulingPass) isKeptFrom(run *RunningAttempt, job *Job) bool {
	if !run.Unbounded || !run.Ending || job.Group == run.PartOf {
		return false
	}
	isKept := slices.ContainsFunc(sp.snapshot.Kept, func(k KeptCapacity) bool { return k.Group == run.PartOf })
	hasPriority := job.Priority > run.Priority && !run.NoPreempt
	return isKept && !hasPriority && (job.Queue == run.Queue || sp.guaranteedLevels(job) == 0)
}

// findRivals returns the pending jobs that do not fit beside the claim on k, and that may take k by
// their quota or priority. Such jobs would otherwise wait, or preempt replicas that serve requests.
func (sp *schedulingPass) findRivals(k *KeptCapacity, whole *activeClaim) (rivals []int) {
	var ownedAt fairshare.Levels
	tree := sp.order.tree
	if sp.hasQuotas() {
		sp.setClaimCharged(whole, false)
		ownedAt = tree.GuaranteedAt(whole.leaf, whole.demand)
		sp.setClaimCharged(whole, true)
	}
	examined := map[string]int{}
	trials := 0
	for i := 0; i < len(sp.jobs) && trials < maxRivals; i++ {
		job := &sp.jobs[i]
		if job.Group == k.Group || sp.claims[job.ID] != nil || examined[job.Queue] >= maxRivalsPerQueue {
			continue
		}
		examined[job.Queue]++
		isEntitled := job.Priority > k.Priority && !k.NoPreempt && !sp.policy.NoPreempt
		if sp.hasQuotas() {
			leaf := sp.order.leaf[i]
			if ownedAt&tree.ReclaimLevel(whole.leaf, leaf) != 0 {
				continue
			}
			isEntitled = isEntitled || sp.guaranteedLevels(job)&tree.ReclaimLevel(leaf, whole.leaf) != 0
		}
		if !isEntitled {
			continue
		}
		trials++
		if claim, _ := sp.findSlots(sp.newPlacerOn(sp.current.free), i); claim == nil {
			rivals = append(rivals, i)
		}
	}
	return rivals
}

// findSlotsOrPreempt is like findSlots. If job i does not fit, it tries to preempt other jobs,
// because the job cannot count on the kept capacity later in the pass.
func (sp *schedulingPass) findSlotsOrPreempt(placer *gangPlacer, i int) *Claim {
	claim, reason := sp.findSlots(placer, i)
	if claim == nil && (reason.kind == blockedByCapacity || reason.kind == blockedByQuota) {
		sp.tryPreempt(i, reason)
	}
	return claim
}

// withholdKept gives owner a claim on the free resources of k, up to limit.
func (sp *schedulingPass) withholdKept(k *KeptCapacity, owner string, limit Amount) {
	parts, _ := sp.freePartsOf(k, limit)
	if len(parts) > 0 {
		c := sp.activateClaim(owner, sp.newKeptClaim(parts), unknownTime)
		sp.chargeClaim(c, k.Queue, k.User)
	}
}

// freePartsOf returns the resources of k that are free, up to limit, and their sum.
func (sp *schedulingPass) freePartsOf(k *KeptCapacity, limit Amount) (parts []nodeResources, sum Amount) {
	free := sp.current.free
	for _, kept := range k.Nodes {
		node := free.nodeIndex(kept.NodeID)
		if node < 0 {
			continue
		}
		want := kept.Min(limit.Add(sum, -1))
		n := &free.nodes[node]
		got := Amount{CPU: clampToAvailable(want.CPU, n.cpu), Memory: clampToAvailable(want.Memory, n.memory)}
		part := nodeResources{node: int32(node), cpu: got.CPU, memory: got.Memory}
		for _, at := range free.devicesByFreeShare(n) {
			d := &free.devices[at]
			if share := min(want.Share-got.Share, int64(d.shareFree)); share > 0 && d.available {
				memory := d.memFree * share / int64(d.shareFree)
				part.devices = append(part.devices, deviceGrant{device: at, share: int32(share), memory: memory})
				got.Share += share
			}
		}
		if !got.IsEmpty() {
			parts = append(parts, part)
			sum = sum.Add(got, 1)
		}
	}
	return parts, sum
}

// devicesByFreeShare returns the devices of a node, largest free share first.
func (fc *freeCapacity) devicesByFreeShare(n *nodeCapacity) (devices []int32) {
	for at := n.firstDevice; at < n.endDevice; at++ {
		devices = append(devices, at)
	}
	slices.SortStableFunc(devices, func(a, b int32) int { return int(fc.devices[b].shareFree - fc.devices[a].shareFree) })
	return devices
}

func (sp *schedulingPass) newKeptClaim(parts []nodeResources) *Claim {
	return &Claim{Kind: claimKept, UntilMS: sp.snapshot.NowMS + sp.policy.ClaimMS, Slots: sp.toSlots(parts)}
}
