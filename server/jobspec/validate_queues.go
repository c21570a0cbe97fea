package jobspec

import (
	"fmt"
	"slices"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/humanize"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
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
		return ErrorList{invalidf("%d queues are given, at most %d", len(queues), limits.Queues)}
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
			c.addErrorf(i, "", "the queue is empty")
			continue
		}
		c.checkName(i, q)
		c.checkSettings(i, q)
		c.checkQuotas(i, q)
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
	if !isValidQueueName(q.Name) {
		v.addErrorf(i, "name", "%s is not a queue's name", quoteInput(q.Name)).Hint(nameHint)
		return
	}
	parts := strings.Split(q.Name, "/")
	prefix := strings.Join(parts[:len(parts)-1], "/")
	_, taken := v.byName[q.Name]
	switch {
	case len(parts) > limits.QueueDepth:
		v.addErrorf(i, "name", "%s is %d levels deep, at most %d", quoteInput(q.Name), len(parts), limits.QueueDepth)
	case q.Parent != prefix:
		v.addErrorf(i, "name", "%s names another parent than %s", quoteInput(q.Name), quoteInput(q.Parent)).
			Hint("a queue's name begins with its parent's: %s/%s", q.Parent, parts[len(parts)-1])
	case taken:
		v.addErrorf(i, "name", "the queue %s is given twice", quoteInput(q.Name)).Hint("keep one")
	default:
		v.byName[q.Name] = i
		v.children[q.Parent] = append(v.children[q.Parent], i)
	}
}

func (v *queueValidator) checkSettings(i int, q *pb.Queue) {
	switch {
	case q.Weight == 0:
		v.addErrorf(i, "weight", "a weight of 0 would never get anything").Hint("use a number from 1 to %d; held: true lets nothing start", limits.QueueWeight)
	case q.Weight < 0 || q.Weight > limits.QueueWeight:
		v.addErrorf(i, "weight", "%d is out of range", q.Weight).Hint("use a number from 1 to %d", limits.QueueWeight)
	}
	for _, n := range []struct {
		field string
		value int64
	}{{"running_max", int64(q.RunningMax)}, {"pending_max", int64(q.PendingMax)}, {"user_running_max", int64(q.UserRunningMax)}, {"user_gpus_max", q.UserGpuMilliMax / 1000}} {
		if n.value < 0 || n.value > maxQueueLimitValue {
			v.addErrorf(i, n.field, "%d is out of range", n.value).Hint("use a number of 1 or more, or leave it out for no bound")
		}
	}
	if ms := q.Logs.GetKeepMs(); ms < 0 || ms > maxLogRetentionMS {
		v.addErrorf(i, "logs.keep", "logs cannot be kept for %s", FormatDuration(ms)).Hint("use a time such as 7d, up to 10 years")
	}
	if n := q.Logs.GetSizeBytes(); n < 0 || n > maxMemoryBytes {
		v.addErrorf(i, "logs.size", "logs cannot be kept in %d bytes", n).Hint("use a size such as 10Gi")
	}
	if l := q.Requests; l.GetRequestsPerMin() < 0 || l.GetTokensPerMin() < 0 {
		v.addErrorf(i, "requests", "%d requests or %d tokens a minute are out of range", l.GetRequestsPerMin(), l.GetTokensPerMin()).Hint("leave out what has no bound")
	}
	if len(q.RunAs) > limits.RunAs {
		v.addErrorf(i, "run_as", "%d users are listed, at most %d", len(q.RunAs), limits.RunAs)
	}
	for k, name := range q.RunAs {
		if !isValidUser(name) {
			v.addErrorf(i, fmt.Sprintf("run_as[%d]", k), "%s is not a user's name or number", quoteInput(name)).Hint("write the name of a user of the nodes, such as train, or a number such as 1000")
		}
	}
	if q.Account != "" && !isValidUser(q.Account) {
		v.addErrorf(i, "account", "%s is not a valid Unix account name", quoteInput(q.Account)).Hint("use the account's name or numeric ID on the nodes, such as train or 1000")
	}
	if q.PriorityMax < 0 || q.PriorityMax > limits.Priority {
		v.addErrorf(i, "priority_max", "%d is out of range", q.PriorityMax).Hint("use a number from 1 to %d, or leave it out for no bound", limits.Priority)
	}
}

func (v *queueValidator) checkQuotas(i int, q *pb.Queue) {
	if len(q.Limits) > limits.QueueQuotas {
		v.addErrorf(i, "quota", "the queue has %d quotas, at most %d", len(q.Limits), limits.QueueQuotas)
		return
	}
	seen := map[string]bool{}
	for _, l := range q.Limits {
		field := "quota." + l.GetResource()
		switch {
		case quotaParser(l.GetResource()) == nil || len(l.Resource) > limits.IDBytes:
			v.addErrorf(i, field, "there is no resource %s", quoteInput(l.GetResource())).Hint("a quota is of gpu, gpu:MODEL, cpu or memory")
		case seen[l.Resource]:
			v.addErrorf(i, field, "the quota of %s is given twice", l.Resource).Hint("keep one")
		case l.Nominal < 0 || l.Nominal > maxMemoryBytes:
			v.addErrorf(i, field, "%s is out of range", FormatQuota(l.Resource, l.Nominal)).Hint("use 0 or more")
		case l.Lend > l.Nominal:
			v.addErrorf(i, field+".lend", "the queue would lend %s and is guaranteed only %s", FormatQuota(l.Resource, l.Lend), FormatQuota(l.Resource, l.Nominal)).
				Hint("use at most the nominal amount, all, or none")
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
				v.addErrorf(j, "quota."+own.Resource, "the queues below %s are guaranteed %s of %s up to this one, and it has only %s", q.Name,
					FormatQuota(own.Resource, sum), own.Resource, FormatQuota(own.Resource, own.Nominal)).
					Hint("lower it, or raise the quota of %s", q.Name)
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
