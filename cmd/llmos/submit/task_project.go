package submit

import (
	"cmp"
	"context"
	"encoding/hex"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/agent/envspec"
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/project"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// This file gives a job the files and the dependencies of the task that submits it. A role that stays
// without code and environment inherits the task's original inputs on the server.

// prepareRoleInTask is prepareRole for a CLI that has the credentials of a task.
func (p *Preparer) prepareRoleInTask(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec) (nodes *pb.InspectWorkdirResponse, usesLocalEnv bool, err error) {
	t := p.currentTask(ctx)
	local := p.Sources.Projects[role]
	explicit := local.Code == jobspec.CodeUpload || local.NamesDependencies()
	if t.err != nil {
		needsFiles := explicit || role.Workdir == "" || project.IsHomeOrAbove(role.Workdir, p.getenv("HOME"))
		if needsFiles || fault.Kind(t.err) == pb.ErrorKind_ERROR_KIND_DENIED {
			return nil, false, t.err
		}
		return nil, true, nil
	}
	if local.Dir = t.sourceDir(role, local); local.Dir == "" {
		if explicit {
			return nil, false, cmdutil.InvalidInputf("a task can build an environment only for uploaded code").Hint("add --code upload, or omit requirements and setup to inherit the environment of this task")
		}
		return nil, true, nil
	}
	spec.Queue = cmp.Or(spec.Queue, t.job.Spec.Queue)
	role.Workdir = ""
	return t.nodes(), true, p.attachTaskProject(ctx, spec, role, local)
}

// sourceDir returns the directory of which a role gets a copy, or "".
func (t *submittingTask) sourceDir(role *pb.RoleSpec, local jobspec.Project) string {
	if slices.ContainsFunc(role.Inputs, jobspec.IsProjectInput) {
		return ""
	}
	dir := local.Dir
	if role.Image == "" {
		dir = cmp.Or(dir, role.Workdir)
	}
	if _, isPrivate := t.dir.Locate(dir); isPrivate || local.Code == jobspec.CodeUpload {
		return filepath.Clean(dir)
	}
	inheritsCode := role.Workdir == "" && role.Image == t.role.GetImage() && t.input(pb.InputUse_INPUT_USE_CODE) != nil
	if inheritsCode && t.dir != nil {
		return t.dir.Root
	}
	return ""
}

// attachTaskProject adds the directory local.Dir and an environment to a role.
func (p *Preparer) attachTaskProject(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec, local jobspec.Project) error {
	t := p.task
	name, isPrivate := t.dir.Locate(local.Dir)
	if name == "." {
		local.Dir = t.dir.Root
	}
	// The environment is that of the task, unless the job has its own settings or its own project.
	isOtherProject := !isPrivate || name != "." && project.DependencyFile(local.Dir) != ""
	hasOwnSettings := local.NamesDependencies() || local.Requirements == jobspec.NoRequirements
	usesTaskEnv := !isOtherProject && !hasOwnSettings && role.Image == ""
	dependencies := local
	if usesTaskEnv {
		dependencies = recipeOf(t.role).applyTo(local)
		dependencies.Dir = t.dir.Root
	}
	r := &environmentRequest{spec: spec, role: t.buildRole(role), nodes: t.nodes(), setup: dependencies.Setup}
	if err := p.findDependencies(ctx, r, dependencies, true); err != nil {
		return err
	}
	code := r.project
	if dependencies.Dir != local.Dir {
		var err error
		if code, err = p.openProject(ctx, project.Request{Dir: local.Dir, MaxBytes: p.Sources.MaxCodeBytes, Task: t.dir}); err != nil {
			return err
		}
	}
	var changes []string
	if name == "." || usesTaskEnv {
		changes = t.dir.Changes(r.project.Code)
	}
	if name == "." && len(changes) == 0 {
		p.snapshots[role] = code
		t.inheritInputs(role, func(in *pb.InputSpec) bool { return in.Use == pb.InputUse_INPUT_USE_CODE })
	} else if err := p.attachCode(ctx, spec, role, code); err != nil {
		return err
	}
	var err error
	if usesTaskEnv {
		err = p.attachTaskEnvironment(ctx, r, changes)
	} else if r.hasDependencies() {
		err = p.attachEnvironment(ctx, r)
	}
	if err != nil {
		return err
	}
	role.Inputs = append(role.Inputs, r.role.Inputs...)
	if usesTaskEnv && recipeOf(t.role) == nil && t.input(pb.InputUse_INPUT_USE_ENVIRONMENT) != nil {
		return nil // the settings are unknown
	}
	return recordRecipe(spec, role, r.recipe(dependencies))
}

// buildRole returns a role that collects the inputs of an environment. The role also has the task's
// variables and secrets, which built the task's own environment.
func (t *submittingTask) buildRole(role *pb.RoleSpec) *pb.RoleSpec {
	build := &pb.RoleSpec{Command: role.Command, Image: role.Image, User: cmp.Or(role.User, t.role.GetUser()), Env: map[string]string{}}
	build.Secrets = slices.Clone(role.Secrets)
	if t.role.GetImage() == "" { // an image has other paths and tools
		maps.Copy(build.Env, t.role.GetEnv())
		for _, use := range t.role.GetSecrets() {
			if !slices.ContainsFunc(role.Secrets, func(own *pb.SecretUse) bool { return own.Name == use.Name }) {
				build.Secrets = append(build.Secrets, use)
			}
		}
	}
	maps.Copy(build.Env, role.Env)
	delete(build.Env, recipeEnv)
	return build
}

// inheritInputs copies the task's code and environment inputs to role, if keep returns true for them.
func (t *submittingTask) inheritInputs(role *pb.RoleSpec, keep func(*pb.InputSpec) bool) {
	for _, in := range t.role.GetInputs() {
		if jobspec.IsProjectInput(in) && keep(in) {
			role.Inputs = append(role.Inputs, proto.CloneOf(in))
		}
	}
}

// attachTaskEnvironment adds the task's environment to r.role, or a new environment if the changed files
// or the job's variables select another build.
func (p *Preparer) attachTaskEnvironment(ctx context.Context, r *environmentRequest, changes []string) error {
	isOutdated, err := p.isTaskEnvironmentOutdated(ctx, r, changes)
	if err == nil && !isOutdated {
		isOutdated, err = p.overridesBuildVariable(ctx, r)
	}
	if err != nil {
		return err
	}
	if isOutdated {
		return p.rebuildTaskEnvironment(ctx, r)
	}
	p.task.inheritInputs(r.role, func(in *pb.InputSpec) bool { return in.Use != pb.InputUse_INPUT_USE_CODE })
	return nil
}

func (p *Preparer) rebuildTaskEnvironment(ctx context.Context, r *environmentRequest) error {
	t := p.task
	switch {
	case t.hasWorkspace():
		return cmdutil.InvalidInputf("the job needs a new build, but its dependencies use files outside the task's working directory").
			Hint("submit the job from your own machine")
	case t.input(pb.InputUse_INPUT_USE_ENVIRONMENT) != nil && recipeOf(t.role) == nil:
		return cmdutil.InvalidInputf("the job needs a new build, but job %s does not record how to install the dependencies", t.job.Id).
			Hint("name the dependency file with --requirements")
	case !r.hasDependencies():
		return nil
	}
	return p.attachEnvironment(ctx, r)
}

// overridesBuildVariable reports whether the job sets another value than the task for a variable that the
// build of the task's environment can have used.
func (p *Preparer) overridesBuildVariable(ctx context.Context, r *environmentRequest) (bool, error) {
	own := p.task.input(pb.InputUse_INPUT_USE_ENVIRONMENT)
	ofTask := &environmentRequest{spec: r.spec, role: p.task.buildRole(&pb.RoleSpec{}), nodes: r.nodes, project: r.project}
	if own == nil || maps.Equal(ofTask.role.Env, r.role.Env) {
		return false, nil
	}
	found, err := p.findEnvironment(ctx, r, own.Artifact.GetName())
	if err != nil {
		return false, err
	}
	ofTask.setVariables(ctx)
	r.setVariables(ctx)
	before, after := ofTask.options.Variables, r.options.Variables
	inSetup := envspec.VariablesIn([]byte(r.setup), after)
	for name, digest := range after {
		if digest != before[name] && (envspec.IsBuildVariable(name) || inSetup[name] != "") {
			return true, nil
		}
	}
	inputs := inputNames(found.BuildInputs)
	for _, input := range inputs {
		old, _ := envspec.MeasureNamedVariables(ofTask.options, input)
		if current, _ := envspec.MeasureNamedVariables(r.options, input); current != old {
			return true, nil
		}
	}
	ranTool := envspec.ParseToolVariables(inputs) != nil
	return ranTool && len(envspec.NewToolVariables(before).Conflicts(after, r.env[envspec.IgnoredVariablesEnv])) > 0, nil
}

// isTaskEnvironmentOutdated reports whether the changed paths affect the dependencies. It measures only the
// build's inputs that contain such a path, because the task's copy lacks the repository's tags.
func (p *Preparer) isTaskEnvironmentOutdated(ctx context.Context, r *environmentRequest, changes []string) (bool, error) {
	if slices.ContainsFunc(changes, r.project.IsKeyFile) {
		return true, nil
	}
	own := p.task.input(pb.InputUse_INPUT_USE_ENVIRONMENT)
	if own == nil || len(changes) == 0 || p.task.hasWorkspace() {
		return false, nil
	}
	isTouched := func(input string) bool {
		_, at, hasPath := strings.Cut(input, ":")
		if strings.Contains(at, "*") {
			at = filepath.ToSlash(filepath.Dir(at))
		}
		return hasPath && slices.ContainsFunc(changes, func(name string) bool { return name == at || envspec.IsBelow(name, at) })
	}
	found, err := p.findEnvironment(ctx, r, own.Artifact.GetName())
	if err != nil {
		return false, err
	}
	if len(found.BuildInputs) == 0 {
		return slices.ContainsFunc(r.project.GuessedInputs(), isTouched), nil
	}
	for _, in := range found.BuildInputs {
		if !isTouched(in.Name) {
			continue
		}
		current, err := r.measure(ctx, []string{in.Name})
		if err != nil || current[in.Name] != hex.EncodeToString(in.Digest) {
			return err == nil, err
		}
	}
	return false, nil
}
