package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"llmos/proto/util/humanize"
)

// This file explains jobs that are pending because of placement constraints.

// These job file fields set placement constraints. The names are used in PendingReason.Field.
const (
	fieldWhere  = "placement.where"
	fieldWithin = "placement.within"
	fieldSpread = "placement.spread"
	fieldNear   = "placement.near"
	fieldApart  = "placement.apart"
)

// maxLabelValuesShown limits the label values that a reason lists.
const maxLabelValuesShown = 5

// checkFeasibleOnSorted is CheckFeasible for nodes that are sorted by ID.
func checkFeasibleOnSorted(job *Job, nodes []Node) PendingReason {
	return newFreeCapacity(nodes, 0, modeRegistered).checkFeasible(job)
}

// checkFeasible returns a reason if the job provably cannot run on fc's nodes. fc must be in
// modeRegistered.
func (fc *freeCapacity) checkFeasible(job *Job) PendingReason {
	reason := fc.findInfeasibility(job)
	if reason.Cause == CauseNone || job.Where == nil {
		return reason
	}
	relaxed := *job
	var term *NodeExpr
	term, relaxed.Where = cutTermWithReason(job.Where)
	if term == nil || fc.findInfeasibility(&relaxed).Cause != CauseNone {
		return reason
	}
	return PendingReason{Cause: CauseConstraint, Text: term.Reason, Remedy: term.Remedy}
}

// cutTermWithReason splits e into a conjunct that has a Reason and the rest. Either may be nil.
func cutTermWithReason(e *NodeExpr) (term, rest *NodeExpr) {
	if e.Reason != "" {
		return e, nil
	}
	for i := range e.All {
		if e.All[i].Reason != "" {
			return &e.All[i], &NodeExpr{All: slices.Concat(e.All[:i], e.All[i+1:])}
		}
	}
	return nil, e
}

func (fc *freeCapacity) findInfeasibility(job *Job) PendingReason {
	if reason := fc.checkResourcesFeasible(job); reason.Cause != CauseNone {
		return reason
	}
	if job.Where != nil {
		some, reason := fc.checkWhereFeasible(job)
		if reason.Cause != CauseNone {
			return reason
		}
		fc = some
	}
	if reason := fc.checkWithinFeasible(job); reason.Cause != CauseNone {
		return reason
	}
	if reason := fc.explainNetworks(job, nil, CauseNeverFits); reason.Cause != CauseNone {
		return reason
	}
	return fc.checkSpreadFeasible(job)
}

const labelsRemedy = "to see the labels of each node, run: llmos nodes"

// checkWhereFeasible checks the job's resource requests against only the nodes that satisfy
// job.Where. It also returns a capacity model of these nodes.
func (fc *freeCapacity) checkWhereFeasible(job *Job) (*freeCapacity, PendingReason) {
	var some []Node
	for i := range fc.specs {
		if fc.specs[i].Satisfies(job.Where) {
			some = append(some, fc.specs[i])
		}
	}
	if len(some) == 0 {
		return nil, fc.explainNoEligibleNodes(job.Where)
	}
	sub := newFreeCapacity(some, 0, modeRegistered)
	reason := sub.checkResourcesFeasible(job)
	if reason.Cause != CauseNone {
		reason.Text += fmt.Sprintf(" (counting only the %s where %s)", humanize.Plural(int64(len(some)), "node"), excludingTerms(job.Where, fc.specs))
		reason.Field = fieldWhere
	}
	return sub, reason
}

// explainNoEligibleNodes explains a condition that none of fc's nodes satisfies.
func (fc *freeCapacity) explainNoEligibleNodes(where *NodeExpr) PendingReason {
	where = cmp.Or(excludingTerms(where, fc.specs), where) // no term excludes a node of an empty cluster
	detail := ", but no single node meets all of these conditions"
	if part := findUnsatisfiableTerm(where, fc.specs); part != nil {
		where, detail = part, fc.describeLabelValues(part)
	}
	return PendingReason{Cause: CauseConstraint, Field: fieldWhere,
		Text:   fmt.Sprintf("no eligible nodes: the job requires nodes where %s%s", where, detail),
		Remedy: strings.Join(where.remedies(), "; ")}
}

// describeLabelValues returns text that lists the values in the cluster of the label that e
// matches. The text is empty for a condition with a description, which tests an internal label.
func (fc *freeCapacity) describeLabelValues(e *NodeExpr) string {
	if e.Match == nil || e.Match.Key == nodeDomainLabel || e.Description != "" {
		return ""
	}
	if e.Match.Key == "gpu_model" {
		return "; the cluster has " + fc.describeGPUInventory()
	}
	names := fc.labelDomains(e.Match.Key).names
	if len(names) == 0 {
		return "; no node has the label " + e.Match.Key
	}
	return fmt.Sprintf("; the cluster's values for %s are %s", e.Match.Key, humanize.TruncatedList(names, maxLabelValuesShown))
}

// checkWithinFeasible returns a reason if some role fits in no single domain of job.Within.
func (fc *freeCapacity) checkWithinFeasible(job *Job) PendingReason {
	if job.Within == "" {
		return PendingReason{}
	}
	domains := fc.labelDomains(job.Within)
	if len(domains.names) == 0 {
		return fc.missingLabelReason(job.Within, fieldWithin, "requires all tasks within one "+job.Within)
	}
	for i, g := range fc.taskGroupsWithCounts(job, minRoleCounts(job)) {
		fits, at := fc.domainWithMostCapacity(domains, &g.shape)
		if fits < int64(g.count) {
			return PendingReason{Cause: CauseNeverFits, Field: fieldWithin,
				Text: fmt.Sprintf("needs %s (%s per task) within one %s, but the largest, %s, fits only %d", humanize.Plural(int64(g.count), "task"), fc.describeTaskRequest(&job.Roles[i], &g.shape),
					job.Within, domains.names[at], fits),
				Remedy: "request fewer or smaller tasks, set within to a wider topology label, or use prefer_within instead"}
		}
	}
	return PendingReason{}
}

// domainWithMostCapacity finds the domain whose usable nodes fit the most tasks of shape s. It
// returns the task count and the index of the domain.
func (fc *freeCapacity) domainWithMostCapacity(domains *topologyDomains, s *taskShape) (highest int64, at int) {
	fits := make([]int64, len(domains.names))
	for node, domain := range domains.domainOfNode {
		if domain >= 0 {
			fits[domain] += int64(fc.tasksThatFit(node, s))
		}
	}
	for i := range fits {
		if fits[i] > highest {
			highest, at = fits[i], i
		}
	}
	return highest, at
}

func (fc *freeCapacity) missingLabelReason(label, field, request string) PendingReason {
	return PendingReason{Cause: CauseConstraint, Field: field, Text: fmt.Sprintf("%s, but no node has the label %s", request, label), Remedy: labelsRemedy}
}

// checkSpreadFeasible returns a reason if some role cannot be spread over the domains of
// job.Spread. If job.Within is set, the spread must be possible inside one domain of that label.
func (fc *freeCapacity) checkSpreadFeasible(job *Job) PendingReason {
	if job.Spread == "" {
		return PendingReason{}
	}
	if len(fc.labelDomains(job.Spread).names) == 0 {
		return fc.missingLabelReason(job.Spread, fieldSpread, "requires tasks to be spread by "+job.Spread)
	}
	if len(job.Near)+len(job.Apart)+len(job.Avoid) > 0 {
		return PendingReason{} // excluding nodes may remove the domains that prevent the spread
	}
	places := []nodeSet{nil}
	if job.Within != "" {
		within := fc.labelDomains(job.Within)
		places = places[:0]
		for at := range within.names {
			places = append(places, within.nodesIn(fc, at))
		}
	}
	var reason PendingReason
	for _, nodes := range places {
		if reason = fc.explainUnevenSpread(job, nodes); reason.Cause == CauseNone {
			return reason
		}
	}
	reason.Cause = CauseNeverFits
	return reason
}

// explainUnevenSpread returns a reason for the first role that cannot be spread over the domains of
// the given nodes, or the zero reason if every role can be spread.
func (fc *freeCapacity) explainUnevenSpread(job *Job, nodes nodeSet) PendingReason {
	domains := fc.labelDomains(job.Spread)
	g := &gangPlacement{gangPlacer: newGangPlacer(fc), constraints: &placementConstraints{constraintKey: constraintKey{spread: job.Spread, skew: max(1, job.Skew)}}}
	for i, group := range fc.taskGroupsWithCounts(job, minRoleCounts(job)) {
		list, ok := g.splitAcrossDomains(domains, &group, nodes)
		if ok {
			continue
		}
		detail := "no " + job.Spread + " has a node that fits a task"
		if len(list) > 0 {
			lowest := slices.MinFunc(list, func(a, b domainAllotment) int { return cmp.Compare(a.fits, b.fits) })
			detail = fmt.Sprintf("%s fits only %d", domains.names[lowest.domain], lowest.fits)
		}
		return PendingReason{Cause: CauseConstraint, Field: fieldSpread,
			Text: fmt.Sprintf("cannot spread %s (%s per task) by %s with a maximum skew of %d: %s",
				humanize.Plural(int64(group.count), "task"), fc.describeTaskRequest(&job.Roles[i], &group.shape), job.Spread, g.constraints.skew, detail),
			Remedy: "request fewer tasks, or increase spread_skew"}
	}
	return PendingReason{}
}

// explainConstraints explains a job that does not currently fit on the nodes that its where, near
// and apart constraints allow. It temporarily modifies the model returned by capacityAfterPlan.
func (p *Plan) explainConstraints(job *Job) PendingReason {
	r := p.capacityAfterPlan()
	pl := p.placerAfterPlan()
	for _, name := range job.Near {
		if pl.nodesNear(job, name).isEmpty() {
			return PendingReason{Cause: CauseConstraint, Field: fieldNear, Text: fmt.Sprintf("must run on the same nodes as job %s, which is not running", name),
				Remedy: "wait for that job to start"}
		}
	}
	d, ok := pl.resolveConstraints(job, nil)
	if !ok && job.Volumes != nil && len(job.Apart) == 0 { // other jobs of the plan took the space
		return p.explainVolumeSpace(job)
	}
	if !ok {
		return PendingReason{Cause: CauseConstraint, Field: fieldApart, Text: "no eligible nodes: the job requires nodes " + describeNodeConstraints(job, r.specs),
			Remedy: "wait for a matching node to join, or for the jobs listed in apart to finish"}
	}
	if d.nodes == nil {
		return PendingReason{}
	}
	closed := r.disableNodesOutside(d.nodes)
	defer r.enableNodes(closed)
	count := int64(0)
	d.nodes.forEach(r, func(int) { count++ })
	for i, g := range r.taskGroupsWithCounts(job, minRoleCounts(job)) {
		if r.countFitsUpTo(&g.shape, int64(g.count)) < int64(g.count) {
			reason := p.explainRoleShortage(job, &job.Roles[i], &g)
			if constraints := describeNodeConstraints(job, r.specs); constraints != "" {
				reason.Text += fmt.Sprintf(" (counting only the %s %s)", humanize.Plural(count, "node"), constraints)
			}
			return reason
		}
	}
	return PendingReason{}
}

// placerAfterPlan returns a placer for the capacity that is free after the plan. The placer
// includes the running attempts and the plan's placements for near and apart.
func (p *Plan) placerAfterPlan() *gangPlacer {
	pl := newGangPlacer(p.capacityAfterPlan())
	pl.running = p.running
	for i := range p.Placements {
		job := &p.jobs[p.jobIndex(p.Placements[i].JobID)]
		at := placedGang{name: jobNameFromID(job.ID), owner: job.batchOwner(), volumes: job.Volumes}
		for j := range p.Placements[i].Tasks {
			if node := pl.free.nodeIndex(p.Placements[i].Tasks[j].NodeID); node >= 0 {
				at.nodes = append(at.nodes, int32(node))
			}
		}
		pl.placed = append(pl.placed, at)
	}
	return pl
}

// describeNodeConstraints formats the job's where, near and apart constraints. It omits the where
// conditions that all nodes meet.
func describeNodeConstraints(job *Job, nodes []Node) string {
	var parts []string
	if where := excludingTerms(job.Where, nodes); where != nil {
		parts = append(parts, "where "+where.String())
	}
	if len(job.Near) > 0 {
		parts = append(parts, "running "+strings.Join(job.Near, " and "))
	}
	if len(job.Apart) > 0 {
		parts = append(parts, "not running "+strings.Join(job.Apart, " or "))
	}
	if job.Volumes.isTooLargeForAny(nodes) {
		parts = append(parts, "with enough disk space for "+job.Volumes.Description)
	}
	return strings.Join(parts, ", ")
}

// disableNodesOutside marks the usable nodes that are not in the set as unusable. It returns the
// affected nodes, for enableNodes.
func (fc *freeCapacity) disableNodesOutside(nodes nodeSet) []int32 {
	var closed []int32
	for node := range fc.nodes {
		if n := &fc.nodes[node]; n.usable && !nodes.has(fc, node) {
			n.usable = false
			fc.markChanged(node)
			closed = append(closed, int32(node))
		}
	}
	return closed
}

func (fc *freeCapacity) enableNodes(closed []int32) {
	for _, node := range closed {
		fc.nodes[node].usable = true
		fc.markChanged(int(node))
	}
}

// explainTopology explains a job whose roles all fit on allowed nodes, but not within or across the
// required topology domains.
func (p *Plan) explainTopology(job *Job) PendingReason {
	r := p.capacityAfterPlan()
	if job.OneNetwork {
		d, _ := p.placerAfterPlan().resolveConstraints(job, nil)
		if reason := r.explainNetworks(job, d.nodes, CauseConstraint); reason.Cause != CauseNone {
			return reason
		}
	}
	if job.Within != "" {
		domains := r.labelDomains(job.Within)
		for i, g := range r.taskGroupsWithCounts(job, minRoleCounts(job)) {
			if highest, at := r.domainWithMostCapacity(domains, &g.shape); highest < int64(g.count) {
				return PendingReason{Cause: CauseConstraint, Field: fieldWithin,
					Text: fmt.Sprintf("no single %s has free capacity for all tasks: %s fits %d of %d (%s per task)", job.Within, domains.names[at], highest, g.count,
						r.describeTaskRequest(&job.Roles[i], &g.shape)),
					Remedy: "wait for more capacity to become free in one " + job.Within}
			}
		}
		return PendingReason{Cause: CauseConstraint, Field: fieldWithin, Text: fmt.Sprintf("no single %s has free capacity for all tasks at the same time", job.Within),
			Remedy: "wait for more capacity to become free in one " + job.Within}
	}
	if job.Spread != "" {
		d, _ := p.placerAfterPlan().resolveConstraints(job, nil)
		return r.explainUnevenSpread(job, d.nodes)
	}
	if job.OnePerNode {
		d, _ := p.placerAfterPlan().resolveConstraints(job, nil)
		return r.explainOnePerNode(job, d.nodes)
	}
	return PendingReason{}
}
