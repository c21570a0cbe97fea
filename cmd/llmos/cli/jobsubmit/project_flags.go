package jobsubmit

import (
	"cmp"
	"path/filepath"

	"github.com/spf13/pflag"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/project"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// projectFlags holds the flags that override a job's jobspec.Project.
type projectFlags struct {
	Code, codeLimit, Requirements, setup string
	extras, groups                       []string
}

// ProjectFlagNames lists the flags for a job's code and dependencies.
var ProjectFlagNames = []string{"code", "code-limit", "requirements", "extras", "dependency-groups", "setup"}

func (p *projectFlags) addFlags(f *pflag.FlagSet) {
	f.StringVar(&p.Code, "code", "", "choose how tasks get the working directory: `MODE` is upload, shared, or auto to upload unless the nodes share the directory (default: auto)")
	f.StringVar(&p.codeLimit, "code-limit", "", "upload at most `SIZE` of code (default: 1Gi)")
	f.StringVar(&p.Requirements, "requirements", "", "install the Python dependencies in `FILE`, or none (default: uv.lock, pyproject.toml, requirements.txt or setup.py of uploaded code)")
	f.StringSliceVar(&p.extras, "extras", nil, "also install the project's extras with these comma-separated `NAMES`")
	f.StringSliceVar(&p.groups, "dependency-groups", nil, "also install the project's dependency groups with these comma-separated `NAMES`")
	f.StringVar(&p.setup, "setup", "", "run the shell `SCRIPT` once to install further dependencies into $LLMOS_ENV, and cache the result")
}

// applyTo returns local with the values of the flags.
func (p *projectFlags) applyTo(local jobspec.Project) jobspec.Project {
	local.Code = cmp.Or(jobspec.CodeMode(p.Code), local.Code)
	local.Requirements = cmp.Or(filepath.ToSlash(p.Requirements), local.Requirements)
	local.Setup = cmp.Or(p.setup, local.Setup)
	if len(p.extras) > 0 {
		local.Extras = p.extras
	}
	if len(p.groups) > 0 {
		local.Groups = p.groups
	}
	return local
}

// SetProject validates the project of a role, and records the project for PrepareJobs.
// defaultDir is uploaded if the user requests an upload and the role has no working directory.
func (s *SpecFlags) SetProject(role *pb.RoleSpec, p jobspec.Project, defaultDir string) (errs jobspec.ErrorList) {
	if s.Sources.Projects == nil {
		s.Sources.Projects = map[*pb.RoleSpec]jobspec.Project{}
	}
	if p.InheritsFrom != nil { // the flags apply through the owner's role
		s.Sources.Projects[role] = p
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
	s.Sources.MaxCodeBytes = project.DefaultMaxBytes
	if s.Project.codeLimit != "" {
		var err error
		if s.Sources.MaxCodeBytes, err = jobspec.ParseBytes(s.Project.codeLimit); err != nil {
			return jobspec.ErrorList{clibase.ErrorAtField(err, "roles[0].code_limit")}
		}
	}
	s.Sources.Projects[role] = p
	return nil
}
