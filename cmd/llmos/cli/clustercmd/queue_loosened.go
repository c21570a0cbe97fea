package clustercmd

import (
	"cmp"
	"context"
	"fmt"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

// This file finds the restrictions that `llmos queue apply` loosens.

// queueTree holds the cluster's queues by name.
type queueTree map[string]*pb.QueueView

func fetchQueueTree(ctx context.Context, s *clibase.Session) (queueTree, error) {
	resp, err := s.ListQueues(ctx, &pb.ListQueuesRequest{})
	tree := queueTree{}
	for _, v := range resp.GetQueues() {
		tree[v.GetQueue().GetName()] = v
	}
	return tree, err
}

// restrictions returns the network policy, isolation, priority limit and Unix account in effect for
// an existing queue.
func (t queueTree) restrictions(name string) *pb.Queue {
	e := t[name].GetEffective()
	r := &pb.Queue{Network: e.Network, Isolated: e.Isolated, PriorityMax: e.PriorityMax}
	for q := t[name].GetQueue(); q != nil; q = t[q.Parent].GetQueue() {
		r.Account = cmp.Or(q.Account, r.Account)
	}
	return r
}

// setQueuesAndWarn sends req, and prints a warning for each restriction that req loosens. A failure
// to compare the restrictions does not fail the change.
func setQueuesAndWarn(ctx context.Context, a *clibase.App, s *clibase.Session, req *pb.SetQueuesRequest) (*pb.SetQueuesResponse, error) {
	before, errBefore := fetchQueueTree(ctx, s)
	resp, err := s.SetQueues(ctx, req)
	if err != nil {
		return nil, err
	}
	after, errAfter := fetchQueueTree(ctx, s)
	if cmp.Or(errBefore, errAfter) != nil {
		a.PrintWarnings([]string{"cannot check whether the file loosens a restriction; to see the restrictions, run: llmos queue ls"})
		return resp, nil
	}
	for _, q := range req.Queues {
		a.PrintWarnings(loosenedRestrictions(before, after, q.Name))
	}
	return resp, nil
}

// loosenedRestrictions returns a warning for each changed setting of the named queue that loosens
// a restriction in effect. A restriction that a parent queue or security.multi_team still imposes
// causes no warning.
func loosenedRestrictions(before, after queueTree, name string) (warnings []string) {
	old, q := before[name].GetQueue(), after[name].GetQueue()
	if old == nil || q == nil {
		return nil
	}
	was, now := before.restrictions(name), after.restrictions(name)
	warn := func(change, field string, value any) {
		warnings = append(warnings, fmt.Sprintf("queue %s: the file %s; to undo this change, set \"%s: %v\" in the file and apply the file again", name, change, field, value))
	}
	if q.Network < old.Network && now.Network < was.Network { // stricter policies have higher values
		from, to := clibase.EnumDisplayName(was.Network.String(), "NETWORK_REACH_"),
			clibase.EnumDisplayName(now.Network.String(), "NETWORK_REACH_")
		warn(fmt.Sprintf("loosens the network policy from %s to %s", from, to), "network", from)
	}
	if old.Isolated && !now.Isolated {
		warn("turns off isolation", "isolated", true)
	}
	if q.PriorityMax != old.PriorityMax && was.PriorityMax > 0 {
		if now.PriorityMax == 0 {
			warn("removes the priority limit", "priority_max", was.PriorityMax)
		} else if now.PriorityMax > was.PriorityMax {
			warn(fmt.Sprintf("raises the priority limit from %d to %d", was.PriorityMax, now.PriorityMax), "priority_max", was.PriorityMax)
		}
	}
	if old.Account != "" && was.Account != "" && now.Account == "" {
		warn("removes the Unix account for all tasks", "account", was.Account)
	}
	return warnings
}
