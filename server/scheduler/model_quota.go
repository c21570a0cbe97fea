package scheduler

import (
	"slices"
	"sort"

	"llmos/server/scheduler/fairshare"
)

// This file finds the device models on which a job stays within the quotas for single models.

// placeOnAllowedModel tries to place the job on each model that the job accepts and quotas admit,
// smallest device memory first. It then tries a mix of models.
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
	if !sp.order.tree.HasModelQuota(sp.order.leaf[i]) || len(p.free.selectableModels(job)) < 2 {
		return nil, nil, false
	}
	small := job.fixedAtSizeStep(0)
	divided := p.free.divideAmongFreeModels(small, func(d fairshare.Demand) bool { return sp.order.checkQuota(i, d, sp.claims[job.ID] != nil).OK })
	if divided == nil {
		return nil, nil, false
	}
	tasks, _, ok = sp.placeWithinQuota(p, i, divided)
	return tasks, minRoleCounts(job), ok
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

// selectableModels returns the models accepted by the roles that do not name one model in full.
func (fc *freeCapacity) selectableModels(job *Job) []string {
	var models []string
	for i := range job.Roles {
		task := &job.Roles[i].Task
		accepted := fc.modelsFor(task)
		if len(accepted) == 1 && accepted[0] == task.Model {
			continue
		}
		for _, name := range accepted {
			if !slices.Contains(models, name) {
				models = append(models, name)
			}
		}
	}
	return models
}

// modelsFor returns the cluster's device models that a task accepts, smallest memory first.
func (fc *freeCapacity) modelsFor(task *TaskRequest) (names []string) {
	if task.GPUs == 0 {
		return nil
	}
	shape := fc.shapeForRequest(task)
	for _, model := range fc.acceptedModels(&shape) {
		names = append(names, fc.models[model])
	}
	return names
}

// levelsOnAnyModels returns the union of levelsFor over the charges that a job of leaf could have,
// depending on the models that the job gets.
func (sp *schedulingPass) levelsOnAnyModels(leaf int, job *Job, levelsFor func(fairshare.Demand) fairshare.Levels) (levels fairshare.Levels) {
	if !sp.order.tree.HasModelQuota(leaf) || job.minShare() == 0 {
		return levelsFor(job.Demand(nil))
	}
	allTasks := func(r *Role) int32 { return r.Count }
	for level := sp.order.tree.Level(leaf); level >= fairshare.TopLevel; level >>= 1 {
		covered := func(d fairshare.Demand) bool { return levelsFor(d)&level != 0 }
		if sp.current.free.divideAmongModels(job, allTasks, covered) != nil {
			levels |= level
		}
	}
	return levels
}

// divideAmongFreeModels is like divideAmongModels, and assigns to each model at most the tasks that
// fit on the model's free devices.
func (fc *freeCapacity) divideAmongFreeModels(job *Job, accepts func(fairshare.Demand) bool) *Job {
	if job.Spread != "" {
		return nil // the parts of a role would be spread separately
	}
	return fc.divideAmongModels(job, func(r *Role) int32 {
		shape := fc.shapeForRequest(&r.Task)
		return int32(min(int64(r.Count), fc.countFitsUpTo(&shape, int64(r.Count))))
	}, accepts)
}

// divideAmongModels returns a copy of job whose roles are split by device model, and whose demand
// is accepted. The ranks keep their order. limit returns the most tasks that a part may have. The
// result is nil if some tasks get no model.
func (fc *freeCapacity) divideAmongModels(job *Job, limit func(*Role) int32, accepts func(fairshare.Demand) bool) *Job {
	divided := *job
	divided.Roles = nil
	for _, role := range job.Roles {
		if role.Task.GPUs == 0 {
			divided.Roles = append(divided.Roles, role)
			continue
		}
		role.Min = 0
		for _, model := range fc.modelsFor(&role.Task) {
			divided.Roles = append(divided.Roles, role)
			part := &divided.Roles[len(divided.Roles)-1]
			part.Task.Model, part.Task.Models, part.Task.ExactModel = model, nil, true
			accepted := sort.Search(int(limit(part)), func(n int) bool {
				part.Count = int32(n + 1)
				return !accepts(divided.Demand(nil))
			})
			part.Count = int32(accepted)
			role.Count -= part.Count
		}
		if role.Count > 0 {
			return nil
		}
	}
	divided.Roles = slices.DeleteFunc(divided.Roles, func(r Role) bool { return r.Count == 0 })
	return &divided
}
