package submit

import (
	"fmt"
	"maps"
	"slices"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/lazyregexp"
)

// shellReferencePattern matches $NAME, ${NAME} and forms such as ${NAME:-default}.
var shellReferencePattern = lazyregexp.New(`\$(?:(\w+)|\{(\w+)[^${}]*\})`)

// LiteralReferenceWarnings returns a warning for each reference to a role's own environment variable
// that neither llmos nor a shell expands. The warnings contain no values, which may be secret.
func LiteralReferenceWarnings(spec *pb.JobSpec) []string {
	var f referenceFinder
	for i, role := range spec.Roles {
		f.role = role
		f.checkCommand("the command", role.Command)
		f.checkCommand("args", append([]string{"sh"}, role.Args...)) // the entry point may be a shell
		for _, name := range slices.Sorted(maps.Keys(role.Env)) {
			value := role.Env[name]
			if name == "PATH" {
				value = taskconventions.ExpandPathVar(value, "")
			}
			f.check("env."+name, value)
		}
		f.check("workdir", role.Workdir)
		f.check("checkpoint.path", spec.Checkpoint.GetPath())
		f.check("store", spec.Store)
		for _, in := range role.Inputs {
			f.check("inputs", in.Path)
		}
		for _, out := range role.Outputs {
			f.check("outputs", out.Path)
		}
		for _, m := range role.Mounts {
			f.check("mounts", m.Source+":"+m.Target)
		}
		if s := spec.Service; s != nil && i == 0 {
			for _, probe := range []*pb.Probe{s.Startup, s.Readiness, s.Liveness} {
				f.check("service.health", probe.GetHttpPath())
				f.checkCommand("service.health", probe.GetCommand())
			}
		}
	}
	return f.warnings
}

// referenceFinder collects the warnings about references to the variables of role.
type referenceFinder struct {
	role     *pb.RoleSpec
	warnings []string
}

func (f *referenceFinder) check(field, text string) {
	f.addWarnings(field, text, "write the value instead")
}

func (f *referenceFinder) checkCommand(field string, command []string) {
	scripts := taskconventions.ShellScriptIndexes(command)
	for i, arg := range command {
		if !slices.Contains(scripts, i) {
			f.addWarnings(field, arg, "write the value instead, or run the command with sh -c")
		}
	}
}

func (f *referenceFinder) addWarnings(field, text, fix string) {
	for _, match := range shellReferencePattern().FindAllStringSubmatch(text, -1) {
		name, reference := match[1], match[0]
		if name == "" {
			name = match[2]
			reference = "${" + name + "}"
		}
		_, isVariable := f.role.Env[name]
		isSecret := slices.ContainsFunc(f.role.Secrets, func(s *pb.SecretUse) bool { return s.Env && s.Name == name })
		if !isVariable && !isSecret {
			continue
		}
		advice := fix
		switch {
		case isSecret:
			advice = "read the variable in your program or in a shell command"
		case field == "env.PATH" && name == "PATH":
			advice = "write exactly ${PATH} to extend the default"
		}
		warning := fmt.Sprintf("%s in %s stays literal, because llmos does not expand the job's own environment variables; %s",
			reference, field, advice)
		if !slices.Contains(f.warnings, warning) {
			f.warnings = append(f.warnings, warning)
		}
	}
}
