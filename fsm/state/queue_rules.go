package state

import (
	"fmt"
	"slices"
	"strings"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// MultiTeamSetting is the user-visible name of SchedulerConfig.MultiTeam.
const MultiTeamSetting = "security.multi_team"

// QueueReader looks up queues and the cluster's defaults for queues. State and Txn both implement QueueReader.
type QueueReader interface {
	Queue(name string) *pb.Queue
	IsMultiTeam() bool
}

// QueueRules are the restrictions that apply to the jobs of a queue. They combine the settings of
// the queue and all its ancestors, so a child queue can tighten a restriction but never relax one.
// Each field that ends in From names the queue that the preceding restriction comes from.
type QueueRules struct {
	PriorityMax     int32 // 0 means no limit
	PriorityMaxFrom string
	// RunAs lists the shared Unix accounts that jobs may select. RunAsFrom is the nearest queue with
	// a list, and is empty if no queue has a list.
	RunAs       []string
	RunAsFrom   string
	Account     string // Unix account that all tasks must use; empty if no queue forces one
	AccountFrom string
	Network     pb.NetworkReach
	NetworkFrom string
	Isolated    string // nearest isolated queue; empty if there is none
	Store       string // location of the nearest store; empty if there is none
	IdleGPUs    IdleGPULimits

	NestedContainers bool // tasks may start containers themselves; never set for an isolated queue

	// MultiTeam is true if security.multi_team is on. The fields that end in ByDefault are true if
	// the restriction comes from that setting, which applies to top-level queues.
	MultiTeam                               bool
	PriorityMaxByDefault, IsolatedByDefault bool
}

// RulesForQueue returns the restrictions for the named queue. The root queue, "", has none.
func RulesForQueue(r QueueReader, name string) QueueRules {
	if name == "" {
		return QueueRules{Network: pb.NetworkReach_NETWORK_REACH_ALL, MultiTeam: r.IsMultiTeam()}
	}
	return RulesForQueue(r, QueueParent(name)).ForChild(r.Queue(name))
}

// ForChild returns the restrictions for q, given the restrictions r of q's parent. A nil queue adds
// no restrictions.
func (r QueueRules) ForChild(q *pb.Queue) QueueRules {
	if q == nil {
		return r
	}
	if r.MultiTeam && QueueParent(q.Name) == "" {
		r.Isolated, r.IsolatedByDefault = q.Name, true
		if q.PriorityMax == 0 {
			r.PriorityMax, r.PriorityMaxFrom, r.PriorityMaxByDefault = limits.DefaultPriority, q.Name, true
		}
	}
	if q.PriorityMax > 0 && (r.PriorityMax == 0 || q.PriorityMax < r.PriorityMax) {
		r.PriorityMax, r.PriorityMaxFrom, r.PriorityMaxByDefault = q.PriorityMax, q.Name, false
	}
	if q.Account != "" && r.Account == "" && r.AdmitsAccount(q.Account) {
		r.Account, r.AccountFrom = q.Account, q.Name
	}
	if len(q.RunAs) > 0 {
		allowed := q.RunAs
		if r.RunAsFrom != "" {
			allowed = slices.DeleteFunc(slices.Clone(allowed), func(account string) bool { return !r.AdmitsAccount(account) })
		}
		r.RunAs, r.RunAsFrom = allowed, q.Name
	}
	if q.Network > r.Network { // stricter policies have higher values
		r.Network, r.NetworkFrom = q.Network, q.Name
	}
	if q.Store != "" {
		r.Store = q.Store
	}
	r.IdleGPUs = r.IdleGPUs.tightenedBy(q.IdleGpus)
	if q.Isolated {
		r.Isolated, r.IsolatedByDefault = q.Name, false
	}
	r.NestedContainers = (r.NestedContainers || q.NestedContainers) && r.Isolated == ""
	return r
}

// DefaultPriorityLimitError returns an error if priority exceeds a limit that comes from
// security.multi_team.
func (r QueueRules) DefaultPriorityLimitError(kind pb.ErrorKind, priority int32) *pb.Fault {
	if !r.PriorityMaxByDefault || priority <= r.PriorityMax {
		return nil
	}
	return &pb.Fault{Kind: kind, Field: "priority",
		Message: fmt.Sprintf("priority %d exceeds the maximum priority of queue %s, which is %d because the setting %s is on", priority, r.PriorityMaxFrom, r.PriorityMax, MultiTeamSetting),
		Hint:    fmt.Sprintf("use a priority of at most %d, or ask a cluster operator to raise the limit: llmos queue set %s --priority-max %d", r.PriorityMax, r.PriorityMaxFrom, priority)}
}

// AdmitsAccount reports whether every run_as list of the queue and its ancestors contains account.
func (r QueueRules) AdmitsAccount(account string) bool {
	return r.RunAsFrom == "" || slices.ContainsFunc(r.RunAs, func(listed string) bool { return IsSameAccount(listed, account) })
}

// RootAccount is the name of the Unix superuser.
const RootAccount = "root"

// IsSameAccount reports whether two names refer to the same Unix account on every node. Only root
// has a numeric ID that the servers know.
func IsSameAccount(a, b string) bool { return a == b || isRootAccount(a) && isRootAccount(b) }

func isRootAccount(name string) bool {
	return name == RootAccount || name != "" && strings.Trim(name, "0") == ""
}
