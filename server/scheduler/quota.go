package scheduler

import (
	"math"
	"slices"
	"strings"

	"llmos/proto/taskconventions"
	"llmos/server/scheduler/fairshare"
)

// buildQueueTree builds the queue tree and charges the live attempts, including attempts that are
// being stopped. It returns nil if there are no queues.
func (sp *schedulingPass) buildQueueTree() *fairshare.QueueTree {
	if len(sp.snapshot.Queues) == 0 {
		return nil
	}
	tree := fairshare.NewQueueTree(sp.snapshot.Queues, sp.snapshot.Past, sp.current.free.totalCapacity())
	sp.usage.update(sp.snapshot.Running)
	sp.usage.chargeToTree(tree)
	return tree
}

// minDemand returns the job's demand at its minimum size.
func minDemand(j *Job) fairshare.Demand { return j.Demand(minRoleCounts(j)) }

// quotaDependsOnPlacement reports whether a job's quota charge can depend on the placement. That is
// the case if a quota is per model, if a job's GPU share depends on the device's memory size, if a
// job's GPU memory may count as host memory, or if a job may block other devices of a node.
func (sp *schedulingPass) quotaDependsOnPlacement() bool {
	bounded := false
	for i := range sp.snapshot.Queues {
		bounded = bounded || sp.snapshot.Queues[i].MaxUserShare > 0
		for _, l := range sp.snapshot.Queues[i].Limits {
			if strings.HasPrefix(l.Resource, "gpu:") {
				return true
			}
			bounded = bounded || l.Resource == "gpu"
		}
	}
	if len(sp.snapshot.Queues) == 0 {
		return false
	}
	host := sp.current.free.smallestGPUHost()
	unified := slices.ContainsFunc(sp.current.free.nodes, func(n nodeCapacity) bool { return n.unifiedMemory })
	for i := range sp.snapshot.Pending { // iterate by index, because Job is large
		for k := range sp.snapshot.Pending[i].Roles {
			if t := &sp.snapshot.Pending[i].Roles[k].Task; (unified || bounded && t.Share > 0) && t.GPUMemory > 0 || taskconventions.MayBlockGPUs(host, t.CPU, t.Memory) {
				return true
			}
		}
	}
	return false
}

// addWorstCaseBlockedGPUs adds to d the most devices that the job's tasks could block on any node.
// A preempting job is checked with this worst case, so that other queues cannot reclaim the
// capacity once the job runs.
func (sp *schedulingPass) addWorstCaseBlockedGPUs(job *Job, d fairshare.Demand) fairshare.Demand {
	for i := range job.Roles {
		role, highest := &job.Roles[i], DeviceGrant{}
		for node := range sp.current.free.specs {
			entry := undoEntry{node: int32(node), cpu: role.Task.CPU, memory: role.Task.Memory, endGrant: role.Task.GPUs}
			if g := sp.current.free.blockedDevices(&entry); g.Share > highest.Share && entry.cpu <= sp.current.free.specs[node].CPU {
				highest = g
			}
		}
		highest.Share *= role.Count
		addGrantToDemand(&d, &highest)
	}
	return d
}

// smallestGPUHost returns the minimum CPU and the minimum memory over all nodes that have devices.
func (fc *freeCapacity) smallestGPUHost() taskconventions.NodeCapacity {
	lowest := taskconventions.NodeCapacity{CPU: math.MaxInt64, Memory: math.MaxInt64}
	for i := range fc.specs {
		if n := &fc.specs[i]; len(n.Devices) > 0 {
			lowest.CPU, lowest.Memory = min(lowest.CPU, n.CPU), min(lowest.Memory, n.Memory)
		}
	}
	return lowest
}

// blockedDevices returns the other devices of a node that a task makes unusable by leaving too
// little CPU or memory.
func (fc *freeCapacity) blockedDevices(entry *undoEntry) (g DeviceGrant) {
	spec := &fc.specs[entry.node]
	host := taskconventions.NodeCapacity{CPU: spec.CPU, Memory: spec.Memory}
	if !taskconventions.MayBlockGPUs(host, entry.cpu, entry.memory) {
		return g
	}
	for i := range spec.Devices {
		if spec.Devices[i].Available {
			host.GPUs++
			g.Model = spec.Devices[i].Model
		}
	}
	g.Share = int32(taskconventions.BlockedGPUMilli(host, entry.cpu, entry.memory, int(entry.endGrant-entry.firstGrant)))
	return g
}

// demandSince returns the resources allocated since the undo log had length undoMark, including
// blocked devices and per-model shares.
func (fc *freeCapacity) demandSince(undoMark int) fairshare.Demand {
	var d fairshare.Demand
	for _, entry := range fc.undoLog[undoMark:] {
		d.CPU += entry.cpu
		d.Memory += entry.memory
		spec, first := &fc.specs[entry.node], fc.nodes[entry.node].firstDevice
		blocked := fc.blockedDevices(&entry)
		addGrantToDemand(&d, &blocked)
		for _, g := range fc.grants[entry.firstGrant:entry.endGrant] {
			d.Share += int64(g.share)
			d.Models = addModelShare(d.Models, spec.Devices[g.device-first].Model, int64(g.share))
		}
	}
	return d
}

// placeOnAllowedModel tries to place the job on each model that the job accepts and quotas admit,
// smallest device memory first.
func (sp *schedulingPass) placeOnAllowedModel(p *gangPlacer, i int, job *Job) (tasks []TaskPlacement, counts []int32, ok bool) {
	for _, model := range p.free.selectableModels(job) {
		narrow := job.restrictedToModel(model)
		if !sp.order.checkQuota(i, minDemand(&narrow), sp.claims[job.ID] != nil).OK {
			continue
		}
		if tasks, counts, ok = sp.placeWithinQuota(p, i, &narrow); ok {
			return tasks, counts, true
		}
	}
	return nil, nil, false
}

// restrictedToModel returns a copy of the job in which every role that can choose the given model
// requires that model.
func (j *Job) restrictedToModel(model string) Job {
	narrow := *j
	narrow.Roles = slices.Clone(j.Roles)
	for i := range narrow.Roles {
		task := &narrow.Roles[i].Task
		if task.GPUs > 0 && task.AcceptsModel(model) {
			task.Model, task.Models, task.ExactModel = model, nil, true
		}
	}
	return narrow
}

// selectableModels returns the models accepted by the roles that do not require one specific model.
func (fc *freeCapacity) selectableModels(job *Job) []string {
	var models []string
	for _, g := range fc.taskGroups(job) {
		if g.shape.gpus == 0 || g.shape.model >= 0 {
			continue
		}
		for _, m := range fc.acceptedModels(&g.shape) {
			if name := fc.models[m]; !slices.Contains(models, name) {
				models = append(models, name)
			}
		}
	}
	return models
}

// placeInTrial places the job in the trial on devices that quotas admit. If the first placement
// exceeds a quota, each acceptable model is tried separately. The caller must already have
// uncharged the victims.
func (s *preemptionSearch) placeInTrial() ([]nodeResources, bool) {
	if !s.recheckQuota {
		return s.trial.placeGang(s.job)
	}
	if need, ok := s.placeIfQuotaAllows(s.job); ok {
		return need, true
	}
	for _, model := range s.current.free.selectableModels(s.job) {
		narrow := s.job.restrictedToModel(model)
		if need, ok := s.placeIfQuotaAllows(&narrow); ok {
			return need, true
		}
	}
	return nil, false
}

func (s *preemptionSearch) placeIfQuotaAllows(job *Job) ([]nodeResources, bool) {
	undoMark := len(s.trial.free.undoLog)
	need, ok := s.trial.placeGang(job)
	if !ok {
		return nil, false
	}
	if v := s.order.checkQuota(s.jobIndex, s.trial.free.demandSince(undoMark), false); !v.OK || s.withinGuarantee && !v.WithinGuarantee { // the actual placement may be charged more than the request
		s.trial.free.rollback(undoMark)
		return nil, false
	}
	return need, true
}

// fitsInTrial reports whether placeInTrial would succeed, and leaves the trial unchanged.
func (s *preemptionSearch) fitsInTrial() bool {
	if !s.recheckQuota {
		return s.trial.gangFits(s.job)
	}
	undoMark := len(s.trial.free.undoLog)
	_, ok := s.placeInTrial()
	s.trial.free.rollback(undoMark)
	return ok
}
