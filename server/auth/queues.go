package auth

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// AuthorizeQueueChanges returns an error unless the caller may make the changes in req.
//
// Each change requires access.ManageQueues on the queue's parent, so operators cannot raise their
// own limits. Only a cluster operator may give a queue a right that the queue's ancestors lack.
// Such a setting has no effect if an ancestor restricts the right, and warnings lists those settings.
func AuthorizeQueueChanges(ctx context.Context, st *state.State, req *pb.SetQueuesRequest) (warnings []string, err error) {
	p := FromContext(ctx)
	after := changedQueues{st: st, changed: map[string]*pb.Queue{}}
	names := slices.Clone(req.GetRemove())
	for _, q := range req.GetQueues() {
		names, after.changed[q.GetName()] = append(names, q.GetName()), q
	}
	for _, name := range names {
		if err := p.RequirePermission(access.ManageQueues, state.QueueParent(name), ""); err != nil {
			return nil, err
		}
	}
	for i, q := range req.GetQueues() {
		for _, w := range findWidenings(after, p.AccessTable(), q, st.Queue(q.Name)) {
			if w.overridden {
				warnings = append(warnings, fmt.Sprintf("%s of queue %s has no effect, because %s", w.setting, q.Name, w.cause))
			}
			if !w.unchanged && !p.UserRecord().CanManageNodes() {
				denied := p.AccessTable().DeniedError(p.UserRecord(), access.ManageNodes, access.RootQueue)
				return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "queue %s cannot have %s, because %s", q.Name, w.setting, w.cause).
					Hint("remove the setting; changing the parent queue requires the operator role on /, so contact a cluster operator, or %s", denied.Hint).
					At(fmt.Sprintf("queues[%d]", i), 0)
			}
		}
	}
	return warnings, nil
}

// changedQueues is the queue tree after a change.
type changedQueues struct {
	st      *state.State
	changed map[string]*pb.Queue
}

// Queue implements state.QueueReader.
func (c changedQueues) Queue(name string) *pb.Queue {
	if q := c.changed[name]; q != nil {
		return q
	}
	return c.st.Queue(name)
}

// IsMultiTeam implements state.QueueReader.
func (c changedQueues) IsMultiTeam() bool { return c.st.IsMultiTeam() }

// A widening is a queue setting that grants more than the queue's ancestors have.
type widening struct {
	setting, cause string
	overridden     bool // an ancestor's stricter setting applies instead
	unchanged      bool // the stored queue already grants as much
}

// findWidenings returns the settings of q that grant more than its ancestors in tree have. old is
// the stored version of q, or nil.
func findWidenings(tree state.QueueReader, table *access.Table, q, old *pb.Queue) (all []widening) {
	above := state.RulesForQueue(tree, state.QueueParent(q.Name))
	checkAccount := func(setting, account string, unchanged bool) {
		switch {
		case above.Account != "" && !state.IsSameAccount(account, above.Account):
			all = append(all, widening{setting, "queue " + above.AccountFrom + " runs all tasks as " + above.Account, true, unchanged})
		case above.Account != "":
		case above.RunAsFrom == "":
			all = append(all, widening{setting, "no parent queue lists that account in run_as", false, unchanged})
		case !above.AdmitsAccount(account):
			all = append(all, widening{setting, "run_as of queue " + above.RunAsFrom + " does not allow that account", true, unchanged})
		}
	}
	for _, account := range q.RunAs {
		checkAccount(account+" in run_as", account, slices.Contains(old.GetRunAs(), account))
	}
	if q.Account != "" {
		checkAccount("account "+q.Account, q.Account, q.Account == old.GetAccount())
	}
	if q.Account != above.Account && table.IsPersonalAccount(q.Account) {
		all = append(all, widening{"account " + q.Account, "that account belongs to a user", false, q.Account == old.GetAccount()})
	}
	if q.Network != pb.NetworkReach_NETWORK_REACH_UNSPECIFIED && q.Network < above.Network {
		all = append(all, widening{"network " + networkName(q.Network), "queue " + above.NetworkFrom + " has network " + networkName(above.Network), true, q.Network == old.GetNetwork()})
	}
	if q.Store != "" && q.Store != above.Store {
		all = append(all, widening{"store " + q.Store, "the nodes write to a store with their own credentials", false, q.Store == old.GetStore()})
	}
	if q.NestedContainers && !above.NestedContainers {
		all = append(all, widening{"nested_containers", "the setting weakens the task sandbox", false, old.GetNestedContainers()})
	}
	if above.PriorityMax > 0 && q.PriorityMax > above.PriorityMax {
		cause := fmt.Sprintf("queue %s has priority_max %d", above.PriorityMaxFrom, above.PriorityMax)
		if above.PriorityMaxByDefault {
			cause = fmt.Sprintf("the setting %s limits queue %s to priority %d", state.MultiTeamSetting, above.PriorityMaxFrom, above.PriorityMax)
		}
		all = append(all, widening{fmt.Sprintf("priority_max %d", q.PriorityMax), cause, true, q.PriorityMax <= old.GetPriorityMax()})
	}
	return slices.Concat(all, quotaWidenings(tree, q, old), logWidenings(tree, q, old))
}

func networkName(reach pb.NetworkReach) string {
	return strings.ToLower(strings.TrimPrefix(reach.String(), "NETWORK_REACH_"))
}

// quotaWidenings returns the quotas of q that no ancestor's quota covers. Such a quota is a
// guarantee against all other teams.
func quotaWidenings(tree state.QueueReader, q, old *pb.Queue) (all []widening) {
	for _, l := range q.Limits {
		covered := l.Nominal == 0
		for name := state.QueueParent(q.Name); name != "" && !covered; name = state.QueueParent(name) {
			covered = slices.ContainsFunc(tree.Queue(name).GetLimits(), func(above *pb.QuotaLimit) bool {
				return above.Resource == l.Resource || strings.HasPrefix(l.Resource, above.Resource+":") && l.Nominal <= above.Nominal
			})
		}
		if !covered {
			all = append(all, widening{setting: "a quota for " + l.Resource, cause: "no parent queue has a quota for that resource",
				unchanged: slices.ContainsFunc(old.GetLimits(), func(was *pb.QuotaLimit) bool { return was.Resource == l.Resource && l.Nominal <= was.Nominal })})
		}
	}
	return all
}

// logWidenings returns the log retention of q if it exceeds the retention that an ancestor sets.
func logWidenings(tree state.QueueReader, q, old *pb.Queue) []widening {
	exceeds := func(limit *pb.LogBounds) bool {
		return limit.GetKeepMs() > 0 && q.Logs.GetKeepMs() > limit.KeepMs || limit.GetSizeBytes() > 0 && q.Logs.GetSizeBytes() > limit.SizeBytes
	}
	for name := state.QueueParent(q.Name); name != ""; name = state.QueueParent(name) {
		if exceeds(tree.Queue(name).GetLogs()) {
			return []widening{{setting: "this log retention", cause: "queue " + name + " has a lower log retention",
				unchanged: q.Logs.GetKeepMs() <= old.GetLogs().GetKeepMs() && q.Logs.GetSizeBytes() <= old.GetLogs().GetSizeBytes()}}
		}
	}
	return nil
}
