package controller

import (
	"fmt"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
	"llmos/proto/util/backoff"
	"llmos/server/scheduler"
)

// This file keeps a job off the nodes on which its prolog or epilog has failed. The job then tries
// other nodes, and other jobs try those nodes. Package fsm judges the results.

const (
	minHookExclusionMS int64 = 15_000 // outlasts the first drain, so that another job goes first
	maxHookExclusionMS int64 = 300_000
)

// hookExclusion has the constraints that the jobs of one state.HookRoot share.
type hookExclusion struct {
	where    *scheduler.NodeExpr // nil if no node is excluded
	excluded map[string]bool     // by node ID
	avoid    []string            // IDs of the nodes whose exclusion has ended
}

// hookExclusions caches the exclusions for one state and time.
type hookExclusions struct {
	index  uint64
	nowMS  int64
	byRoot map[string]hookExclusion
	endMS  int64 // the earliest end of a cached exclusion, or 0
}

// constrain adds the exclusions of record to job.
func (h *hookExclusions) constrain(st *state.State, record *pb.Job, job *scheduler.Job, nowMS int64) {
	root := state.HookRoot(st.Job, record)
	if root.HookEvidence == nil {
		return
	}
	if h.index != st.Index() || h.nowMS != nowMS {
		*h = hookExclusions{index: st.Index(), nowMS: nowMS, byRoot: map[string]hookExclusion{}}
	}
	x, ok := h.byRoot[root.Id]
	if !ok {
		x = h.build(st, root)
		h.byRoot[root.Id] = x
	}
	job.Avoid = slices.Concat(job.Avoid, x.avoid)
	job.Claim = x.usableClaim(job.Claim)
	if job.Where == nil {
		job.Where = x.where
	} else if x.where != nil {
		job.Where = &scheduler.NodeExpr{All: []scheduler.NodeExpr{*job.Where, *x.where}}
	}
}

// usableClaim returns the part of c that the job may use, or nil. The scheduler reuses a claimed slot
// without checking the job's condition. Only a repair claim may cover a part of a gang.
func (x hookExclusion) usableClaim(c *scheduler.Claim) *scheduler.Claim {
	isExcluded := func(s scheduler.Slot) bool { return x.excluded[s.NodeID] }
	if c == nil || !slices.ContainsFunc(c.Slots, isExcluded) {
		return c
	}
	rest := *c
	rest.Slots = slices.DeleteFunc(slices.Clone(c.Slots), isExcluded)
	if c.Kind != scheduler.ClaimRepair || len(rest.Slots) == 0 {
		return nil
	}
	return &rest
}

func (h *hookExclusions) build(st *state.State, root *pb.Job) (x hookExclusion) {
	var names []string
	x.excluded = map[string]bool{}
	for _, f := range root.HookEvidence.Nodes {
		node := st.Node(f.NodeId)
		if node == nil || h.nowMS-f.FailedMs >= state.HookMemoryMS {
			continue
		}
		endMS := hookExclusionEnd(root, node, f, h.nowMS)
		if endMS <= h.nowMS {
			x.avoid = append(x.avoid, node.Id)
			continue
		}
		x.excluded[node.Id] = true
		names = append(names, node.Name)
		if h.endMS == 0 || endMS < h.endMS {
			h.endMS = endMS
		}
	}
	if len(names) == 0 {
		return x
	}
	slices.Sort(names)
	// The description must list every node, because the scheduler caches conditions by their text.
	x.where = &scheduler.NodeExpr{
		Not:         &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: "node", Values: names}},
		Description: fmt.Sprintf("the job's hooks have not failed recently, which excludes %s (%s)", slurm.FoldHosts(names), root.HookEvidence.LastFailure),
		Reason:      fmt.Sprintf("the job's prolog or epilog has failed, which excludes %s (%s)", slurm.FoldHosts(names), root.HookEvidence.LastFailure),
		Remedy:      "fix the cause or contact an operator; the job tries the excluded nodes again after a delay",
	}
	return x
}

// hookExclusionEnd returns the earliest time at which the job may use the node of a failure again.
func hookExclusionEnd(root *pb.Job, node *pb.Node, f *pb.FailedHookNode, nowMS int64) int64 {
	if f.Hook == pb.Hook_HOOK_PROLOG {
		return f.FailedMs + backoff.Delay(minHookExclusionMS, maxHookExclusionMS, int(f.Failures)-1)
	}
	if state.FindHookFailure(node, state.HookJobKey(root)) != nil { // the agent still repeats the epilog
		return nowMS + minHookExclusionMS
	}
	return f.FailedMs + minHookExclusionMS
}
