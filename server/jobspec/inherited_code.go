package jobspec

import (
	"path"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/proto/taskconventions"
)

// This file passes the code of a job to the jobs that are defined inside it. Only a job file shows
// which fields an inner job omits, so the submitted spec has explicit copies.

// IsProjectInput reports whether an input holds uploaded code or a built environment.
func IsProjectInput(in *pb.InputSpec) bool {
	return in.GetUse() != pb.InputUse_INPUT_USE_UNSPECIFIED || in.GetPath() == taskconventions.WorkspaceInput
}

// hasCode reports whether a role has something that an inner job could inherit.
func hasCode(r *pb.RoleSpec) bool {
	return sharedWorkdir(r) != "" || slices.ContainsFunc(r.Inputs, IsProjectInput)
}

// canInheritCode reports whether a role names neither an image nor code.
func canInheritCode(r *pb.RoleSpec) bool {
	return r.Image == "" && r.Workdir == "" && FindInput(r, pb.InputUse_INPUT_USE_CODE) == nil
}

// sharedWorkdir returns the working directory of a role, unless the directory exists only in the
// role's image or mounts.
func sharedWorkdir(r *pb.RoleSpec) string {
	containsWorkdir := func(m *pb.MountSpec) bool {
		return mountTarget(m) != m.GetSource() && strings.HasPrefix(r.Workdir+"/", mountTarget(m)+"/")
	}
	if r.Image != "" || slices.ContainsFunc(r.Mounts, containsWorkdir) {
		return ""
	}
	return r.Workdir
}

// passCodeToInnerJobs links each inner role without code to the first role of spec that has code.
func (d *decoder) passCodeToInnerJobs(spec *pb.JobSpec) {
	if len(spec.Roles) == 0 {
		return
	}
	first := slices.IndexFunc(spec.Roles, func(r *pb.RoleSpec) bool {
		return hasCode(r) || d.project(r).Dir != "" || d.project(r).NamesDependencies()
	})
	source := spec.Roles[max(first, 0)] // flags can still add code
	canCopy := source.Workdir == "" || d.project(source).Dir != "" && d.project(source).Code != CodeShared
	for _, inner := range subjobs.All(spec) {
		for _, r := range inner.Roles {
			project := d.project(r)
			if canInheritCode(r) && project.Code == "" && (canCopy || !HasRelativeOutputs(r)) {
				project.InheritsFrom = source
				project.InheritCode(r)
			}
		}
	}
}

// HasRelativeOutputs reports whether a role publishes files from its working directory. Inner jobs run
// concurrently, so such a role needs a directory of its own.
func HasRelativeOutputs(r *pb.RoleSpec) bool {
	return slices.ContainsFunc(r.Outputs, func(out *pb.OutputSpec) bool { return !path.IsAbs(out.GetPath()) })
}

// InheritsEnvironment reports whether r can also use the built environment of its owner. A task never
// runs an environment that another Unix account built.
func (p Project) InheritsEnvironment(r *pb.RoleSpec) bool {
	return p.InheritsFrom != nil && p.InheritsFrom.User == r.User && p.Setup == "" && p.Requirements == ""
}

// InheritCode copies the current code and environment of p.InheritsFrom to r. The CLI calls it again
// after the upload.
func (p Project) InheritCode(r *pb.RoleSpec) {
	r.Workdir = sharedWorkdir(p.InheritsFrom)
	for _, in := range p.InheritsFrom.Inputs {
		passes := in.GetUse() == pb.InputUse_INPUT_USE_CODE || IsProjectInput(in) && p.InheritsEnvironment(r)
		hasOwn := slices.ContainsFunc(r.Inputs, func(own *pb.InputSpec) bool { return IsProjectInput(own) && own.Use == in.GetUse() })
		if passes && !hasOwn {
			r.Inputs = append(r.Inputs, in)
		}
	}
}
