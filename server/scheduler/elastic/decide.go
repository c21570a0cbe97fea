package elastic

import (
	"slices"
	"strings"
)

// Policy holds the tuning constants of AllocateGPUs. One set of values serves all loads.
type Policy struct {
	Price     float64 // a GPU-second costs Price * rank / GPUs job-seconds; see computeBids
	FreshS    float64 // assumed remaining GPU-seconds of an unmeasured job
	FirstGPUs int     // maximum GPUs for a job that has never run
	Growth    int     // a job may grow to this multiple of Job.PeakGPUs
	SettleS   float64 // minimum horizon within which a resize must repay its restart, seconds
	HorizonS  float64 // maximum of that horizon, seconds
	StarvedS  float64 // a job pending for this many seconds gets its minimum size before other jobs
	TurnS     float64 // seconds for which a starved job keeps that size
}

// DefaultPolicy returns the policy that llmos uses. DESIGN.md shows the results for other values.
func DefaultPolicy() Policy {
	return Policy{Price: 4, FreshS: 120, FirstGPUs: 4, Growth: 4, SettleS: 120, HorizonS: 1200, StarvedS: 7200, TurnS: 1800}
}

// MaxGPUsPerNode returns the largest GPU count of any node. That count defines a whole node.
func MaxGPUsPerNode(nodes []Node) int {
	gpusPerNode := 0
	for _, n := range nodes {
		gpusPerNode = max(gpusPerNode, n.GPUs)
	}
	return gpusPerNode
}

// AllocateGPUs returns one allocation for each job, in the order of jobs. The speed curves must be
// computed for MaxGPUsPerNode(nodes) GPUs per node. Job IDs and node IDs must be unique. The
// allocations do not depend on the order of the inputs.
func AllocateGPUs(jobs []Job, nodes []Node, policy Policy) []Allocation {
	order := make([]int, len(jobs))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int { return strings.Compare(jobs[a].ID, jobs[b].ID) })
	bids := make([]jobBid, len(jobs))
	for rank, i := range order {
		bids[rank].job = &jobs[i]
	}
	total := 0
	for _, n := range nodes {
		total += n.GPUs
	}
	policy.computeBids(bids, total)
	policy.boostStarvedJobs(bids, total)
	chooseSizes(bids, total)
	out := make([]Allocation, len(jobs))
	for rank, a := range packOntoNodes(bids, nodes) {
		out[order[rank]] = a
	}
	return out
}

// DivideGPUs returns the number of GPUs that each job gets out of total, without selecting nodes.
func DivideGPUs(jobs []Job, total int, policy Policy) []int {
	bids := make([]jobBid, len(jobs))
	for i := range jobs {
		bids[i].job = &jobs[i]
	}
	policy.computeBids(bids, total)
	chooseSizes(bids, total)
	gpus := make([]int, len(jobs))
	for i := range bids {
		gpus[i] = bids[i].options[bids[i].chosen].size.GPUs
	}
	return gpus
}

// boostStarvedJobs raises the bids of the longest-pending starved jobs above all other bids, so
// that each gets at least its minimum size. The minimum sizes of boosted jobs total at most a
// quarter of the GPUs, but the first job is boosted even above that limit.
func (p Policy) boostStarvedJobs(bids []jobBid, total int) {
	var starved []int
	for i := range bids {
		j := bids[i].job
		waits := j.heldGPUs() == 0 && j.SinceS >= p.StarvedS
		turn := j.Rescued && j.heldGPUs() > 0 && j.SinceS < p.TurnS
		if (waits || turn) && len(bids[i].options) > 1 {
			starved = append(starved, i)
		}
	}
	slices.SortStableFunc(starved, func(a, b int) int {
		x, y := bids[a].job, bids[b].job
		if held := min(y.heldGPUs(), 1) - min(x.heldGPUs(), 1); held != 0 {
			return held // jobs whose turn is in progress come first
		}
		return compareDescending(x.SinceS, y.SinceS)
	})
	left := total / starvationShareDivisor
	for at, i := range starved {
		o := &bids[i]
		lower := o.options[1].size.GPUs
		if at > 0 && lower > left || lower > total {
			continue
		}
		left -= lower
		for k := 1; k < len(o.options); k++ {
			o.options[k].value += starvationBonus
		}
		o.boosted = true
	}
}

const (
	starvationShareDivisor = 4   // starved jobs get a quarter of the GPUs
	starvationBonus        = 1e6 // exceeds any sum of ordinary bids
)
