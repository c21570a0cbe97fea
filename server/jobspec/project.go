package jobspec

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/proto/taskconventions"
	"llmos/proto/util/lazyregexp"
)

// This file handles the fields that describe a role's local project: code, requirements, extras,
// dependency_groups and setup. They are not part of the job spec. The CLI replaces them with inputs
// before it submits the job.

// CodeMode selects whether a role's working directory is uploaded.
type CodeMode string

// The values of the field code.
const (
	CodeAuto   CodeMode = "auto" // upload unless the nodes share the directory
	CodeUpload CodeMode = "upload"
	CodeShared CodeMode = "shared"
)

// NoRequirements is the value of the field requirements that disables installation.
const NoRequirements = "none"

// Project describes where a role's code is and how to install its dependencies.
type Project struct {
	// Dir is the local directory that may be uploaded. It is empty if the role has no working
	// directory, or has an absolute one.
	Dir          string
	Code         CodeMode // empty means CodeAuto
	Requirements string   // a file relative to Dir, or NoRequirements; empty means to detect the file
	Extras       []string // optional dependencies to install
	Groups       []string // dependency groups to install, in addition to the default groups
	Setup        string   // script
	// InheritsFrom is set for a role of an inner job that uses the code of that role of its owner.
	InheritsFrom *pb.RoleSpec
}

// NamesDependencies reports whether the user has explicitly requested an environment.
func (p Project) NamesDependencies() bool {
	return p.Setup != "" || p.NamesProjectFiles()
}

// NamesProjectFiles reports whether the user has requested dependencies that a file in Dir lists.
func (p Project) NamesProjectFiles() bool {
	return p.SelectsPackages() || p.Requirements != "" && p.Requirements != NoRequirements
}

// SelectsPackages reports whether the user has named extras or dependency groups.
func (p Project) SelectsPackages() bool { return len(p.Extras)+len(p.Groups) > 0 }

// selectionNamePattern matches the name of an extra or a dependency group, as in PEP 685 and PEP 735.
var selectionNamePattern = lazyregexp.New(`^[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?$`)

// Check returns the first error in the project of role r. The error's field is relative to the role.
func (p Project) Check(r *pb.RoleSpec) *fault.Error {
	invalid := func(field, format string, args ...any) *fault.Error {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...).At(field, 0)
	}
	hasFile := p.Requirements != "" && p.Requirements != NoRequirements
	switch {
	case !slices.Contains([]CodeMode{"", CodeAuto, CodeUpload, CodeShared}, p.Code):
		return invalid("code", "invalid code mode %s", quoteInput(string(p.Code))).Hint("use auto, upload or shared")
	case p.Code == CodeUpload && p.Dir == "":
		return invalid("code", "an absolute working directory is never uploaded").Hint("use a relative working directory, or omit it")
	case r.Image != "" && p.Setup != "":
		return invalid("setup", "a setup script cannot be used with an image").Hint("install the dependencies in the image")
	case r.Image != "" && hasFile:
		return invalid("requirements", "requirements cannot be installed in an image").Hint("install the dependencies in the image")
	case hasFile && (p.Dir == "" || !isLocalSubpath(p.Requirements)):
		return invalid("requirements", "the requirements file %s must be inside a relative working directory", quoteInput(p.Requirements)).
			Hint("use a relative path, and set workdir: . in a job file")
	}
	for i, names := range [][]string{p.Extras, p.Groups} {
		field := []string{"extras", "dependency_groups"}[i]
		switch bad := slices.IndexFunc(names, func(name string) bool { return !selectionNamePattern().MatchString(name) }); {
		case len(names) == 0:
		case bad >= 0:
			return invalid(field, "invalid name %s", quoteInput(names[bad])).Hint("use one name from pyproject.toml for each entry")
		case r.Image != "":
			return invalid(field, "dependencies cannot be installed in an image").Hint("install the dependencies in the image")
		case p.Dir == "" || p.Requirements == NoRequirements:
			return invalid(field, "there is no project to install").Hint("use a relative working directory, and do not turn off the dependency file")
		}
	}
	return nil
}

// Project returns the project of one of the file's roles.
func (f *File) Project(r *pb.RoleSpec) Project { return *f.d.project(r) }

// SetProject replaces the project of one of the file's roles.
func (f *File) SetProject(r *pb.RoleSpec, p Project) { *f.d.project(r) = p }

// RejectProjects returns an error if the file has a field that only the CLI can apply.
func (f *File) RejectProjects() error {
	for _, r := range subjobs.Roles(f.Spec) {
		if p := f.Project(r); p.Code == CodeUpload || p.NamesDependencies() {
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the fields setup, requirements and code: upload need files from your machine").
				Hint("submit the job with llmos run or llmos serve")
		}
	}
	return nil
}

func (d *decoder) project(r *pb.RoleSpec) *Project {
	if d.projects == nil {
		d.projects = map[*pb.RoleSpec]*Project{}
	}
	if d.projects[r] == nil {
		d.projects[r] = &Project{}
	}
	return d.projects[r]
}

func (d *decoder) projectRules(r *pb.RoleSpec) []fieldRule {
	p := d.project(r)
	return []fieldRule{
		{"code", d.enumReader((*string)(&p.Code), string(CodeAuto), string(CodeUpload), string(CodeShared))},
		{"requirements", d.stringReader(&p.Requirements)},
		{"extras", d.stringOrListReader(&p.Extras)},
		{"dependency_groups", d.stringOrListReader(&p.Groups)},
		{"setup", d.stringReader(&p.Setup)},
	}
}

// resolveProjects sets the directory of each role's project, and reports errors in the projects.
func (d *decoder) resolveProjects(spec *pb.JobSpec) {
	for _, w := range d.relativeWorkdirs {
		p := d.project(w.role)
		isRelative := p.Dir != "" && w.role.Workdir != "" // an override can replace the workdir
		if isRelative && w.role.Image != "" && p.Code != CodeUpload {
			d.addErrorf(w.field, w.line, "workdir cannot be a relative path when the role has an image").Hint("use an absolute path in the image, omit workdir, or set code: upload")
		}
	}
	for i, r := range spec.Roles {
		p, prefix := d.project(r), fmt.Sprintf("roles[%d].", i)
		if d.singleRole {
			prefix = ""
		}
		if p.Code == CodeUpload && r.Workdir == "" {
			p.Dir = resolveLocalDir(d.path, ".")
		}
		if f := p.Check(r); f != nil {
			d.addErrorf(prefix+f.Fault.Field, d.lines[prefix+f.Fault.Field], "%s", f.Fault.Message).Hint("%s", f.Fault.Hint)
		} else if p.Code == CodeUpload {
			p.ApplyWorkdir(r)
		}
	}
}

// ApplyWorkdir sets a working directory that passes validation if the role's code will be uploaded.
// The upload replaces the directory with an input.
func (p Project) ApplyWorkdir(r *pb.RoleSpec) {
	if r.Workdir = ""; r.Image == "" && path.IsAbs(WorkdirFor(p.Dir)) {
		r.Workdir = WorkdirFor(p.Dir)
	}
}

// FindInput returns the role's input with the given use, or nil.
func FindInput(r *pb.RoleSpec, use pb.InputUse) *pb.InputSpec {
	for _, in := range r.GetInputs() {
		if in.GetUse() == use {
			return in
		}
	}
	return nil
}

// inputUseNames are the values of an input's field use, indexed by pb.InputUse.
var inputUseNames = []string{"data", "code", "environment"}

// checkInputUse validates an input that is not plain data.
func (vl *validator) checkInputUse(field string, r *pb.RoleSpec, in *pb.InputSpec) {
	switch use := in.GetUse(); {
	case use == pb.InputUse_INPUT_USE_UNSPECIFIED:
	case use < 0 || int(use) >= len(inputUseNames):
		vl.addErrorf(field, "unknown input use %d", use).Hint("use one of %s", strings.Join(inputUseNames, ", "))
	case FindInput(r, use) != in:
		vl.addErrorf(field, "the role has more than one %s input", inputUseNames[use]).Hint("remove one of the inputs")
	case in.Shard != pb.InputShard_INPUT_SHARD_UNSPECIFIED:
		vl.addErrorf(field, "only a data input can be sharded").Hint("omit shard")
	case use == pb.InputUse_INPUT_USE_CODE && r.Workdir != "":
		vl.addErrorf(field, "a role with uploaded code runs in its private directory, and cannot have a workdir").Hint("omit workdir")
	case use == pb.InputUse_INPUT_USE_ENVIRONMENT && r.Image != "":
		vl.addErrorf(field, "a built environment cannot be used with an image").Hint("install the dependencies in the image")
	}
}

// BuildJobName returns the name of the job that builds the environment artifact with the given name.
func BuildJobName(artifact string) string { return path.Base(artifact) }

// EnvironmentBuilds returns the IDs of the jobs in spec.After that build the job's environments.
func EnvironmentBuilds(spec *pb.JobSpec) (ids []string) {
	for _, d := range spec.GetAfter() {
		if slices.ContainsFunc(spec.Roles, func(r *pb.RoleSpec) bool {
			in := FindInput(r, pb.InputUse_INPUT_USE_ENVIRONMENT)
			return in != nil && strings.HasPrefix(d.Job, BuildJobName(in.Artifact.GetName())+"-")
		}) {
			ids = append(ids, d.Job)
		}
	}
	return ids
}

// RequirePlatform restricts a job with an environment to the platform on which the environment was
// built, and a job with only uploaded code to the nodes that can run uploaded code.
func RequirePlatform(spec *pb.JobSpec, platform string) {
	has := func(use pb.InputUse) bool {
		return slices.ContainsFunc(spec.Roles, func(r *pb.RoleSpec) bool { return FindInput(r, use) != nil })
	}
	if has(pb.InputUse_INPUT_USE_ENVIRONMENT) {
		AddNodeCondition(spec, taskconventions.PlatformLabel, platform)
	} else if has(pb.InputUse_INPUT_USE_CODE) {
		AddNodeCondition(spec, taskconventions.PlatformLabel)
	}
}

// AddNodeCondition restricts a job to the nodes that have the label key. If there are values, the label
// must have one of them.
func AddNodeCondition(spec *pb.JobSpec, key string, values ...string) {
	where := &pb.Expr{Expr: &pb.Expr_Match{Match: &pb.ExprMatch{Key: key, Values: values}}}
	if spec.Placement == nil {
		spec.Placement = &pb.PlacementSpec{}
	} else if own := spec.Placement.Where; own != nil {
		where = &pb.Expr{Expr: &pb.Expr_All{All: &pb.ExprList{Of: []*pb.Expr{own, where}}}}
	}
	spec.Placement.Where = where
}
