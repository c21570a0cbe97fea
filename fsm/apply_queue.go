package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Limits on the queue tree.
const (
	maxQueues      = limits.Queues
	maxQueueWeight = limits.QueueWeight
	maxQueueLimits = limits.QueueQuotas // quota entries per queue
)

// setQueues creates, updates and removes queues. The resulting tree is validated as a whole before
// anything is written. Unchanged queues are not rewritten.
func (a *applier) setQueues(c *pb.SetQueues) *pb.Fault {
	if len(c.User) > state.MaxIDBytes {
		return invalidFieldError("user", "the user name is %d bytes long; the limit is %d", len(c.User), state.MaxIDBytes)
	}
	if len(c.Queues) > maxQueues || len(c.Remove) > maxQueues {
		return limitError("use fewer queues", "the request has %d queues; the limit is %d", max(len(c.Queues), len(c.Remove)), maxQueues)
	}
	if f := a.checkIdleGPUPolicies(c.Queues); f != nil {
		return f
	}
	tree := newQueueTree(a.txn.Queues())
	for i, q := range c.Queues {
		if f := tree.setQueue(i, q); f != nil {
			return f
		}
	}
	for i, name := range c.Remove {
		if f := a.checkQueueRemovable(tree, i, name); f != nil {
			return f
		}
		delete(tree.queues, name)
	}
	if f := tree.validate(); f != nil {
		return f
	}
	if f := a.checkJobsStayInLeafQueues(tree); f != nil {
		return f
	}
	a.writeQueues(c, tree)
	return nil
}

// checkQueueRemovable returns an error if a queue is still in use. Child queues must be removed
// too, which queueTree.validate checks after all removals.
func (a *applier) checkQueueRemovable(tree *queueTree, i int, name string) *pb.Fault {
	field := fmt.Sprintf("remove[%d]", i)
	if tree.queues[name] == nil {
		f := state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the queues, run: llmos queue ls", "there is no queue %q", truncateText(name))
		f.Field = field
		return f
	}
	if name == state.DefaultQueue {
		return withField(conflictError("to discourage its use, give the queue a low weight and submit jobs to another queue", "queue %s cannot be removed because it receives the jobs that specify no queue", name), field)
	}
	for _, r := range a.txn.Reservations() {
		if r.Queue == name {
			return withField(conflictError("remove the reservation first", "reservation %s still refers to queue %s", r.Name, name), field)
		}
	}
	for k := range a.txn.AccessKeys() {
		if slices.Contains(state.KeyQueues(k), name) {
			return withField(conflictError("remove the API key first", "API key %s still refers to queue %s", k.Id, name), field)
		}
	}
	for v := range a.txn.Volumes() {
		if v.Definition.Queue == name {
			return withField(conflictError("remove the volume first", "queue %s still has the volume %s", name, v.Definition.Name), field)
		}
	}
	if f := access.CheckQueueHasNoSecrets(a.txn, name); f != nil {
		return withField(f, field)
	}
	if n := a.txn.QueueCount(name).Unfinished(); n > 0 {
		return withField(conflictError("stop the jobs, or wait until they have finished", "queue %s still has %s", name, formatUnfinishedCount(n)), field)
	}
	return nil
}

// checkJobsStayInLeafQueues returns an error if the default queue or a queue with unfinished jobs
// would gain a child queue. Only leaf queues can hold jobs.
func (a *applier) checkJobsStayInLeafQueues(tree *queueTree) *pb.Fault {
	for _, name := range tree.names {
		if len(tree.children[name]) == 0 {
			continue
		}
		if name == state.DefaultQueue {
			return withField(conflictError("choose another parent queue", "queue %s receives the jobs that specify no queue, so it cannot have child queues", name), tree.fieldPath(tree.children[name][0], ""))
		}
		if n := a.txn.QueueCount(name).Unfinished(); n > 0 {
			return withField(conflictError("stop the jobs, or wait until they have finished", "cannot add child queues to queue %s while it has %s", name, formatUnfinishedCount(n)),
				tree.fieldPath(tree.children[name][0], ""))
		}
	}
	return nil
}

func (a *applier) writeQueues(c *pb.SetQueues, tree *queueTree) {
	var changed []string
	for _, name := range tree.names {
		next := tree.queues[name]
		// A leader running the previous release does not strip these fields.
		if !a.txn.Supports(stateversion.Reachability) {
			next.RunAs, next.Network, next.Held = nil, 0, false
		}
		if !a.txn.Supports(stateversion.Tenants) {
			next.Isolated, next.Account, next.Store = false, "", ""
		}
		if !a.txn.Supports(stateversion.IdleGPUs) {
			next.IdleGpus = nil
		}
		if !a.txn.Supports(stateversion.NestedContainers) {
			next.NestedContainers = false
		}
		old := a.txn.Queue(name)
		next.ModifyIndex = old.GetModifyIndex()
		if old == nil && tree.commandPosition[name] == 0 || proto.Equal(next, old) {
			continue
		}
		next.ModifyIndex = a.txn.Index()
		a.txn.PutQueue(next)
		changed = append(changed, name)
	}
	var gone []string
	for _, name := range c.Remove {
		if a.txn.Queue(name) != nil {
			a.txn.DeleteQueue(name)
			gone = append(gone, name)
		}
	}
	if len(changed)+len(gone) == 0 {
		return
	}
	var parts []string
	if len(changed) > 0 {
		parts = append(parts, "set "+truncatedList(changed))
	}
	if len(gone) > 0 {
		parts = append(parts, "removed "+truncatedList(gone))
	}
	a.addEvent("queue.changed", "", "", "", "queues changed%s: %s", a.txn.ByUserSuffix(c.User), strings.Join(parts, ", "))
}

func formatUnfinishedCount(n int) string {
	if n == 1 {
		return "an unfinished job"
	}
	return fmt.Sprintf("%d unfinished jobs", n)
}

// truncatedList joins the first maxNamesInMessage names and appends a count of the rest.
func truncatedList(names []string) string {
	if len(names) > maxNamesInMessage {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamesInMessage], ", "), len(names)-maxNamesInMessage)
	}
	return strings.Join(names, ", ")
}

func conflictError(hint, format string, args ...any) *pb.Fault {
	return state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, hint, format, args...)
}

// withField sets the name of the field that caused f, and returns f.
func withField(f *pb.Fault, field string) *pb.Fault {
	f.Field = field
	return f
}

// withHint sets the hint of f and returns f.
func withHint(f *pb.Fault, format string, args ...any) *pb.Fault {
	f.Hint = fmt.Sprintf(format, args...)
	return f
}

// queueTree is the queue tree that would result from a SetQueues command.
type queueTree struct {
	queues map[string]*pb.Queue
	// 1-based position in the command; 0 if the command omits the queue.
	commandPosition map[string]int
	names           []string // sorted, so parents precede children
	children        map[string][]string
}

func newQueueTree(now []*pb.Queue) *queueTree {
	t := &queueTree{queues: map[string]*pb.Queue{}, commandPosition: map[string]int{}}
	for _, q := range now {
		t.queues[q.Name] = q
	}
	if t.queues[state.DefaultQueue] == nil {
		t.queues[state.DefaultQueue] = &pb.Queue{Name: state.DefaultQueue, Weight: 1}
	}
	return t
}

// setQueue validates the i-th queue of the command in isolation and adds the queue to the tree.
func (t *queueTree) setQueue(i int, q *pb.Queue) *pb.Fault {
	field := fmt.Sprintf("queues[%d]", i)
	if f := checkQueue(field, q); f != nil {
		return f
	}
	if t.commandPosition[q.Name] != 0 {
		return invalidFieldError(field+".name", "duplicate queue %s", q.Name)
	}
	t.commandPosition[q.Name] = i + 1
	next := state.CopyQueue(q)
	next.Parent = cmp.Or(q.Parent, state.QueueParent(q.Name))
	next.ModifyIndex = 0
	t.queues[q.Name] = next
	return nil
}

// fieldPath returns the field path of a queue in the command, for error messages. If the command
// omits the queue, the path is "queues".
func (t *queueTree) fieldPath(name, rest string) string {
	if i := t.commandPosition[name]; i > 0 {
		return fmt.Sprintf("queues[%d]%s", i-1, rest)
	}
	return "queues"
}

// validate checks the queue count, parent links and quotas of the whole tree, and fills in names
// and children.
func (t *queueTree) validate() *pb.Fault {
	t.names = t.names[:0]
	t.children = map[string][]string{}
	for name := range t.queues { // unordered: sorted below
		t.names = append(t.names, name)
	}
	slices.Sort(t.names)
	if len(t.names) > maxQueues {
		return limitError("remove unused queues", "the cluster would have %d queues; the limit is %d", len(t.names), maxQueues)
	}
	for _, name := range t.names {
		q := t.queues[name]
		if q.Parent == "" && !strings.Contains(name, state.QueueSeparator) {
			continue
		}
		if t.queues[q.Parent] == nil {
			return withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "add the parent queue, or also remove its child queues", "queue %s has the parent queue %q, which does not exist",
				name, truncateText(q.Parent)), t.fieldPath(name, ".parent"))
		}
		if f := t.checkAcyclic(name); f != nil {
			return f
		}
		if want := state.QueueParent(name); q.Parent != want {
			return withHint(invalidFieldError(t.fieldPath(name, ".parent"), "queue %s cannot have the parent %s: the name of a queue must start with the name of its parent", name, q.Parent), "rename the queue to %s%s%s",
				q.Parent, state.QueueSeparator, name[strings.LastIndex(name, state.QueueSeparator)+1:])
		}
		t.children[q.Parent] = append(t.children[q.Parent], name)
	}
	for _, name := range t.names {
		if f := t.checkChildQuotas(name); f != nil {
			return f
		}
	}
	return nil
}

// checkAcyclic returns an error if the parent links of a queue form a cycle.
func (t *queueTree) checkAcyclic(name string) *pb.Fault {
	path := []string{name}
	for at := t.queues[name].Parent; at != ""; at = t.queues[at].GetParent() {
		path = append(path, at)
		if at == name || len(path) > len(t.queues)+1 {
			return withHint(invalidFieldError(t.fieldPath(name, ".parent"), "queue %s is its own ancestor: %s", name, truncateText(strings.Join(path, " is a child of "))), "make one of these queues a top-level queue")
		}
		if t.queues[at] == nil {
			return nil // validate reports the missing parent
		}
	}
	return nil
}

// checkChildQuotas returns an error if the guaranteed quotas of a queue's children exceed the
// queue's own quota.
func (t *queueTree) checkChildQuotas(name string) *pb.Fault {
	for _, l := range t.queues[name].Limits {
		input := int64(0)
		for _, child := range t.children[name] {
			input = state.SaturatingAdd(input, t.guaranteedQuota(child, l.Resource))
		}
		if input > l.Nominal {
			last := t.children[name][len(t.children[name])-1]
			for _, child := range t.children[name] {
				if t.commandPosition[child] > 0 {
					last = child
				}
			}
			field := t.fieldPath(last, ".limits")
			if t.commandPosition[last] == 0 {
				field = t.fieldPath(name, ".limits")
			}
			return withHint(invalidFieldError(field, "the child queues of %s have a total quota of %d for %s, but %s itself has only %d", name, input, l.Resource, name, l.Nominal),
				"raise the quota of %s to at least %d, or lower the quotas of its child queues by %d", name, input, input-l.Nominal)
		}
	}
	return nil
}

// guaranteedQuota returns a queue's nominal quota for a resource. If the queue sets no such quota,
// the result is the sum over its children.
func (t *queueTree) guaranteedQuota(name, resource string) (n int64) {
	for _, l := range t.queues[name].Limits {
		if l.Resource == resource {
			return l.Nominal
		}
	}
	for _, child := range t.children[name] {
		n = state.SaturatingAdd(n, t.guaranteedQuota(child, resource))
	}
	return n
}

// checkQueue validates the fields of one queue without regard to other queues.
func checkQueue(field string, q *pb.Queue) *pb.Fault {
	switch {
	case !state.IsValidQueueName(q.GetName()):
		return withHint(invalidFieldError(field+".name", "invalid queue name %q", truncateText(q.GetName())), "use letters, digits, - _ and ., with %s between levels, such as vision/detection",
			state.QueueSeparator)
	case q.Weight < 1 || q.Weight > maxQueueWeight:
		return withHint(invalidFieldError(field+".weight", "queue %s has an invalid weight of %d: must be from 1 to %d", q.Name, q.Weight, maxQueueWeight), "omit the weight to use the default of 1")
	case len(q.Limits) > maxQueueLimits:
		return invalidFieldError(field+".limits", "queue %s has %d quota limits; the maximum is %d", q.Name, len(q.Limits), maxQueueLimits)
	case len(q.RunAs) > limits.RunAs || slices.ContainsFunc(q.RunAs, func(u string) bool { return u == "" || len(u) > limits.IDBytes }):
		return invalidFieldError(field+".run_as", "invalid run_as list in queue %s with %d users: at most %d are allowed, and no name may be empty or too long", q.Name, len(q.RunAs), limits.RunAs)
	case q.PriorityMax < 0 || q.PriorityMax > maxPriority:
		return invalidFieldError(field+".priority_max", "invalid priority %d: must be from 0 to %d", q.PriorityMax, maxPriority)
	case !isValidQuantity(q.UserGpuMilliMax):
		return invalidFieldError(field+".user_gpu_milli_max", "invalid per-user GPU limit of %d thousandths of a GPU", q.UserGpuMilliMax)
	case !isValidQuantity(q.Logs.GetKeepMs()) || !isValidQuantity(q.Logs.GetSizeBytes()):
		return withHint(invalidFieldError(field+".logs", "invalid log retention of %d ms or log size of %d bytes", q.Logs.GetKeepMs(), q.Logs.GetSizeBytes()), "use 0 for the default")
	}
	if f := checkRateLimit(field+".requests", q.Requests); f != nil {
		return f
	}
	for _, bound := range []struct {
		name string
		n    int32
	}{{"running_max", q.RunningMax}, {"pending_max", q.PendingMax}, {"user_running_max", q.UserRunningMax}} {
		if bound.n < 0 {
			return withHint(invalidFieldError(field+"."+bound.name, "invalid job limit %d", bound.n), "use 0 for no limit")
		}
	}
	for i, l := range q.Limits {
		path := fmt.Sprintf("%s.limits[%d]", field, i)
		switch {
		case !isValidResource(l.GetResource()):
			return withHint(invalidFieldError(path+".resource", "cannot set a quota on the unknown resource %q", truncateText(l.GetResource())), "use gpu, gpu:MODEL, cpu or memory")
		case slices.ContainsFunc(q.Limits[:i], func(o *pb.QuotaLimit) bool { return o.Resource == l.Resource }):
			return invalidFieldError(path+".resource", "queue %s has more than one limit for %s", q.Name, l.Resource)
		case !isValidQuantity(l.Nominal):
			return withHint(invalidFieldError(path+".nominal", "invalid quota %d for %s", l.Nominal, l.Resource), "use 0 or more; only borrow and lend can be negative, which means no limit")
		case l.Borrow > maxQuantity || l.Lend > l.Nominal:
			return withHint(invalidFieldError(path+".lend", "invalid limits in queue %s: cannot lend %d out of a quota of %d for %s, or cannot borrow %d", q.Name, l.Lend, l.Nominal, l.Resource, l.Borrow), "to lend the whole quota, set lend to a negative value")
		}
	}
	return nil
}

func isValidResource(name string) bool {
	model, ofModel := strings.CutPrefix(name, "gpu:")
	return name == "gpu" || name == "cpu" || name == "memory" || ofModel && state.IsValidID(model)
}
