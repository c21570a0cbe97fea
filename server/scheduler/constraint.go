package scheduler

import (
	"math/bits"
	"slices"
	"strconv"
	"strings"
)

// nodeSet is a bitmap of nodes, indexed by position in topology order. A nil set contains all
// nodes.
type nodeSet []uint64

func (s nodeSet) has(r *freeCapacity, node int) bool {
	if s == nil {
		return true
	}
	p := r.classes.position[node]
	return s[p>>6]&(1<<(p&63)) != 0
}

func (s nodeSet) add(r *freeCapacity, node int) {
	p := r.classes.position[node]
	s[p>>6] |= 1 << (p & 63)
}

func (s nodeSet) isEmpty() bool {
	for _, w := range s {
		if w != 0 {
			return false
		}
	}
	return s != nil
}

// forEach calls visit for each node of the set, in topology order.
func (s nodeSet) forEach(r *freeCapacity, visit func(node int)) {
	if s == nil {
		for _, node := range r.classes.nodeAt {
			visit(int(node))
		}
		return
	}
	for i, w := range s {
		for ; w != 0; w &= w - 1 {
			visit(int(r.classes.nodeAt[i<<6+bits.TrailingZeros64(w)]))
		}
	}
}

// intersectNodeSets returns the intersection of a and b. The result may alias an argument.
func intersectNodeSets(a, b nodeSet) nodeSet {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	}
	c := slices.Clone(a)
	for i := range c {
		c[i] &= b[i]
	}
	return c
}

func (fc *freeCapacity) emptyNodeSet() nodeSet { return make(nodeSet, fc.classes.bitmapWords()) }

// excludeNodes returns a copy of s without the nodes that have the given IDs.
func (fc *freeCapacity) excludeNodes(s nodeSet, ids []string) nodeSet {
	c := fc.emptyNodeSet()
	if s == nil {
		for p := range fc.specs {
			c[p>>6] |= 1 << (p & 63)
		}
	} else {
		copy(c, s)
	}
	for _, id := range ids {
		if node := fc.nodeIndex(id); node >= 0 {
			p := fc.classes.position[node]
			c[p>>6] &^= 1 << (p & 63)
		}
	}
	return c
}

// nodeIndex returns the index of the node with the given ID, or -1 if there is no such node.
func (fc *freeCapacity) nodeIndex(id string) int {
	at, found := slices.BinarySearchFunc(fc.specs, id, func(n Node, id string) int { return strings.Compare(n.ID, id) })
	if !found {
		return -1
	}
	return at
}

// constraintKey is the comparable part of a job's placement constraints.
type constraintKey struct {
	where          *evaluatedCondition
	within, prefer string
	spread         string
	skew           int32
	onePerNode     bool
	oneNetwork     bool
}

// evaluatedCondition holds the nodes that satisfy a NodeExpr. Jobs with equal expressions share one
// value.
type evaluatedCondition struct {
	nodes nodeSet
}

// maxCachedConditions limits the conditions that a freeCapacity caches. The cache is cleared when
// full.
const maxCachedConditions = 1024

// placementConstraints holds the node requirements and preferences of a gang.
type placementConstraints struct {
	constraintKey
	nodes         nodeSet                // allowed nodes; nil allows all
	avoid         []string               // IDs of nodes to use only if the gang fits nowhere else
	extraCost     func(node int) float64 // added to a node's score; may be nil
	unconstrained bool                   // the job has no requirements or preferences
	cacheable     bool                   // constraintKey describes the constraints completely
}

// resolveConstraints evaluates the placement constraints of job. counts is the task count of each
// role, or nil for each role's Count. ok is false if no node satisfies the constraints.
func (p *gangPlacer) resolveConstraints(job *Job, counts []int32) (d placementConstraints, ok bool) {
	d.cacheable = len(job.Near)+len(job.Apart)+len(job.Avoid)+len(job.Inputs)+len(job.Checkpoint.Holders) == 0 && !job.AntiAffinity
	d.cacheable = d.cacheable && job.Volumes == nil
	if d.cacheable && p.limit == nil && job.Prefer == "" && job.hasNoConstraints() {
		return placementConstraints{unconstrained: true, cacheable: true}, true
	}
	d.constraintKey = constraintKey{within: job.Within, prefer: job.Prefer, spread: job.Spread, onePerNode: job.OnePerNode}
	d.oneNetwork = job.OneNetwork
	if job.Spread != "" {
		d.skew = max(1, job.Skew)
	}
	if job.Where != nil {
		d.where = p.free.evaluateCondition(job.Where)
		d.nodes = d.where.nodes
	}
	if p.limit != nil {
		if some := p.limit(job); some != nil {
			d.nodes, d.cacheable = intersectNodeSets(d.nodes, some), false
		}
	}
	for _, name := range job.Near {
		d.nodes = intersectNodeSets(d.nodes, p.nodesNear(job, name))
	}
	if len(job.Apart) > 0 {
		d.nodes = p.excludeNodesRunning(d.nodes, job.Apart)
	}
	if job.Volumes != nil {
		d.nodes = intersectNodeSets(d.nodes, p.nodesWithVolumeSpace(job))
	}
	if len(job.Inputs)+len(job.Checkpoint.Holders) > 0 {
		d.extraCost = p.dataLocalityCost(job, counts)
	}
	if job.AntiAffinity {
		d.extraCost = sumCostFuncs(d.extraCost, p.antiAffinityCost(job.Group))
	}
	d.avoid = job.Avoid
	return d, !d.nodes.isEmpty()
}

func (p *gangPlacer) excludeNodesRunning(nodes nodeSet, names []string) nodeSet {
	free := p.free.excludeNodes(nodes, nil)
	for _, name := range names {
		for i, w := range p.nodesRunningJob(jobSelector{name: name})[1] {
			free[i] &^= w
		}
	}
	return free
}

// placedGang records the nodes of a gang that was placed in this pass.
type placedGang struct {
	name    string
	owner   string // see batchOwner
	group   string
	nodes   []int32
	volumes *VolumeSpace
}

// recordPlacedGang records the final placement of job, so that near, apart and anti-affinity take
// the job into account for the rest of the pass.
func (p *gangPlacer) recordPlacedGang(job *Job, entries []int) {
	at := placedGang{name: jobNameFromID(job.ID), owner: job.batchOwner(), group: job.Group, volumes: job.Volumes}
	for _, e := range entries {
		if node := p.free.undoLog[e].node; len(at.nodes) == 0 || at.nodes[len(at.nodes)-1] != node {
			at.nodes = append(at.nodes, node)
		}
	}
	p.placed = append(p.placed, at)
	for _, owner := range [...]string{"", at.owner} {
		sets := p.nodesByJobName[jobSelector{at.name, owner}]
		if sets == nil {
			continue
		}
		for _, node := range at.nodes {
			sets[0].add(p.free, int(node))
			sets[1].add(p.free, int(node))
		}
	}
}

// jobNameFromID returns the NAME part of a job ID. An ID has the form NAME-SEQUENCE, or
// NAME-SEQUENCE_INDEX for an array job.
func jobNameFromID(id string) string {
	at := strings.LastIndexByte(id, '-')
	if at <= 0 {
		return id
	}
	number, arrayIndex, _ := strings.Cut(id[at+1:], "_")
	if _, err := strconv.ParseUint(number, 10, 64); err != nil {
		return id
	}
	if arrayIndex != "" {
		if _, err := strconv.ParseUint(arrayIndex, 10, 64); err != nil {
			return id
		}
	}
	return id[:at]
}

// jobSelector selects the jobs with a name. If owner is set, it selects only that user's batch jobs.
type jobSelector struct{ name, owner string }

// batchOwner returns the owner of a batch job, or "" for a service replica.
func (j *Job) batchOwner() string {
	if j.AntiAffinity { // set only for services
		return ""
	}
	return j.User
}

// nodesNear returns the nodes that a name in job.Near allows. The running jobs of the same user take
// precedence over those of other users.
func (p *gangPlacer) nodesNear(job *Job, name string) nodeSet {
	if own := p.nodesRunningJob(jobSelector{name, job.User}); !own[1].isEmpty() {
		return own[0]
	}
	return p.nodesRunningJob(jobSelector{name: name})[0]
}

// nodesRunningJob returns two sets of nodes that run a selected job. Set 0 excludes attempts that
// are being stopped, and set 1 includes such attempts.
func (p *gangPlacer) nodesRunningJob(want jobSelector) *[2]nodeSet {
	if sets := p.nodesByJobName[want]; sets != nil {
		return sets
	}
	sets := &[2]nodeSet{p.free.emptyNodeSet(), p.free.emptyNodeSet()}
	for i := range p.running {
		run := &p.running[i]
		if run.Name != want.name || want.owner != "" && (run.User != want.owner || run.Unbounded) {
			continue
		}
		for j := range run.Slots {
			if node := p.free.nodeIndex(run.Slots[j].NodeID); node >= 0 {
				sets[1].add(p.free, node)
				if !run.Ending {
					sets[0].add(p.free, node)
				}
			}
		}
	}
	for i := range p.placed {
		for _, node := range p.placed[i].nodes {
			if p.placed[i].name == want.name && (want.owner == "" || p.placed[i].owner == want.owner) {
				sets[0].add(p.free, int(node))
				sets[1].add(p.free, int(node))
			}
		}
	}
	if p.nodesByJobName == nil {
		p.nodesByJobName = map[jobSelector]*[2]nodeSet{}
	}
	p.nodesByJobName[want] = sets
	return sets
}

// These constants define the cost, in score units, of fetching a job's artifacts to a node.
const (
	localityCostPerSecond = 0.05
	maxLocalityCost       = 24.0          // less than the cost of an oversized device
	defaultLinkRate       = 1_250_000_000 // bytes per second, for nodes without a measurement
)

// dataLocalityCost returns a function that computes the cost of fetching the job's missing inputs
// and checkpoint to a node.
func (p *gangPlacer) dataLocalityCost(job *Job, counts []int32) func(node int) float64 {
	missing := map[int32]int64{}
	p.creditCheckpointHolders(job, counts, missing)
	all := job.Checkpoint.Bytes
	for _, in := range job.Inputs {
		all += in.Bytes
		for _, node := range p.nodesWithArtifact(in.ID) {
			missing[node] -= in.Bytes
		}
	}
	return func(node int) float64 {
		rate := p.free.specs[node].LinkRate
		if rate <= 0 {
			rate = defaultLinkRate
		}
		seconds := float64(max(0, all+missing[int32(node)])) / rate
		return min(maxLocalityCost, localityCostPerSecond*seconds)
	}
}

func (p *gangPlacer) nodesWithArtifact(artifact string) []int32 {
	if p.artifactNodes == nil {
		p.artifactNodes = map[string][]int32{}
		for node := range p.free.specs {
			for _, held := range p.free.specs[node].Artifacts {
				p.artifactNodes[held.ID] = append(p.artifactNodes[held.ID], int32(node))
			}
		}
	}
	return p.artifactNodes[artifact]
}
