package cli

import (
	"cmp"
	"context"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/protobuf/encoding/protojson"

	"llmos/cmd/llmos/project"
	"llmos/cmd/llmos/submit"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobinput"
	"llmos/server/jobspec"
	"llmos/transport/chunk"
)

// This file holds the flags of a local project, and connects submit.Preparer to the CLI.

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

// setProject validates the project of a role, and records the project for PrepareJobs.
// defaultDir is uploaded if the user requests an upload and the role has no working directory.
func (s *specFlags) setProject(role *pb.RoleSpec, p jobspec.Project, defaultDir string) (errs jobspec.ErrorList) {
	if s.sources.Projects == nil {
		s.sources.Projects = map[*pb.RoleSpec]jobspec.Project{}
	}
	if p.InheritsFrom != nil { // the flags apply through the owner's role
		s.sources.Projects[role] = p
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
	s.sources.MaxCodeBytes = project.DefaultMaxBytes
	if s.project.codeLimit != "" {
		var err error
		if s.sources.MaxCodeBytes, err = jobspec.ParseBytes(s.project.codeLimit); err != nil {
			return jobspec.ErrorList{errorAtField(err, "roles[0].code_limit")}
		}
	}
	s.sources.Projects[role] = p
	return nil
}

// newJobPreparer returns the preparer for the jobs that flags has built. timeout limits one call.
func (a *app) newJobPreparer(s *session, flags *specFlags, timeout time.Duration) *submit.Preparer {
	return &submit.Preparer{
		Sources: &flags.sources,
		Timeout: timeout,
		Cluster: submit.Cluster{
			Client:          s.Client,
			InTask:          s.taskSocket != "",
			DescribeWorkdir: a.workdirDescriber(timeout),
			ContextQueue:    s.contextQueue,
			DefaultQueue:    s.defaultQueue,
			Diagnose:        s.diagnoseError,
			NewRequestID:    newRequestID,
		},
		Terminal: submit.Terminal{
			LookupEnv:     a.lookupEnv,
			PrintNotice:   func(text string) { a.eprintf("%s\n", text) },
			PrintWarnings: a.printWarnings,
			FollowBuild:   func(ctx context.Context, id string) (*pb.Job, error) { return a.followBuild(ctx, s, id) },
			NewUpload:     func() submit.Upload { return a.newUpload(s) },
			NewImportReporter: func(printLine func(string)) (jobinput.Reporter, func()) {
				bar := a.newTransferProgressBar()
				return &importReporter{bar: bar, print: printLine}, bar.clear
			},
		},
	}
}

func (a *app) newUpload(s *session) submit.Upload {
	bar := a.newTransferProgressBar()
	return submit.Upload{
		CountRead:     bar.readCounter(),
		ClearProgress: bar.clear,
		Send: func(ctx context.Context, dir string, files *chunk.LocalFiles, req *pb.PublishArtifactRequest) (int64, error) {
			return sendLocalFiles(ctx, s, dir, files, req, bar)
		},
	}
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
			p := a.newJobPreparer(s, &r.spec, r.conn.timeout)
			if p.Cluster.InTask {
				dir = p.PlaceFunction(cmd.Context(), role, dir)
			} else {
				spec.May = []string{jobspec.PermissionSubmit}
			}
			r.spec.sources.NoEnvironment = true
			r.spec.setProject(role, jobspec.Project{Dir: dir}, dir)
			p.WaitForBuilds = true
			if err := p.PrepareJobs(cmd.Context(), spec); err != nil {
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
