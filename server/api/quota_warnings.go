package api

import (
	"fmt"
	"slices"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
)

// maxQueuesInWarning limits the child queues that one warning names.
const maxQueuesInWarning = 3

// localQuotaWarnings warns about each quota whose parent queue has no quota for the resource, if
// req changes the queue or the parent. llmos does not derive the parent's quota from its children,
// because a team's operator may have set the children's quotas.
func localQuotaWarnings(st *state.State, req *pb.SetQueuesRequest) (warnings []string) {
	queues, changed := map[string]*pb.Queue{}, map[string]bool{}
	for q := range st.Queues() {
		queues[q.Name] = q
	}
	for _, q := range req.GetQueues() {
		queues[q.Name], changed[q.Name] = q, true
	}
	for _, name := range req.GetRemove() {
		delete(queues, name)
	}
	type gap struct{ parent, resource string }
	children := map[gap][]string{}
	for name, q := range queues {
		parent := state.QueueParent(name)
		if parent == "" || !changed[name] && !changed[parent] {
			continue
		}
		for _, l := range q.Limits {
			if l.Nominal > 0 && !hasQuotaFor(queues[parent], l.Resource) {
				key := gap{parent, l.Resource}
				children[key] = append(children[key], name)
			}
		}
	}
	for key, names := range children {
		slices.Sort(names)
		warnings = append(warnings, fmt.Sprintf("the %[1]s quota of %[2]s is guaranteed only against other queues in %[3]s; "+
			"to guarantee it against the queues outside, give %[3]s a %[1]s quota too",
			key.resource, humanize.TruncatedList(names, maxQueuesInWarning), key.parent))
	}
	slices.Sort(warnings)
	return warnings
}

// hasQuotaFor reports whether a quota of q can guarantee some of the resource.
func hasQuotaFor(q *pb.Queue, resource string) bool {
	kind, model, _ := strings.Cut(resource, ":")
	return slices.ContainsFunc(q.GetLimits(), func(l *pb.QuotaLimit) bool {
		ownKind, own, _ := strings.Cut(l.Resource, ":")
		overlaps := own == "" || model == "" || taskconventions.GPUModelMatches(own, model) || taskconventions.GPUModelMatches(model, own)
		return l.Nominal > 0 && ownKind == kind && overlaps
	})
}
