package scheduler

import (
	"fmt"
	"strings"

	"llmos/proto/util/humanize"
	"llmos/server/scheduler/fairshare"
)

// This file formats the reasons for quota rejections. Package fairshare makes the decisions. A job
// that is rejected even by a queue tree without allocations can never start, and gets a different
// message from a job that only has to wait.

// explainQuotaNeverFits returns the reason and remedy if quotas would reject the request even with
// nothing allocated. Otherwise, it returns empty strings. A zero capacity means an unlimited
// cluster.
func explainQuotaNeverFits(queues []fairshare.Queue, capacity fairshare.Demand, queue, user string, request fairshare.Demand, noPreempt bool) (text, remedy string) {
	tree := fairshare.NewQueueTree(queues, nil, capacity)
	v := tree.CheckQuota(tree.LeafIndex(queue), user, request, noPreempt)
	requested, limit := formatQuotaAmount(v.Resource, v.Requested), formatQuotaAmount(v.Resource, v.Limit)
	switch {
	case v.OK || v.Resource == "":
		return "", ""
	case v.Cause == fairshare.CauseGuarantee:
		return fmt.Sprintf("can never start: the job needs %s and is not preemptible, so it cannot exceed the guaranteed quota of queue %s (%s)", requested, v.Queue, limit),
			"set preemptible: true to allow borrowing quota, or request fewer resources"
	case v.Cause == fairshare.CauseUserShare:
		return fmt.Sprintf("can never start: the job needs %s, but the limit per user is %s in queue %s", requested, limit, v.Queue),
			"request fewer GPUs, or ask an operator to raise the queue's user_gpus_max"
	case v.Queue == "":
		return fmt.Sprintf("can never start: the job needs %s, which is more than queue %s can get, because other queues do not lend their quota", requested, queue),
			"request fewer resources, or ask an operator to raise the lending limits of the other queues"
	}
	return fmt.Sprintf("can never start: the job needs %s, but queue %s is limited to %s", requested, v.Queue, limit),
		"request fewer resources, or ask an operator to raise the queue's quota"
}

// describeQuotaRejection returns the reason and remedy for a job that must wait because other jobs
// use the quota.
func describeQuotaRejection(v *fairshare.QuotaDecision, request fairshare.Demand) (text, remedy string) {
	if text, remedy = describeBlockedGPUs(v, request); text != "" {
		return text, remedy
	}
	queue := "queue " + v.Queue
	if v.Queue == "" {
		queue = "the cluster"
	}
	have, limit := formatQuotaAmount(v.Resource, v.Used), formatQuotaAmount(v.Resource, v.Limit)
	switch v.Cause {
	case fairshare.CauseLent:
		return fmt.Sprintf("other queues have borrowed the quota of the job's queue: %s uses %s of %s", queue, have, limit),
			"wait until the borrowing jobs finish or can be preempted"
	case fairshare.CauseGuarantee:
		return fmt.Sprintf("a non-preemptible job cannot borrow quota: %s uses %s of its guaranteed %s", queue, have, limit),
			"wait for jobs in the queue to finish, or set preemptible: true to allow borrowing quota"
	case fairshare.CauseRunning:
		return fmt.Sprintf("job limit reached: %s has %s", queue, humanize.Plural(v.Used, "running job")),
			"wait for a running job to finish, or ask an operator to raise the queue's running_max"
	case fairshare.CauseUserRunning:
		return fmt.Sprintf("user limit reached: the job's owner has %s in %s", humanize.Plural(v.Used, "running job"), queue),
			"wait for one of the user's jobs to finish"
	case fairshare.CauseUserShare:
		return fmt.Sprintf("user limit reached: the job's owner uses %s of the allowed %s in %s", have, limit, queue),
			"wait for one of the user's jobs to finish"
	}
	return fmt.Sprintf("waiting for quota: %s uses %s of the allowed %s", queue, have, limit), "wait for jobs in the queue to finish, or ask an operator to raise the queue's quota"
}

// describeBlockedGPUs returns the reason and remedy for a job that is charged for more GPUs than
// requested, because the job would take nearly all CPU or memory of a node. It returns empty
// strings for other jobs.
func describeBlockedGPUs(v *fairshare.QuotaDecision, request fairshare.Demand) (text, remedy string) {
	if (v.Resource != "gpu" && !strings.HasPrefix(v.Resource, "gpu:")) || v.Requested <= request.Share {
		return "", ""
	}
	return fmt.Sprintf("waiting for quota: the job counts as %s, because it leaves no CPUs or memory for the node's other GPUs; queue %s uses %s of the allowed %s",
		formatQuotaAmount(v.Resource, v.Requested), v.Queue, formatQuotaAmount(v.Resource, v.Used), formatQuotaAmount(v.Resource, v.Limit)), "request fewer CPUs or less memory"
}

// formatQuotaAmount formats amount n of a quota resource.
func formatQuotaAmount(resource string, n int64) string {
	switch resource {
	case "cpu":
		return humanize.CPUCount(n)
	case "memory":
		return humanize.Bytes(n) + " of memory"
	case "gpu":
		return formatGPUs(n, "")
	}
	if len(resource) > len("gpu:") {
		return formatGPUs(n, resource[len("gpu:"):]+" ")
	}
	return humanize.Thousandths(n)
}

func formatGPUs(milli int64, model string) string {
	if milli == 1000 {
		return "1 " + model + "GPU"
	}
	return humanize.Thousandths(milli) + " " + model + "GPUs"
}
