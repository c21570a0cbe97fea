package scheduler

import "testing"

func TestReasonNamesOnlyConditionsThatExcludeNodes(t *testing.T) {
	nodes := []Node{
		{ID: "n1", Name: "n1", CPU: 4000, PortMin: 1, PortMax: 9, Labels: map[string]string{"isolates": ""}},
		{ID: "n2", Name: "n2", CPU: 1000, PortMin: 1, PortMax: 9, Labels: map[string]string{"isolates": "", "blue": ""}},
	}
	isolates := NodeExpr{Match: &LabelMatch{Key: "isolates"}, Description: "the agent can isolate queue blue", Remedy: "fix the agents"}
	token := NodeExpr{Match: &LabelMatch{Key: "blue"}, Description: "the join token allows queue blue", Remedy: "use another queue"}
	n1 := NodeExpr{Match: &LabelMatch{Key: "node", Values: []string{"n1"}}}
	const conflict = "no eligible nodes: the job requires nodes where the join token allows queue blue and node is n1, but no single node meets all of these conditions"
	for _, test := range []struct {
		where        []NodeExpr
		text, remedy string
	}{
		{[]NodeExpr{token, isolates, n1}, conflict, "use another queue; " + labelsRemedy},
		{[]NodeExpr{{All: []NodeExpr{token, token, {All: []NodeExpr{isolates, n1}}}}}, conflict, "use another queue; " + labelsRemedy},
		{[]NodeExpr{token, isolates},
			"needs 2 CPUs, but the largest node has 1 CPU (1 CPU in the whole cluster) (counting only the 1 node where the join token allows queue blue)", ""},
	} {
		job := Job{Where: &NodeExpr{All: test.where}, Roles: []Role{{Name: "main", Count: 1, Task: TaskRequest{CPU: 2000}}}}
		got := CheckFeasible(job, nodes)
		if got.Text != test.text || test.remedy != "" && got.Remedy != test.remedy {
			t.Errorf("CheckFeasible() with the condition %s returned\nreason %q and remedy %q\nwant %q and %q", job.Where, got.Text, got.Remedy, test.text, test.remedy)
		}
	}
	for want, where := range map[string][]NodeExpr{"": {isolates}, "where node is n1": {isolates, n1}} {
		if got := describeNodeConstraints(&Job{Where: &NodeExpr{All: where}}, nodes); got != want {
			t.Errorf("describeNodeConstraints() = %q, want %q", got, want)
		}
	}
}

func TestDecisiveConditionGivesItsOwnReason(t *testing.T) {
	var nodes []Node
	for _, model := range []string{"A100", "H100"} {
		nodes = append(nodes, Node{ID: model, Name: model, CPU: 4000, PortMin: 1, PortMax: 9, Devices: []Device{{ID: model, Model: model, Memory: 1 << 30}}})
	}
	pin := NodeExpr{Match: &LabelMatch{Key: "node", Values: []string{"H100"}}}
	hook := NodeExpr{Not: &pin, Description: "the prolog works", Reason: "the prolog has failed"}
	for _, where := range []NodeExpr{hook, {All: []NodeExpr{pin, hook}}} {
		for model, isDecisive := range map[string]bool{"H100": true, "L4": false} {
			job := Job{Where: &where, Roles: []Role{{Name: "main", Count: 1, Task: TaskRequest{GPUs: 1, Model: model}}}}
			if got := CheckFeasible(job, nodes).Text; (got == hook.Reason) != isDecisive {
				t.Errorf("the reason for %s where %s is %q, want the prolog: %t", model, job.Where, got, isDecisive)
			}
		}
	}
}
