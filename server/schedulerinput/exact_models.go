package schedulerinput

import (
	"slices"

	"llmos/server/scheduler"
)

// RequireExactModels makes the jobs of a snapshot accept only the exact GPU model names that they
// request. Before state version 7, the state machine rejects any other placement. The
// function copies the jobs, because the caller shares them between snapshots.
func RequireExactModels(s *scheduler.Snapshot) {
	s.Pending = slices.Clone(s.Pending)
	for i := range s.Pending {
		s.Pending[i].Roles = rolesWithExactModels(s.Pending[i].Roles)
	}
	for i := range s.Running {
		if r := &s.Running[i]; r.Job != nil {
			job := *r.Job
			job.Roles = rolesWithExactModels(job.Roles)
			r.Job = &job
		}
	}
}

func rolesWithExactModels(roles []scheduler.Role) []scheduler.Role {
	if !slices.ContainsFunc(roles, func(r scheduler.Role) bool { return r.Task.Model != "" || r.Task.Models != nil }) {
		return roles
	}
	roles = slices.Clone(roles)
	for i := range roles {
		roles[i].Task.ExactModel = true
	}
	return roles
}
