package cli

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"llmos/cmd/llmos/project"
	"llmos/cmd/llmos/submit"
	"llmos/proto/fault"
	"llmos/proto/humanize"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/jobspec"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
)

// This file sends a job's code with the job if the nodes do not share the working directory.

// Job labels that record the git state of uploaded code.
const (
	gitCommitLabel = "git-commit"
	gitDirtyLabel  = "git-dirty"
)

// projectFlags holds the flags that override a job's jobspec.Project.
type projectFlags struct{ code, codeLimit, requirements, setup string }

var projectFlagNames = []string{"code", "code-limit", "requirements", "setup"}

func (p *projectFlags) addFlags(f *pflag.FlagSet) {
	f.StringVar(&p.code, "code", "", "choose how tasks get the working directory: `MODE` is upload, shared, or auto to upload unless the nodes share the directory (default: auto)")
	f.StringVar(&p.codeLimit, "code-limit", "", "upload at most `SIZE` of code (default: 1Gi)")
	f.StringVar(&p.requirements, "requirements", "", "install the Python dependencies in `FILE`, or none (default: uv.lock, pyproject.toml or requirements.txt of uploaded code)")
	f.StringVar(&p.setup, "setup", "", "run the shell `SCRIPT` once to install further dependencies into $LLMOS_ENV, and cache the result")
}

// setProject applies the flags to the project of a role, and records the result for prepareJobs.
// defaultDir is uploaded if the user requests an upload and the role has no working directory.
func (s *specFlags) setProject(role *pb.RoleSpec, p jobspec.Project, defaultDir string) (errs jobspec.ErrorList) {
	p.Code = cmp.Or(jobspec.CodeMode(s.project.code), p.Code)
	p.Requirements, p.Setup = cmp.Or(filepath.ToSlash(s.project.requirements), p.Requirements), cmp.Or(s.project.setup, p.Setup)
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
	if s.projects == nil {
		s.projects = map[*pb.RoleSpec]jobspec.Project{}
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
	// waitForBuilds makes each job ready to start, instead of dependent on a build job.
	waitForBuilds bool

	notes     []string
	inspected map[string]*pb.InspectWorkdirResponse // by request, without the probe
	uploaded  map[[2]string]*uploadedCode           // by queue and directory
	imported  map[string]*pb.ArtifactRef            // by request
}

type uploadedCode struct {
	ref    *pb.ArtifactRef
	commit string
	dirty  bool
}

func (a *app) newJobPreparer(s *session, r *runFlags, waitForBuilds bool) *jobPreparer {
	return &jobPreparer{a: a, s: s, flags: &r.spec, timeout: r.conn.timeout, waitForBuilds: waitForBuilds}
}

// prepareJobs uploads the code of jobs and arranges for their environments, as far as necessary. A job
// in a shared directory gets the user's active Python environment instead.
func (p *jobPreparer) prepareJobs(ctx context.Context, specs ...*pb.JobSpec) error {
	p.inspected, p.uploaded = map[string]*pb.InspectWorkdirResponse{}, map[[2]string]*uploadedCode{}
	for _, spec := range specs {
		if err := p.prepareInputs(ctx, spec); err != nil {
			return p.s.diagnoseError(err)
		}
		var inPlace []*pb.RoleSpec
		platform := ""
		for _, role := range spec.Roles {
			nodes, usesLocalEnv, err := p.prepareRole(ctx, spec, role)
			if err != nil {
				return p.s.diagnoseError(err)
			}
			if platform = cmp.Or(platform, nodes.GetPlatform()); usesLocalEnv {
				inPlace = append(inPlace, role)
			}
		}
		if platform != "" {
			jobspec.RequirePlatform(spec, platform)
		}
		// A service that is defined by a file must not depend on who updates it.
		if !p.flags.noEnvironment && (!p.flags.fromFile || spec.Kind != pb.JobKind_JOB_KIND_SERVICE) {
			if note := submit.DetectPythonEnv(p.a.lookupEnv).ApplyToSpec(&pb.JobSpec{Roles: inPlace}); note != "" {
				p.notes = append(p.notes, note+"; to disable this, use --no-environment")
			}
		}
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
	if explicit && nodes.GetPlatform() == "" {
		return nil, false, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "no ready node that matches the job can run uploaded code").
			Hint("check the nodes with llmos nodes; after an upgrade of the servers and agents, run: llmos upgrade finish")
	}
	if upload {
		role.Workdir = ""
	}
	if home, _ := os.UserHomeDir(); local.Code != jobspec.CodeUpload && (upload || explicit) && project.IsHomeOrAbove(local.Dir, cmp.Or(p.a.getenv("HOME"), home)) {
		if local.Dir = ""; upload {
			p.notify("llmos does not upload your home directory, so the job runs in an empty directory; to send your code, submit from the project's directory")
		}
	}
	if upload && local.Dir != "" {
		if err := p.attachCode(ctx, spec, role, local.Dir); err != nil {
			return nil, false, err
		}
		if local.Requirements == "" && role.Image == "" {
			local.Requirements = project.DetectRequirements(local.Dir)
		}
	} else if nodes.GetSharing() == pb.DirectorySharing_DIRECTORY_SHARING_SHARED {
		p.notes = append(p.notes, "the nodes share the working directory "+local.Dir+", so llmos uploads no code")
	}
	if !local.NamesDependencies() {
		return nodes, !upload, nil
	}
	if local.Requirements == jobspec.NoRequirements {
		local.Requirements = ""
	}
	return nodes, false, p.attachEnvironment(ctx, spec, role, local, nodes)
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

// attachCode makes a snapshot of dir the working directory of a role.
func (p *jobPreparer) attachCode(ctx context.Context, spec *pb.JobSpec, role *pb.RoleSpec, dir string) error {
	code, err := p.uploadCode(ctx, spec, dir)
	if err != nil {
		return err
	}
	if p.dryRun {
		role.Workdir = "/" // keeps a relative program path valid
		if role.Image != "" {
			role.Workdir = ""
		}
		return nil
	}
	role.Inputs = append(role.Inputs, &pb.InputSpec{Artifact: code.ref, Path: ".llmos-code", Use: pb.InputUse_INPUT_USE_CODE})
	if code.commit != "" {
		if spec.Labels == nil {
			spec.Labels = map[string]string{}
		}
		spec.Labels[gitCommitLabel], spec.Labels[gitDirtyLabel] = code.commit, strconv.FormatBool(code.dirty)
	}
	return nil
}

// uploadCode stores a snapshot of dir in the job's queue.
func (p *jobPreparer) uploadCode(ctx context.Context, spec *pb.JobSpec, dir string) (*uploadedCode, error) {
	queue := cmp.Or(spec.Queue, defaultQueueName)
	if code := p.uploaded[[2]string{queue, dir}]; code != nil {
		return code, nil
	}
	snapshot, err := project.List(ctx, dir, project.Options{MaxBytes: p.flags.maxCodeBytes})
	if err != nil {
		return nil, err
	}
	for _, notice := range snapshot.Notices() {
		p.notify("%s", notice)
	}
	code, size := &uploadedCode{}, humanize.Plural(snapshot.Files, "file")+", "+humanize.CompactBytes(snapshot.Bytes)
	p.uploaded[[2]string{queue, dir}] = code
	if p.dryRun {
		p.notify("llmos would upload the working directory %s (%s)", dir, size)
		return code, nil
	}
	gitDone := make(chan struct{})
	go func() { defer close(gitDone); code.commit, code.dirty = project.GitState(ctx, dir) }()
	defer func() { <-gitDone }()
	bar := p.a.newTransferProgressBar()
	defer bar.clear()
	files, err := chunk.HashEditedListing(ctx, snapshot.Listing, bar.readCounter())
	if err != nil {
		return nil, clienttransfer.WrapPushError(dir, err)
	}
	req := &pb.PublishArtifactRequest{Name: snapshotArtifactName(queue, dir), AsQueue: queue, Queue: queue, KeepMs: taskconventions.SnapshotRetention.Milliseconds()}
	sent, err := sendLocalFiles(ctx, p.s, dir, files, req, bar)
	if err != nil {
		return nil, err
	}
	callCtx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	resp, err := p.s.PublishArtifact(callCtx, req)
	if err != nil {
		return nil, err
	}
	bar.clear()
	p.notify("uploaded the working directory (%s; sent %s)", size, humanize.CompactBytes(sent))
	code.ref = &pb.ArtifactRef{Name: req.Name, Version: resp.Version, ManifestSha256: req.ManifestSha256}
	return code, nil
}

// snapshotArtifactName returns the artifact for the snapshots of one directory on this machine.
func snapshotArtifactName(queue, dir string) string {
	const maxBaseBytes, hashBytes = 24, 4
	host, _ := os.Hostname()
	sum := sha256.Sum256([]byte(host + "\x00" + dir))
	base := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' || r == '-' || r == '_' {
			return r
		}
		return -1
	}, strings.ToLower(filepath.Base(dir)))
	base = cmp.Or(strings.Trim(base[:min(len(base), maxBaseBytes)], "-"), "project")
	return fmt.Sprintf("%s/code/%s-%x", queue, base, sum[:hashBytes])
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
			return a.printJSON(spec)
		}}
	r.conn.addFlags(cmd)
	cmd.Flags().StringVar(&queue, "queue", "", "prepare the project for jobs in `QUEUE`")
	cmd.Flags().Int32Var(&gpus, "gpus", 0, "prepare the project for tasks with `N` GPUs")
	return cmd
}
