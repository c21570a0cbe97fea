package submit

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"llmos/agent/envspec"
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/display"
	"llmos/cmd/llmos/project"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/proto/taskconventions"
	"llmos/server/jobinput"
	"llmos/server/jobspec"
)

// This file decides which parts of the local project a job needs: its code if the nodes do not share the
// working directory, and its environment.

// PrepareJobs uploads the code of jobs and arranges for their environments, as far as necessary. A job
// in a shared directory gets the user's active Python environment instead.
func (p *Preparer) PrepareJobs(ctx context.Context, specs ...*pb.JobSpec) error {
	p.inspected, p.projects = map[string]*pb.InspectWorkdirResponse{}, map[string]*localProject{}
	p.sharedGitStates = map[string]gitState{}
	p.roles = map[*pb.RoleSpec]preparedRole{}
	p.snapshots = map[*pb.RoleSpec]*localProject{}
	p.contentDigests = map[contentSource][]byte{}
	p.requests = map[*pb.JobSpec][]byte{}
	p.Digests = RequestDigests{}
	for i, spec := range specs {
		spec.Queue = cmp.Or(spec.Queue, p.Cluster.ContextQueue())
		request, err := p.describeRequest(spec)
		if err != nil {
			return err
		}
		p.requests[spec] = request
		PassUmask(spec) // after describeRequest, so that a retry can have another umask
		if err := p.checkBeforeImport(ctx, spec, len(specs) > 1); err != nil {
			if p.LocateError != nil {
				return p.LocateError(err, i)
			}
			return err
		}
		if err := p.prepareRun(ctx, spec); err != nil {
			return err
		}
		if !p.DryRun {
			p.Digests[spec] = p.digestRequest(ctx, spec)
		}
	}
	return nil
}

// PassUmask gives a job's tasks the umask of this process, also if spec comes from an earlier job.
func PassUmask(spec *pb.JobSpec) {
	var umask string
	if processUmask != taskconventions.DefaultUmask {
		umask = taskconventions.FormatUmask(processUmask)
	}
	for _, role := range subjobs.Roles(spec) {
		role.Umask = umask
	}
}

func (p *Preparer) checkBeforeImport(ctx context.Context, spec *pb.JobSpec, inPipeline bool) error {
	if len(p.Sources.Imports) == 0 {
		return nil
	}
	if slices.ContainsFunc(spec.Roles, func(r *pb.RoleSpec) bool { return len(r.Inputs) > 0 }) {
		p.ResolveQueue(ctx, spec)
	}
	return p.InputResolver().CheckBeforeImport(ctx, spec, p.Sources.Imports, jobinput.Submission{InPipeline: inPipeline, HasRequestID: p.HasRequestID})
}

// prepareRun prepares a job and then the jobs that are defined inside it. An inner job cannot depend on
// a build job, so the command waits for every environment that an inner job uses.
func (p *Preparer) prepareRun(ctx context.Context, spec *pb.JobSpec) error {
	defer func(wait bool) { p.WaitForBuilds = wait }(p.WaitForBuilds)
	for _, role := range subjobs.Roles(spec) {
		p.WaitForBuilds = p.WaitForBuilds || p.Sources.Projects[role].InheritsEnvironment(role)
	}
	if err := p.prepareJob(ctx, spec, false); err != nil {
		return err
	}
	p.WaitForBuilds = true
	for _, inner := range subjobs.All(spec) {
		p.ResolveQueue(ctx, spec)
		derived := subjobs.Derive(spec, inner)
		inherited := derived.Placement.GetWhere()
		if err := p.prepareJob(ctx, derived, true); err != nil {
			return err
		}
		if derived.Placement.GetWhere() != inherited { // a platform is now required
			inner.Placement = derived.Placement
		}
	}
	return nil
}

// prepareJob prepares the roles of one job. isInner is true for a job that is defined inside another.
func (p *Preparer) prepareJob(ctx context.Context, spec *pb.JobSpec, isInner bool) error {
	if spec.Service != nil || slices.ContainsFunc(spec.Roles, func(r *pb.RoleSpec) bool { return len(r.Inputs) > 0 }) {
		p.ResolveQueue(ctx, spec)
	}
	if err := p.PrepareInputs(ctx, spec); err != nil {
		return p.Cluster.Diagnose(err)
	}
	p.warnOnce(LiteralReferenceWarnings(spec)...)
	var inPlace []*pb.RoleSpec
	platform := ""
	for _, role := range spec.Roles {
		prepare := p.prepareRole
		if p.Sources.Projects[role].InheritsFrom != nil {
			prepare = p.prepareInheritingRole
		}
		nodes, usesLocalEnv, err := prepare(ctx, spec, role)
		if err != nil {
			return p.Cluster.Diagnose(err)
		}
		p.roles[role] = preparedRole{nodes, usesLocalEnv}
		p.labelSharedWorkdir(ctx, spec, role)
		if platform = cmp.Or(platform, nodes.GetPlatform()); usesLocalEnv {
			inPlace = append(inPlace, role)
		}
	}
	if platform != "" {
		jobspec.RequirePlatform(spec, platform)
	}
	// A service that is defined by a file must not depend on who updates it.
	if !p.Sources.NoEnvironment && (!p.Sources.FromFile || isInner || spec.Kind != pb.JobKind_JOB_KIND_SERVICE) {
		if note := DetectPythonEnv(p.Terminal.LookupEnv).ApplyToSpec(&pb.JobSpec{Roles: inPlace}); note != "" && !isInner {
			p.Notes = append(p.Notes, note+"; to disable this, use --no-environment")
		}
	}
	for _, role := range spec.Roles {
		p.warnAboutUninstalledDependencies(role)
	}
	return nil
}

// prepareRole prepares one role. usesLocalEnv is true if the role sees the user's own files.
func (p *Preparer) prepareRole(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec) (nodes *pb.InspectWorkdirResponse, usesLocalEnv bool, err error) {
	if p.Cluster.InTask {
		return p.prepareRoleInTask(ctx, spec, role)
	}
	local := p.Sources.Projects[role]
	onWindows := jobspec.IsWindowsPath(local.Dir) // no node can share the directory
	if onWindows && (local.Code == jobspec.CodeShared || role.Image != "" && local.Code != jobspec.CodeUpload) {
		return nil, false, cmdutil.InvalidInputf("the nodes cannot access %s, because it is a directory on a Windows machine", filepath.Clean(local.Dir)).
			Hint("use --code upload, or set the working directory to an absolute path on the nodes, such as /shared/project")
	}
	explicit := onWindows || local.Code == jobspec.CodeUpload || local.NamesDependencies()
	detect := local.Dir != "" && role.Image == "" && cmp.Or(local.Code, jobspec.CodeAuto) == jobspec.CodeAuto
	if !explicit && !detect {
		return nil, true, nil
	}
	if local.Dir != "" {
		local.Dir = filepath.Clean(local.Dir)
	}
	// A user can log in inside a task. The task's private directory is also HOME, and no other task sees it.
	_, isPrivate := p.currentTask(ctx).dir.Locate(local.Dir)
	if nodes, err = p.inspectNodes(ctx, spec, local.Dir, detect && !onWindows && !isPrivate); err != nil {
		return nil, false, err
	}
	upload := onWindows || isPrivate || local.Code == jobspec.CodeUpload || nodes.GetSharing() == pb.DirectorySharing_DIRECTORY_SHARING_NOT_SHARED
	if local.InheritsFrom != nil && detect && nodes.GetPlatform() != "" && jobspec.HasRelativeOutputs(role) {
		upload = true
	}
	if explicit && nodes.GetPlatform() == "" {
		return nil, false, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "no ready node that matches the job can run uploaded code").
			Hint("check the nodes with llmos nodes; a cluster with node pools needs one permanent node; after an upgrade of the servers and agents, run: llmos upgrade finish")
	}
	isUnshared := upload
	if upload {
		role.Workdir = ""
	}
	if home, _ := os.UserHomeDir(); local.Code != jobspec.CodeUpload && !isPrivate && (upload || explicit) && project.IsHomeOrAbove(local.Dir, cmp.Or(p.getenv("HOME"), home)) {
		if local.NamesProjectFiles() {
			return nil, false, cmdutil.InvalidInputf("cannot install dependencies from your home directory, because llmos does not upload that directory").
				Hint("move the project into a directory of its own, or omit --requirements, --extras and --dependency-groups")
		}
		if local.Dir = ""; upload {
			p.Notify("llmos does not upload your home directory, so the job runs in an empty directory; to send your code, submit from the project's directory")
		}
	}
	if upload = upload && local.Dir != ""; !upload && nodes.GetSharing() == pb.DirectorySharing_DIRECTORY_SHARING_SHARED {
		p.Notes = append(p.Notes, "the nodes share the working directory "+local.Dir+", so llmos uploads no code")
	}
	if !upload && !local.NamesDependencies() {
		return nodes, !isUnshared, nil
	}
	p.ResolveQueue(ctx, spec)
	return nodes, false, p.attachProject(ctx, &environmentRequest{spec: spec, role: role, nodes: nodes, setup: local.Setup}, local, upload)
}

// attachProject adds the project's code to a role if upload is true. It also adds an environment if the
// project has dependencies.
func (p *Preparer) attachProject(ctx context.Context, r *environmentRequest, local jobspec.Project, upload bool) error {
	if err := p.findDependencies(ctx, r, local, upload); err != nil {
		return err
	}
	if upload {
		if err := p.attachCode(ctx, r.spec, r.role, r.project); err != nil {
			return err
		}
	}
	if r.hasDependencies() {
		if err := p.attachEnvironment(ctx, r); err != nil {
			return err
		}
	}
	return recordRecipe(r.spec, r.role, r.recipe(local))
}

// findDependencies sets the project and the options of r. upload is true if the role gets a snapshot.
func (p *Preparer) findDependencies(ctx context.Context, r *environmentRequest, local jobspec.Project, upload bool) (err error) {
	req := project.Request{Dir: local.Dir, HasSetup: local.Setup != "", Scripts: []string{local.Setup}, MaxBytes: p.Sources.MaxCodeBytes}
	if _, isPrivate := p.currentTask(ctx).dir.Locate(local.Dir); isPrivate {
		req.Task = p.task.dir
	}
	uvArgs := uvArguments(r.role.Command)
	if local.Requirements != jobspec.NoRequirements && r.role.Image == "" {
		req.Requirements, req.Detect = local.Requirements, upload || local.SelectsPackages()
		req.Selection = selectionFlags(local, uvArgs)
	}
	if req.Detect {
		p.searched = append(p.searched, r.role)
	}
	for _, name := range slices.Sorted(maps.Keys(r.role.Env)) {
		if envspec.IsBuildVariable(name) {
			req.Scripts = append(req.Scripts, r.role.Env[name])
		}
	}
	if r.project, err = p.openProject(ctx, req); err != nil {
		return err
	}
	switch file := r.project.Requirements; {
	case project.IsUVProject(file):
		r.options.Selection = req.Selection
	case project.IsSetuptoolsProject(file) && len(local.Groups) == 0:
		r.options.Selection = selectionFlags(local, nil)
	case local.SelectsPackages():
		return cmdutil.InvalidInputf("cannot install extras or dependency groups from %s", cmp.Or(file, "a directory without a Python project")).
			Hint("extras need a pyproject.toml with the table [project], or a setup.py; dependency groups need a pyproject.toml; to choose the file, use --requirements")
	}
	r.options.RunsUV = len(uvArgs) > 0
	r.options.Subdir = r.project.Subdir
	return nil
}

// openProject lists a project once for all jobs of a command, and prints the notices about its dependencies.
func (p *Preparer) openProject(ctx context.Context, req project.Request) (*localProject, error) {
	key := fmt.Sprintf("%#v", req)
	if p.projects[key] != nil {
		return p.projects[key], nil
	}
	opened, err := project.Open(ctx, req)
	if err != nil {
		return nil, err
	}
	for _, notice := range opened.Notices {
		p.Notify("%s", notice)
	}
	p.projects[key] = &localProject{Project: opened, dir: req.Dir, uploaded: map[snapshotUpload]*pb.ArtifactRef{},
		gitState: sync.OnceValues(func() (string, bool) { return project.GitState(ctx, req.Dir) })}
	return p.projects[key], nil
}

// uvArguments returns the arguments of a command that starts with uv, or nil.
func uvArguments(command []string) []string {
	if len(command) == 3 && command[1] == "-c" {
		line, _, _ := strings.Cut(strings.TrimSpace(strings.ReplaceAll(command[2], "\\\n", " ")), "\n")
		command = strings.Fields(strings.TrimPrefix(line, "exec "))
	}
	if len(command) == 0 || path.Base(command[0]) != "uv" {
		return nil
	}
	return command[1:]
}

// selectionFlags returns uv's flags for the extras and groups that a job names, and for those in the
// arguments of its command. For a "uv run" elsewhere in a script, uv installs the packages in the task.
func selectionFlags(local jobspec.Project, uvArgs []string) (flags []string) {
	for _, name := range local.Extras {
		flags = append(flags, "--extra="+name)
	}
	for _, name := range local.Groups {
		flags = append(flags, "--group="+name)
	}
	// Only the shell knows what a quoted or expanded argument means.
	if run := envspec.ParseUVRun(uvArgs); !run.OtherProject && !strings.ContainsAny(strings.Join(run.Selection, ""), "$`'\"\\;&|") {
		flags = append(flags, run.Selection...)
	}
	slices.Sort(flags)
	return slices.Compact(flags)
}

// Notify prints a notice, or adds it to the notes of a dry run.
func (p *Preparer) Notify(format string, args ...any) {
	if text := display.SanitizeLine(fmt.Sprintf(format, args...)); p.DryRun {
		p.Notes = append(p.Notes, text)
	} else {
		p.Terminal.PrintNotice(text)
	}
}

// inspectNodes describes the nodes that could run a job. If probe is true, the result reports whether
// they share dir. The result is nil if the servers reject the request, and the job is then submitted unchanged.
func (p *Preparer) inspectNodes(ctx context.Context, spec *pb.JobSpec, dir string, probe bool) (*pb.InspectWorkdirResponse, error) {
	if p.Cluster.InTask {
		return p.currentTask(ctx).nodes(), nil
	}
	req := &pb.InspectWorkdirRequest{Queue: spec.Queue, Where: spec.GetPlacement().GetWhere(),
		Gpus: slices.ContainsFunc(spec.Roles, func(r *pb.RoleSpec) bool { return r.GetResources().GetGpus() > 0 })}
	key := fmt.Sprint(req, dir, probe)
	if resp, done := p.inspected[key]; done {
		return resp, nil
	}
	if probe {
		var remove func()
		req.Probe, remove = project.NewProbe(strings.ToValidUTF8(dir, string(utf8.RuneError)))
		defer remove()
	}
	ctx, cancel := context.WithTimeout(ctx, p.Timeout)
	defer cancel()
	resp, err := p.Cluster.InspectWorkdir(ctx, req)
	switch fault.Kind(err) {
	case pb.ErrorKind_ERROR_KIND_UNAVAILABLE, pb.ErrorKind_ERROR_KIND_TIMEOUT, pb.ErrorKind_ERROR_KIND_NOT_LEADER, pb.ErrorKind_ERROR_KIND_UNKNOWN:
		return nil, err
	case pb.ErrorKind_ERROR_KIND_DENIED, pb.ErrorKind_ERROR_KIND_NOT_FOUND:
		if !probe { // otherwise the submission reports the error, with its location
			return nil, err
		}
	}
	p.inspected[key] = resp
	return resp, nil
}

// ResolveQueue sets an empty spec.Queue to the user's default queue. A job that uploads files needs
// its queue before it is submitted.
func (p *Preparer) ResolveQueue(ctx context.Context, spec *pb.JobSpec) {
	if spec.Queue != "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, p.Timeout)
	defer cancel()
	spec.Queue, _ = p.Cluster.DefaultQueue(ctx) // the next request reports an error
}
