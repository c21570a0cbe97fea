package jobsubmit

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/server/jobspec"
)

// This file applies flags to a job file.

// parseJobFileWithFlags parses src, the content of the job file at path, with the flags as
// overrides. name is the file's name in errors.
func parseJobFileWithFlags(ctx context.Context, a *clibase.App, set ChangedFlags, flags *SpecFlags, name, path string, src []byte) (*jobspec.File, error) {
	dir := filepath.Dir(path)
	readFile := parameterFileReader(ctx)
	f, err := jobspec.ParseWithOverride(name, path, src, readFile, func(f *jobspec.File) error {
		// Clients call a service by the model name that follows from the name in the file.
		if spec := f.Spec; spec.Service != nil {
			name, generated := spec.Name, spec.GenerateName
			defer func() { spec.Name, spec.GenerateName = name, generated }()
		}
		return flags.overrideFile(a, set, f, dir)
	})
	if errs, ok := errors.AsType[jobspec.ErrorList](err); ok {
		_, err := jobspec.ParseLocalFile(name, path, src, readFile)
		withoutFlags, _ := errors.AsType[jobspec.ErrorList](err)
		return nil, attributeErrors(set, name, errs, withoutFlags)
	}
	if err != nil {
		return nil, err
	}
	if f.Spec.Service != nil && set.Changed("name") {
		f.Spec.Name, f.Spec.GenerateName = flags.name, ""
	}
	flags.Sources.FromFile = true
	flags.Sources.Imports = append(flags.Sources.Imports, f.Imports()...)
	if flags.Sources.FileDirs == nil {
		flags.Sources.FileDirs = map[*pb.RoleSpec]string{}
	}
	for _, role := range f.Spec.Roles {
		flags.Sources.FileDirs[role] = dir
	}
	var errs jobspec.ErrorList
	for _, role := range subjobs.Roles(f.Spec) {
		local := f.Project(role)
		// The project flags also apply to an inner job that has its own code.
		if len(flags.roles) == 0 && local.InheritsFrom == nil {
			local = flags.Project.applyTo(local)
		}
		errs = append(errs, flags.SetProject(role, local, dir)...)
	}
	return f, ValidateSpec(f.Spec, errs)
}

// overrideFile applies the flags to a file in the directory dir. The spec has no defaults yet.
func (s *SpecFlags) overrideFile(a *clibase.App, set ChangedFlags, f *jobspec.File, dir string) error {
	spec := f.Spec
	if len(spec.Roles) == 0 && s.image != "" { // the image has a default command
		spec.Roles = []*pb.RoleSpec{{Name: jobspec.DefaultRoleName, Count: 1}}
	}
	roles, err := s.SelectRoles(set, spec, pb.ErrorKind_ERROR_KIND_INVALID)
	if err != nil {
		return clibase.ErrorAtField(err, f.Name)
	}
	for _, role := range roles {
		if set.Changed("gpus") && f.HasGPURange(role) {
			role.CountMin, role.Count = 0, 1
		}
	}
	s.sweep.base = f.Sweep()
	evaluationPriority := spec.EachCheckpoint.GetPriority()
	fileDependencies := spec.After
	fileParallel := spec.Array.GetParallel()
	if errs := s.ApplyFlags(a, set, spec, roles); len(errs) > 0 {
		return &clibase.SpecErrors{Errs: errs}
	}
	if set.Changed("after") {
		spec.After = addDependencies(fileDependencies, spec.After)
	}
	if set.Changed("array") && !set.Changed("parallel") {
		spec.Array.Parallel = cmp.Or(spec.Array.Parallel, fileParallel)
	}
	if spec.EachCheckpoint != nil { // the parser decides whether the evaluation inherits the priority
		spec.EachCheckpoint.Priority = evaluationPriority
	}
	for _, role := range roles {
		f.SetProject(role, s.overrideProject(set, role, f.Project(role), dir))
	}
	return nil
}

// addDependencies returns the dependencies of a file, followed by those of the flags. A flag
// replaces the file's dependency on the same job.
func addDependencies(inFile, inFlags []*pb.Dependency) []*pb.Dependency {
	kept := slices.DeleteFunc(inFile, func(old *pb.Dependency) bool {
		return slices.ContainsFunc(inFlags, func(added *pb.Dependency) bool { return added.GetJob() == old.GetJob() })
	})
	return append(kept, inFlags...)
}

// overrideProject applies the flags to the project of a role from a file in the directory dir.
func (s *SpecFlags) overrideProject(set ChangedFlags, role *pb.RoleSpec, local jobspec.Project, dir string) jobspec.Project {
	changed := s.Project.applyTo(local)
	switch {
	case s.Workdir != "" && !strings.HasPrefix(s.Workdir, "/"):
		changed.Dir = filepath.Clean(role.Workdir)
		role.Workdir = jobspec.WorkdirFor(changed.Dir)
	case set.Changed("workdir"):
		changed.Dir = ""
	case local.Code == jobspec.CodeUpload && changed.Code != local.Code && (local.Dir != "" || role.Workdir == ""):
		// The role still runs in the directory that the file would upload.
		changed.Dir = cmp.Or(local.Dir, dir)
		changed.ApplyWorkdir(role)
	}
	return changed
}

// attributeErrors reports the errors of a file with overrides at their flags or at the file's
// lines. withoutFlags has the errors of the unchanged file.
func attributeErrors(set ChangedFlags, file string, errs, withoutFlags jobspec.ErrorList) *clibase.SpecErrors {
	var inFile, inFlags jobspec.ErrorList
	for _, e := range errs {
		if slices.ContainsFunc(withoutFlags, func(old *fault.Error) bool { return old.Error() == e.Error() }) {
			inFile = append(inFile, e)
			continue
		}
		field := specFieldForFileField(e.Fault.Field)
		if set.Changed(strings.TrimPrefix(clibase.FlagForSpecField(field), "--")) {
			inFlags = append(inFlags, e.At(field, 0))
		}
	}
	switch {
	case len(inFile) > 0:
		return &clibase.SpecErrors{File: file, Errs: inFile}
	case len(inFlags) > 0:
		return &clibase.SpecErrors{Errs: inFlags}
	}
	return &clibase.SpecErrors{File: file, Errs: errs, NeedsFlags: true}
}

// specFieldForFileField converts the path of a field in a file to a path for FlagForSpecField.
func specFieldForFileField(field string) string {
	if strings.HasPrefix(field, "roles[") {
		_, field, _ = strings.Cut(field, ".")
	} else if clibase.FlagForSpecField(field) != "" {
		return field
	}
	return "roles[0]." + field
}
