package scheduler

import (
	"fmt"
	"slices"
	"strings"

	"llmos/proto/taskconventions"
)

// NodeExpr is a Boolean condition on a node. Exactly one of All, Any, Not and Match is set. If
// Description is set, String returns Description instead of formatting the condition.
type NodeExpr struct {
	All, Any    []NodeExpr
	Not         *NodeExpr
	Match       *LabelMatch
	Description string
	Remedy      string // what to do if no node satisfies a condition that has a Description
	// Reason, if set, is the pending reason of a job that only this condition makes infeasible.
	Reason string
}

// LabelMatch matches a node whose label Key has one of Values. If Values is empty, the label only
// has to exist. The keys "node" (name or ID) and "gpu_model" (any device) are built in. The caller
// adds other keys, such as "os", to Node.Labels.
type LabelMatch struct {
	Key    string
	Values []string
}

// String formats the condition for users, for example "rack is r1 or r2" or "not (zone is z1)".
func (e *NodeExpr) String() string {
	if e == nil {
		return "any node"
	}
	list := func(exprs []NodeExpr, word string) string {
		parts := make([]string, len(exprs))
		for i := range exprs {
			parts[i] = exprs[i].String()
			if len(exprs[i].All)+len(exprs[i].Any) > 1 {
				parts[i] = "(" + parts[i] + ")"
			}
		}
		return strings.Join(parts, word)
	}
	switch {
	case e.Description != "":
		return e.Description
	case e.All != nil:
		return list(e.All, " and ")
	case e.Any != nil:
		return list(e.Any, " or ")
	case e.Not != nil:
		return "not (" + e.Not.String() + ")"
	case e.Match != nil && len(e.Match.Values) == 0:
		return e.Match.Key + " is set"
	case e.Match != nil:
		return fmt.Sprintf("%s is %s", e.Match.Key, strings.Join(e.Match.Values, " or "))
	}
	return "any node"
}

// remedies returns the distinct remedies for the conjuncts of e. A conjunct without its own remedy
// comes from the job's placement, and tests labels that the user can list.
func (e *NodeExpr) remedies() (all []string) {
	if e.Remedy != "" {
		return []string{e.Remedy}
	}
	if len(e.All) == 0 {
		return []string{labelsRemedy}
	}
	for i := range e.All {
		for _, remedy := range e.All[i].remedies() {
			if !slices.Contains(all, remedy) {
				all = append(all, remedy)
			}
		}
	}
	return all
}

// evaluateCondition returns the nodes that satisfy e. Results are cached by pointer and by text, so
// that jobs with equal conditions share one set.
func (fc *freeCapacity) evaluateCondition(e *NodeExpr) *evaluatedCondition {
	if c := fc.conditionByExpr[e]; c != nil {
		return c
	}
	if len(fc.conditionByExpr) >= maxCachedConditions {
		clear(fc.conditionByExpr)
		clear(fc.conditionByText)
	}
	text := e.String()
	c := fc.conditionByText[text]
	if c == nil {
		c = &evaluatedCondition{nodes: fc.emptyNodeSet()}
		for node := range fc.specs {
			if fc.specs[node].Satisfies(e) {
				c.nodes.add(fc, node)
			}
		}
		fc.conditionByText[text] = c
	}
	fc.conditionByExpr[e] = c
	return c
}

// Satisfies reports whether the node satisfies e. Every node satisfies a nil or empty expression.
func (n *Node) Satisfies(e *NodeExpr) bool {
	switch {
	case e == nil:
		return true
	case e.All != nil:
		return !slices.ContainsFunc(e.All, func(one NodeExpr) bool { return !n.Satisfies(&one) })
	case e.Any != nil:
		return slices.ContainsFunc(e.Any, func(one NodeExpr) bool { return n.Satisfies(&one) })
	case e.Not != nil:
		return !n.Satisfies(e.Not)
	case e.Match != nil:
		return n.matchesLabel(e.Match)
	}
	return true
}

func (n *Node) matchesLabel(m *LabelMatch) bool {
	switch m.Key {
	case "node":
		return len(m.Values) == 0 || slices.Contains(m.Values, n.ID) || slices.Contains(m.Values, n.Name)
	case "gpu_model":
		return slices.ContainsFunc(n.Devices, func(d Device) bool {
			return len(m.Values) == 0 || slices.ContainsFunc(m.Values, func(name string) bool { return taskconventions.GPUModelMatches(name, d.Model) })
		})
	}
	value, has := n.Labels[m.Key]
	return has && (len(m.Values) == 0 || slices.Contains(m.Values, value))
}

// excludingTerms returns the distinct conjuncts of e that exclude at least one of the nodes, or nil
// if there are none. The other conjuncts do not explain why a job is pending.
func excludingTerms(e *NodeExpr, nodes []Node) *NodeExpr {
	var terms []NodeExpr
	var collect func(*NodeExpr)
	collect = func(e *NodeExpr) {
		switch {
		case !slices.ContainsFunc(nodes, func(n Node) bool { return !n.Satisfies(e) }):
		case e.All != nil && e.Description == "":
			for i := range e.All {
				collect(&e.All[i])
			}
		case !slices.ContainsFunc(terms, func(term NodeExpr) bool { return term.String() == e.String() }):
			terms = append(terms, *e)
		}
	}
	collect(e)
	switch len(terms) {
	case 0:
		return nil
	case 1:
		return &terms[0]
	}
	return &NodeExpr{All: terms}
}

// findUnsatisfiableTerm returns the first conjunct of e that no node satisfies. It returns nil if
// each conjunct is satisfied by some node, even if no node satisfies all conjuncts together.
func findUnsatisfiableTerm(e *NodeExpr, nodes []Node) *NodeExpr {
	if slices.ContainsFunc(nodes, func(n Node) bool { return n.Satisfies(e) }) {
		return nil
	}
	for i := range e.All {
		if part := findUnsatisfiableTerm(&e.All[i], nodes); part != nil {
			return part
		}
	}
	if len(e.All) > 1 {
		return nil
	}
	return e
}
