package controller

import "llmos/server/scheduler"

// A new job needs no scheduling pass if an identical job is already pending ahead of it and the
// last pass changed nothing. Any event that could unblock the job, such as released capacity,
// triggers a pass anyway.

// maxBlockedKinds is the maximum number of job kinds cached from one scheduling pass.
const maxBlockedKinds = 4096

// blockedKindCache holds the kinds of jobs that the last scheduling pass could not place. The zero
// value is empty.
type blockedKindCache struct {
	kinds   map[jobKind]struct{}
	skipped map[string]bool // IDs of later jobs that triggered no pass and so appear in no plan
}

// jobKind holds all scheduling inputs of a simple job, except its ID, submission order and wait
// time.
type jobKind struct {
	queue, user, group, partOf          string
	priority, groupMax                  int32
	limitMS, q50, q90                   int64
	deadlineMS                          int64
	noPreempt, antiAffinity, rendezvous bool
	oneNetwork                          bool
	within, prefer, spread              string
	skew, count                         int32

	cpu, memory, disk, gpuMemory int64
	image, numa, exactModel      bool
	gpus, share, ports           int32
	model, profile               string
}

// simpleJobKind returns the kind of a job. simple is false if the job has constraints that jobKind
// cannot represent, or has state from an earlier attempt.
func simpleJobKind(j *scheduler.Job) (k jobKind, simple bool) {
	if j.Volumes != nil {
		return jobKind{}, false
	}
	if len(j.Roles) != 1 || j.MovedToFrontAt != 0 || j.Where != nil || j.OnePerNode || j.Replacement || len(j.Near)+len(j.Apart)+len(j.Avoid)+len(j.Inputs)+len(j.Checkpoint.Holders) > 0 ||
		j.Checkpoint.Bytes != 0 || j.Reservation != "" || j.Claim != nil || j.Roles[0].Min != 0 || j.Roles[0].Task.Models != nil || j.Roles[0].Task.WholeNode || j.Nice != 0 {
		return jobKind{}, false
	}
	r := &j.Roles[0].Task
	return jobKind{queue: j.Queue, user: j.User, group: j.Group, partOf: j.PartOf, priority: j.Priority, groupMax: j.GroupMax, limitMS: j.LimitMS, q50: j.Q50, q90: j.Q90,
		deadlineMS: j.DeadlineMS, noPreempt: j.NoPreempt, antiAffinity: j.AntiAffinity, rendezvous: j.Rendezvous, within: j.Within, prefer: j.Prefer,
		spread: j.Spread, skew: j.Skew, count: j.Roles[0].Count, cpu: r.CPU, memory: r.Memory, disk: r.Disk, gpuMemory: r.GPUMemory,
		image: r.Image, numa: r.NUMA, gpus: r.GPUs, share: r.Share, ports: r.Ports, model: r.Model,
		exactModel: r.ExactModel, profile: r.Profile, oneNetwork: j.OneNetwork}, true
}

// blockedKindsAfterPass returns the kinds of the jobs that a pass left pending. The result is empty
// if the pass changed anything or was cut short, because such a pass predicts nothing about new
// jobs. The result is also empty while elastic jobs run, because an elastic job could shrink to
// admit a new job.
func blockedKindsAfterPass(plan *scheduler.Plan, pending []scheduler.Job, elastic bool) (w blockedKindCache) {
	if plan.HasChanges() || plan.PreemptionLimited || plan.Truncated || elastic {
		return w
	}
	w.kinds, w.skipped = map[jobKind]struct{}{}, map[string]bool{}
	var last jobKind
	for i := range pending {
		k, simple := simpleJobKind(&pending[i])
		if !simple || k == last && len(w.kinds) > 0 { // consecutive jobs usually have the same kind
			continue
		}
		if last = k; len(w.kinds) < maxBlockedKinds {
			w.kinds[k] = struct{}{}
		}
	}
	return w
}

// canSkipPass reports whether a newly submitted job has the same kind as a job that is already
// blocked. If so, the job is added to skipped.
func (c *blockedKindCache) canSkipPass(j *scheduler.Job) bool {
	if len(c.kinds) == 0 {
		return false
	}
	k, simple := simpleJobKind(j)
	_, waits := c.kinds[k]
	if !simple || !waits {
		return false
	}
	c.skipped[j.ID] = true
	return true
}
