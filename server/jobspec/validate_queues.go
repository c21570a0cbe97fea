package jobspec

import (
	"fmt"
	"slices"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
)

// queueError is a validation error for the queue at an index in a list.
type queueError struct {
	index int
	field string
	err   *fault.Error
}

// ValidateQueues checks the names, weights, amounts and tree structure of untrusted queues. It does
// not consider the queues that already exist in the cluster. A returned error is an ErrorList.
func ValidateQueues(queues []*pb.Queue) error {
	if len(queues) > limits.Queues {
		return ErrorList{invalidf("%d queues are specified; the limit is %d", len(queues), limits.Queues)}
	}
	var errs ErrorList
	for _, e := range collectQueueErrors(queues) {
		field := fmt.Sprintf("queues[%d]", e.index)
		if e.field != "" {
			field += "." + e.field
		}
		errs = append(errs, e.err.At(field, 0))
	}
	return errs.errOrNil()
}

// queueValidator collects the validation errors of a list of queues.
type queueValidator struct {
	queues   []*pb.Queue
	byName   map[string]int
	children map[string][]int // indices of child queues, by parent name
	errs     []queueError
}

func (v *queueValidator) addErrorf(index int, field, format string, args ...any) *fault.Error {
	e := invalidf(format, args...)
	v.errs = append(v.errs, queueError{index, field, e})
	return e
}

func collectQueueErrors(queues []*pb.Queue) []queueError {
	c := &queueValidator{queues: queues, byName: map[string]int{}, children: map[string][]int{}}
	for i, q := range queues {
		if q == nil {
			c.addErrorf(i, "", "the queue definition is empty")
			continue
		}
		c.checkName(i, q)
		c.checkSettings(i, q)
		c.checkQuotas(i, q)
		if e := CheckStoreLocation(q.Store); e != nil {
			c.errs = append(c.errs, queueError{i, "store", e})
		}
	}
	for i, q := range queues {
		if q != nil {
			c.checkChildQuotas(i, q)
		}
	}
	return c.errs
}

func (v *queueValidator) checkName(i int, q *pb.Queue) {
	if q.Name == "" {
		v.addErrorf(i, "name", "the queue has no name").Hint(nameHint)
		return
	}
	if !IsValidQueueName(q.Name) {
		v.addErrorf(i, "name", "invalid queue name %s", quoteInput(q.Name)).Hint(nameHint)
		return
	}
	parts := strings.Split(q.Name, "/")
	prefix := strings.Join(parts[:len(parts)-1], "/")
	_, taken := v.byName[q.Name]
	switch {
	case len(parts) > limits.QueueDepth:
		v.addErrorf(i, "name", "queue %s is nested %d levels deep; the limit is %d", quoteInput(q.Name), len(parts), limits.QueueDepth)
	case q.Parent != prefix:
		hint := "start the name with the parent's name: " + q.Parent + "/" + parts[len(parts)-1]
		if q.Parent == "" {
			hint = "set the parent to " + prefix + ", or use a name without a slash"
		}
		v.addErrorf(i, "name", "queue name %s does not match its parent queue %s", quoteInput(q.Name), quoteInput(q.Parent)).
			Hint("%s", hint)
	case taken:
		v.addErrorf(i, "name", "queue %s is defined twice", quoteInput(q.Name)).Hint("remove the duplicate")
	default:
		v.byName[q.Name] = i
		v.children[q.Parent] = append(v.children[q.Parent], i)
	}
}

func (v *queueValidator) checkSettings(i int, q *pb.Queue) {
	switch {
	case q.Weight == 0:
		v.addErrorf(i, "weight", "the weight must not be 0").Hint("use a number from 1 to %d; to prevent jobs from starting, set held: true", limits.QueueWeight)
	case q.Weight < 0 || q.Weight > limits.QueueWeight:
		v.addErrorf(i, "weight", "%d is out of range", q.Weight).Hint("use a number from 1 to %d", limits.QueueWeight)
	}
	for _, n := range []struct {
		field string
		value int64
	}{{"running_max", int64(q.RunningMax)}, {"pending_max", int64(q.PendingMax)}, {"user_running_max", int64(q.UserRunningMax)}, {"user_gpus_max", q.UserGpuMilliMax / 1000}} {
		if n.value < 0 || n.value > maxQueueLimitValue {
			v.addErrorf(i, n.field, "%d is out of range", n.value).Hint("use 1 or more, or omit the field for no limit")
		}
	}
	v.checkIdleGPUs(i, q.IdleGpus)
	if ms := q.Logs.GetKeepMs(); ms < 0 || ms > maxLogRetentionMS {
		v.addErrorf(i, "logs.keep", "log retention %s is out of range", FormatDuration(ms)).Hint("use a duration of up to 10 years, such as 7d")
	}
	if n := q.Logs.GetSizeBytes(); n < 0 || n > maxMemoryBytes {
		v.addErrorf(i, "logs.size", "a log size limit of %d bytes is out of range", n).Hint("use a size such as 10Gi")
	}
	if l := q.Requests; l.GetRequestsPerMin() < 0 || l.GetTokensPerMin() < 0 {
		v.addErrorf(i, "requests", "invalid rate limit of %d requests and %d tokens per minute: must not be negative", l.GetRequestsPerMin(), l.GetTokensPerMin()).Hint("omit a field for no limit")
	}
	if len(q.RunAs) > limits.RunAs {
		v.addErrorf(i, "run_as", "run_as lists %d users; the limit is %d", len(q.RunAs), limits.RunAs)
	}
	for k, name := range q.RunAs {
		if !taskconventions.IsValidAccount(name) {
			v.addErrorf(i, fmt.Sprintf("run_as[%d]", k), "invalid Unix user name or ID %s", quoteInput(name)).Hint("use the name or numeric ID of a user on the nodes, such as train or 1000")
		}
	}
	if q.Account != "" && !taskconventions.IsValidAccount(q.Account) {
		v.addErrorf(i, "account", "%s is not a valid Unix account name", quoteInput(q.Account)).Hint("use the account's name or numeric ID on the nodes, such as train or 1000")
	}
	if q.PriorityMax < 0 || q.PriorityMax > limits.Priority {
		v.addErrorf(i, "priority_max", "%d is out of range", q.PriorityMax).Hint("use a number from 1 to %d, or omit the field for no limit", limits.Priority)
	}
}

func (v *queueValidator) checkQuotas(i int, q *pb.Queue) {
	if len(q.Limits) > limits.QueueQuotas {
		v.addErrorf(i, "quota", "the queue has %d quotas; the limit is %d", len(q.Limits), limits.QueueQuotas)
		return
	}
	seen := map[string]bool{}
	for _, l := range q.Limits {
		field := "quota." + l.GetResource()
		switch {
		case quotaParser(l.GetResource()) == nil || len(l.Resource) > limits.IDBytes:
			v.addErrorf(i, field, "unknown resource %s", quoteInput(l.GetResource())).Hint("use gpu, gpu:MODEL, cpu or memory")
		case seen[l.Resource]:
			v.addErrorf(i, field, "the %s quota is set twice", l.Resource).Hint("remove the duplicate")
		case l.Nominal < 0 || l.Nominal > maxMemoryBytes:
			v.addErrorf(i, field, "quota %s is out of range", FormatQuota(l.Resource, l.Nominal)).Hint("use 0 or more")
		case l.Lend > l.Nominal:
			v.addErrorf(i, field+".lend", "the lending limit %s exceeds the queue's nominal quota of %s", FormatQuota(l.Resource, l.Lend), FormatQuota(l.Resource, l.Nominal)).
				Hint("set lend to all, none, or at most the nominal quota")
		}
		seen[l.GetResource()] = true
	}
}

// checkChildQuotas checks that the quotas of the listed children of q do not add up to more than
// the quota of q.
func (v *queueValidator) checkChildQuotas(i int, q *pb.Queue) {
	if at, known := v.byName[q.Name]; !known || at != i {
		return
	}
	for _, own := range q.Limits {
		sum := int64(0)
		for _, j := range v.children[q.Name] {
			l := findQuotaLimit(v.queues[j], own.Resource)
			if l == nil || l.Nominal <= 0 {
				continue
			}
			if sum += l.Nominal; sum > own.Nominal {
				v.addErrorf(j, "quota."+own.Resource, "the child queues of %s have a combined nominal quota of at least %s for %s, but the parent has only %s", q.Name,
					FormatQuota(own.Resource, sum), own.Resource, FormatQuota(own.Resource, own.Nominal)).
					Hint("lower the quotas of the child queues, or raise the quota of %s", q.Name)
				break
			}
		}
	}
}

// findQuotaLimit returns the queue's quota for resource, or nil.
func findQuotaLimit(q *pb.Queue, resource string) *pb.QuotaLimit {
	if i := slices.IndexFunc(q.GetLimits(), func(l *pb.QuotaLimit) bool { return l.GetResource() == resource }); i >= 0 {
		return q.Limits[i]
	}
	return nil
}

// FormatQuota formats a quota amount in the resource's unit: GPUs, cores or bytes.
func FormatQuota(resource string, amount int64) string {
	if resource == "memory" {
		return humanize.CompactBytes(amount)
	}
	return formatThousandths(amount)
}
