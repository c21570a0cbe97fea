package cli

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
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/protobuf/encoding/protojson"

	"llmos/agent/envspec"
	"llmos/cmd/llmos/project"
	"llmos/cmd/llmos/submit"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/server/jobinput"
	"llmos/server/jobspec"
)

// This file decides which parts of the local project a job needs: its code if the nodes do not share the
// working directory, and its environment.

// projectFlags holds the flags that override a job's jobspec.Project.
type projectFlags struct {
	code, codeLimit, requirements, setup string
	extras, groups                       []string
}

var projectFlagNames = []string{"code", "code-limit", "requirements", "extras", "dependency-groups", "setup"}

func (p *projectFlags) addFlags(f *pflag.FlagSet) {
	f.StringVar(&p.code, "code", "", "choose how tasks get the working directory: `MODE` is upload, shared, or auto to upload unless the nodes share the directory (default: auto)")
	f.StringVar(&p.codeLimit, "code-limit", "", "upload at most `SIZE` of code (default: 1Gi)")
	f.StringVar(&p.requirements, "requirements", "", "install the Python dependencies in `FILE`, or none (default: uv.lock, pyproject.toml, requirements.txt or setup.py of uploaded code)")
	f.StringSliceVar(&p.extras, "extras", nil, "also install the project's extras with these comma-separated `NAMES`")
	f.StringSliceVar(&p.groups, "dependency-groups", nil, "also install the project's dependency groups with these comma-separated `NAMES`")
	f.StringVar(&p.setup, "setup", "", "run the shell `SCRIPT` once to install further dependencies into $LLMOS_ENV, and cache the result")
}

// applyTo returns local with the values of the flags.
func (p *projectFlags) applyTo(local jobspec.Project) jobspec.Project {
	local.Code = cmp.Or(jobspec.CodeMode(p.code), local.Code)
	local.Requirements = cmp.Or(filepath.ToSlash(p.requirements), local.Requirements)
	local.Setup = cmp.Or(p.setup, local.Setup)
	if len(p.extras) > 0 {
		local.Extras = p.extras
	}
	if len(p.groups) > 0 {
		local.Groups = p.groups
	}
	return local
}

// setProject validates the project of a role, and records the project for prepareJobs.
// defaultDir is uploaded if the user requests an upload and the role has no working directory.
func (s *specFlags) setProject(role *pb.RoleSpec, p jobspec.Project, defaultDir string) (errs jobspec.ErrorList) {
	if s.projects == nil {
		s.projects = map[*pb.RoleSpec]jobspec.Project{}
	}
	if p.InheritsFrom != nil { // the flags apply through the owner's role
		s.projects[role] = p
		return nil
	}
	if p.Code == jobspec.CodeUpload && p.Dir == "" && role.Workdir == "" {
		p.Dir = defaultDir
	}
	if f := p.Check(role); f != nil {
		return jobspec.ErrorList{f.At("roles[0]."+f.Fault.Field, 0)}
	}
	if p.Code == jobspec.CodeUpload {
		p.ApplyWorkdir(role)
	}
	s.maxCodeBytes = project.DefaultMaxBytes
	if s.project.codeLimit != "" {
		var err error
		if s.maxCodeBytes, err = jobspec.ParseBytes(s.project.codeLimit); err != nil {
			return jobspec.ErrorList{errorAtField(err, "roles[0].code_limit")}
		}
	}
	s.projects[role] = p
	return nil
}

// jobPreparer turns the local projects of jobs into inputs.
type jobPreparer struct {
	a       *app
	s       *session
	flags   *specFlags
	timeout time.Duration // of one call
	// dryRun only describes the decisions in notes, and uploads nothing.
	dryRun bool
	// listsAllFiles makes a dry run name every file, however many there are.
	listsAllFiles bool
	// waitForBuilds makes each job ready to start, instead of dependent on a build job.
	waitForBuilds bool

	notes     []string
	warnings  []string                              // already printed
	inspected map[string]*pb.InspectWorkdirResponse // by request, without the probe
	projects  map[string]*localProject              // by request

	resolver  *jobinput.Resolver // see inputResolver
	importBar *transferProgressBar

	sharedGitStates map[string]gitState // by directory
	roles           map[*pb.RoleSpec]preparedRole
	searched        []*pb.RoleSpec // roles for which project.Open has chosen the dependency file
}

func (a *app) newJobPreparer(s *session, r *runFlags, waitForBuilds bool) *jobPreparer {
	return &jobPreparer{a: a, s: s, flags: &r.spec, timeout: r.conn.timeout, waitForBuilds: waitForBuilds}
}

// prepareJobs uploads the code of jobs and arranges for their environments, as far as necessary. A job
// in a shared directory gets the user's active Python environment instead.
func (p *jobPreparer) prepareJobs(ctx context.Context, specs ...*pb.JobSpec) error {
	p.inspected, p.projects = map[string]*pb.InspectWorkdirResponse{}, map[string]*localProject{}
	p.sharedGitStates = map[string]gitState{}
	p.roles = map[*pb.RoleSpec]preparedRole{}
	for _, spec := range specs {
		spec.Queue = cmp.Or(spec.Queue, p.s.contextQueue())
		if err := p.prepareRun(ctx, spec); err != nil {
			return err
		}
	}
	return nil
}

// prepareRun prepares a job and then the jobs that are defined inside it. An inner job cannot depend on
// a build job, so the command waits for every environment that an inner job uses.
func (p *jobPreparer) prepareRun(ctx context.Context, spec *pb.JobSpec) error {
	defer func(wait bool) { p.waitForBuilds = wait }(p.waitForBuilds)
	for _, role := range subjobs.Roles(spec) {
		p.waitForBuilds = p.waitForBuilds || p.flags.projects[role].InheritsEnvironment(role)
	}
	if err := p.prepareJob(ctx, spec, false); err != nil {
		return err
	}
	p.waitForBuilds = true
	for _, inner := range subjobs.All(spec) {
		p.resolveQueue(ctx, spec)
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
func (p *jobPreparer) prepareJob(ctx context.Context, spec *pb.JobSpec, isInner bool) error {
	if spec.Service != nil || slices.ContainsFunc(spec.Roles, func(r *pb.RoleSpec) bool { return len(r.Inputs) > 0 }) {
		p.resolveQueue(ctx, spec)
	}
	if err := p.prepareInputs(ctx, spec); err != nil {
		return p.s.diagnoseError(err)
	}
	p.warnOnce(submit.LiteralReferenceWarnings(spec)...)
	var inPlace []*pb.RoleSpec
	platform := ""
	for _, role := range spec.Roles {
		prepare := p.prepareRole
		if p.flags.projects[role].InheritsFrom != nil {
			prepare = p.prepareInheritingRole
		}
		nodes, usesLocalEnv, err := prepare(ctx, spec, role)
		if err != nil {
			return p.s.diagnoseError(err)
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
	if !p.flags.noEnvironment && (!p.flags.fromFile || isInner || spec.Kind != pb.JobKind_JOB_KIND_SERVICE) {
		if note := submit.DetectPythonEnv(p.a.lookupEnv).ApplyToSpec(&pb.JobSpec{Roles: inPlace}); note != "" && !isInner {
			p.notes = append(p.notes, note+"; to disable this, use --no-environment")
		}
	}
	for _, role := range spec.Roles {
		p.warnAboutUninstalledDependencies(role)
	}
	return nil
}

// prepareRole prepares one role. usesLocalEnv is true if the role sees the user's own files.
func (p *jobPreparer) prepareRole(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec) (nodes *pb.InspectWorkdirResponse, usesLocalEnv bool, err error) {
	local := p.flags.projects[role]
	onWindows := jobspec.IsWindowsPath(local.Dir) // no node can share the directory
	if onWindows && (local.Code == jobspec.CodeShared || role.Image != "" && local.Code != jobspec.CodeUpload) {
		return nil, false, invalidInputf("the nodes cannot access %s, because it is a directory on a Windows machine", filepath.Clean(local.Dir)).
			Hint("use --code upload, or set the working directory to an absolute path on the nodes, such as /shared/project")
	}
	explicit := onWindows || local.Code == jobspec.CodeUpload || local.NamesDependencies()
	detect := local.Dir != "" && role.Image == "" && cmp.Or(local.Code, jobspec.CodeAuto) == jobspec.CodeAuto
	switch {
	case p.s.taskSocket != "" && explicit:
		return nil, false, invalidInputf("a task cannot upload code or build an environment").Hint("omit code, requirements and setup; the new job inherits the code and the environment of this task")
	case p.s.taskSocket != "", !explicit && !detect:
		return nil, true, nil
	}
	if local.Dir != "" {
		local.Dir = filepath.Clean(local.Dir)
	}
	if nodes, err = p.inspectNodes(ctx, spec, local.Dir, detect && !onWindows); err != nil {
		return nil, false, err
	}
	upload := onWindows || local.Code == jobspec.CodeUpload || nodes.GetSharing() == pb.DirectorySharing_DIRECTORY_SHARING_NOT_SHARED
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
	if home, _ := os.UserHomeDir(); local.Code != jobspec.CodeUpload && (upload || explicit) && project.IsHomeOrAbove(local.Dir, cmp.Or(p.a.getenv("HOME"), home)) {
		if local.NamesProjectFiles() {
			return nil, false, invalidInputf("cannot install dependencies from your home directory, because llmos does not upload that directory").
				Hint("move the project into a directory of its own, or omit --requirements, --extras and --dependency-groups")
		}
		if local.Dir = ""; upload {
			p.notify("llmos does not upload your home directory, so the job runs in an empty directory; to send your code, submit from the project's directory")
		}
	}
	if upload = upload && local.Dir != ""; !upload && nodes.GetSharing() == pb.DirectorySharing_DIRECTORY_SHARING_SHARED {
		p.notes = append(p.notes, "the nodes share the working directory "+local.Dir+", so llmos uploads no code")
	}
	if !upload && !local.NamesDependencies() {
		return nodes, !isUnshared, nil
	}
	p.resolveQueue(ctx, spec)
	return nodes, false, p.attachProject(ctx, &environmentRequest{spec: spec, role: role, nodes: nodes, setup: local.Setup}, local, upload)
}

// attachProject adds the project's code to a role if upload is true. It also adds an environment if the
// project has dependencies.
func (p *jobPreparer) attachProject(ctx context.Context, r *environmentRequest, local jobspec.Project, upload bool) (err error) {
	req := project.Request{Dir: local.Dir, HasSetup: local.Setup != "", Scripts: []string{local.Setup}, MaxBytes: p.flags.maxCodeBytes}
	uvArgs := uvArguments(r.role.Command)
	if local.Requirements != jobspec.NoRequirements && r.role.Image == "" {
		req.Requirements, req.Detect = local.Requirements, upload || local.SelectsPackages()
		req.Selection = selectionFlags(local, uvArgs)
	}
	if req.Detect {
		p.searched = append(p.searched, r.role)
	}
	for _, name := range slices.Sorted(maps.Keys(r.role.Env)) {
		if isBuildVariable(name) {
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
		return invalidInputf("cannot install extras or dependency groups from %s", cmp.Or(file, "a directory without a Python project")).
			Hint("extras need a pyproject.toml with the table [project], or a setup.py; dependency groups need a pyproject.toml; to choose the file, use --requirements")
	}
	r.options.RunsUV = len(uvArgs) > 0
	if r.options.Subdir = r.project.Subdir; upload {
		err = p.attachCode(ctx, r.spec, r.role, r.project)
	}
	if err != nil || r.project.Requirements == "" && local.Setup == "" {
		return err
	}
	return p.attachEnvironment(ctx, r)
}

// openProject lists a project once for all jobs of a command, and prints the notices about its dependencies.
func (p *jobPreparer) openProject(ctx context.Context, req project.Request) (*localProject, error) {
	key := fmt.Sprintf("%#v", req)
	if p.projects[key] != nil {
		return p.projects[key], nil
	}
	opened, err := project.Open(ctx, req)
	if err != nil {
		return nil, err
	}
	for _, notice := range opened.Notices {
		p.notify("%s", notice)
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

// notify prints a notice, or adds it to the notes of a dry run.
func (p *jobPreparer) notify(format string, args ...any) {
	if text := sanitizeLine(fmt.Sprintf(format, args...)); p.dryRun {
		p.notes = append(p.notes, text)
	} else {
		p.a.eprintf("%s\n", text)
	}
}

// inspectNodes describes the nodes that could run a job. If probe is true, the result reports whether
// they share dir. The result is nil if the servers cannot answer, and the job is then submitted unchanged.
func (p *jobPreparer) inspectNodes(ctx context.Context, spec *pb.JobSpec, dir string, probe bool) (*pb.InspectWorkdirResponse, error) {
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
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	resp, err := p.s.InspectWorkdir(ctx, req)
	switch fault.Kind(err) {
	case pb.ErrorKind_ERROR_KIND_UNAVAILABLE, pb.ErrorKind_ERROR_KIND_TIMEOUT, pb.ErrorKind_ERROR_KIND_NOT_LEADER, pb.ErrorKind_ERROR_KIND_UNKNOWN:
		return nil, err
	case pb.ErrorKind_ERROR_KIND_DENIED, pb.ErrorKind_ERROR_KIND_NOT_FOUND:
		if !probe { // otherwise the submission reports the error, with its location
			return nil, err
		}
	}
	p.inspected[key] = resp // an older server does not know the call
	return resp, nil
}

// prepareProjectCommand returns the command with which the Python SDK sends its working directory with a
// function. The SDK submits the function itself, through the HTTP API.
func (a *app) prepareProjectCommand() *cobra.Command {
	r := &runFlags{}
	var queue string
	var gpus int32
	cmd := &cobra.Command{Use: "prepare-project", Short: "Upload the working directory if necessary (used internally by the Python SDK)", Hidden: true,
		Example: "  llmos prepare-project --queue vision", Args: requireArgCount(0, 0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			dir, err := a.getwd()
			if err != nil {
				return err
			}
			s, err := a.openSession(cmd.Context(), &r.conn)
			if err != nil {
				return err
			}
			defer s.close()
			role := &pb.RoleSpec{Workdir: dir, Resources: &pb.Resources{Gpus: gpus}}
			spec := &pb.JobSpec{Queue: queue, Priority: jobspec.DefaultPriority, Roles: []*pb.RoleSpec{role}}
			r.spec.noEnvironment = true
			r.spec.setProject(role, jobspec.Project{Dir: dir}, dir)
			if err := a.newJobPreparer(s, r, true).prepareJobs(cmd.Context(), spec); err != nil {
				return err
			}
			raw, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(spec)
			// Released SDKs copy the last word of an input's use into a job file, where the default is "data".
			a.printData("%s\n", strings.ReplaceAll(string(raw), `"INPUT_USE_UNSPECIFIED"`, `"INPUT_USE_DATA"`))
			return err
		}}
	r.conn.addFlags(cmd)
	cmd.Flags().StringVar(&queue, "queue", "", "prepare the project for jobs in `QUEUE`")
	cmd.Flags().Int32Var(&gpus, "gpus", 0, "prepare the project for tasks with `N` GPUs")
	return cmd
}
