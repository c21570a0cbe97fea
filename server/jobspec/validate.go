package jobspec

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
)

// validator collects the validation errors of a spec.
type validator struct {
	errs           ErrorList
	isOwnedService bool // the spec is an entry of services
}

func (vl *validator) addErrorf(field, format string, args ...any) *fault.Error {
	e := invalidf(format, args...).At(field, 0)
	vl.errs = append(vl.errs, e)
	return e
}

// hasTooManyErrors reports whether the validator must skip the remaining roles and services.
func (vl *validator) hasTooManyErrors() bool { return len(vl.errs) >= maxCollectedErrors }

// Validate checks an untrusted spec, including limits, names, environment variable names and signal
// names. A spec without a kind is a batch job. A returned error is an ErrorList. Field paths are
// those of a job file that lists its roles under "roles".
func Validate(spec *pb.JobSpec) error {
	c := &validator{}
	if spec == nil {
		c.addErrorf("", "the job spec is missing")
		return c.errs.errOrNil()
	}
	c.checkJob(spec)
	return c.errs.errOrNil()
}

func (vl *validator) checkJob(s *pb.JobSpec) {
	vl.checkJobName(s)
	if s.Kind < 0 || s.Kind > pb.JobKind_JOB_KIND_SERVICE {
		vl.addErrorf("kind", "job kind %d is not supported by this version", s.Kind).Hint("use batch or service")
	}
	if s.Queue != "" && !IsValidQueueName(s.Queue) {
		vl.addErrorf("queue", "invalid queue name %s", quoteInput(s.Queue)).Hint(nameHint)
	}
	vl.checkIntRange("priority", int64(s.Priority), 0, limits.Priority)
	vl.checkIntRange("retries", int64(s.Retries), 0, limits.Retries)
	vl.checkFailurePolicy(s)
	vl.checkNotify(s.Notify)
	vl.checkLabels(s.Labels)
	vl.checkFramework(s)
	vl.checkScheduling(s)
	vl.checkJobControl(s)
	vl.checkCheckpointAndResume(s)
	vl.checkPlacement(s.Placement)
	vl.checkRoles(s.Roles)
	vl.checkVolumes(s)
	vl.checkService(s)
	vl.checkOwnedServices(s)
	vl.checkEachCheckpoint(s)
	vl.checkTaskPermissions(s.May)
	if size := proto.Size(s); size > limits.StoredSpecBytes {
		vl.addErrorf("", "the job spec is %d bytes long; the limit is %d", size, limits.StoredSpecBytes).
			Hint("put large values in a file and pass its path")
	}
}

func (vl *validator) checkJobName(s *pb.JobSpec) {
	switch {
	case s.Name != "" && s.GenerateName != "":
		vl.addErrorf("generate_name", "name and generate_name cannot both be set").Hint("remove one of the two fields")
	case s.Name == "" && s.GenerateName == "":
		vl.addErrorf("name", "the job has no name").Hint("set name, or set generate_name if the name does not have to be unique")
	case s.Name != "" && !isValidName(s.Name):
		vl.addErrorf("name", "invalid job name %s", quoteInput(s.Name)).Hint(nameHint)
	case s.GenerateName != "" && !isValidName(s.GenerateName):
		vl.addErrorf("generate_name", "invalid job name %s", quoteInput(s.GenerateName)).Hint(nameHint)
	}
}

// checkTaskPermissions validates the "may" field, which grants extra API permissions to a job's
// tasks.
func (vl *validator) checkTaskPermissions(may []string) {
	for i, word := range may {
		if field := fmt.Sprintf("may[%d]", i); word != PermissionSubmit && word != taskconventions.PermissionManage {
			vl.addErrorf(field, "unknown task permission %s", quoteInput(word)).Hint("use submit or manage; to let tasks submit jobs, set may: [submit]")
		} else if slices.Contains(may[:i], word) {
			vl.addErrorf(field, "the permission is listed twice").Hint("use may: [%s]", word)
		}
	}
}

func (vl *validator) checkLabels(labels map[string]string) {
	if len(labels) > maxLabels {
		vl.addErrorf("labels", "the job has %d labels; the limit is %d", len(labels), maxLabels)
		return
	}
	for _, name := range sortedKeys(labels) {
		field := "labels." + name
		if !isValidLabelName(name) {
			vl.addErrorf(field, "invalid label name %s", quoteInput(name)).
				Hint("use at most %d letters, digits and . _ - /, and start with a letter or digit", limits.IDBytes)
		}
		vl.checkString(field, labels[name], limits.IDBytes)
	}
}

func (vl *validator) checkRoles(roles []*pb.RoleSpec) {
	if len(roles) == 0 {
		vl.addErrorf("roles", "the job has no command and no roles").Hint("add command: [program, argument], or a list of roles")
		return
	}
	if len(roles) > limits.Roles {
		vl.addErrorf("roles", "the job has %d roles; the limit is %d", len(roles), limits.Roles)
		return
	}
	seen := map[string]int{}
	tasks := int64(0)
	for i, r := range roles {
		if vl.hasTooManyErrors() {
			return
		}
		path := fmt.Sprintf("roles[%d]", i)
		if r == nil {
			vl.addErrorf(path, "the role is empty")
			continue
		}
		switch first, taken := seen[r.Name]; {
		case r.Name == "":
			vl.addErrorf(path+".name", "the role has no name").Hint("give each role a unique name, such as worker or ps")
		case !isValidName(r.Name):
			vl.addErrorf(path+".name", "invalid role name %s", quoteInput(r.Name)).Hint(nameHint)
		case taken:
			vl.addErrorf(path+".name", "role name %s is already used by roles[%d]", quoteInput(r.Name), first).Hint("give each role a unique name")
		default:
			seen[r.Name] = i
		}
		if r.Count < 1 {
			vl.addErrorf(path+".count", "invalid task count %d: must be at least 1", r.Count)
		} else {
			tasks += int64(r.Count)
			vl.checkElasticCount(path, r)
		}
		vl.checkRole(path, r, roles)
	}
	if tasks > limits.Tasks {
		field := "roles"
		if len(roles) == 1 {
			field = "roles[0].count"
		}
		vl.addErrorf(field, "the job has %d tasks; the limit is %d", tasks, limits.Tasks)
	}
}

func (vl *validator) checkRole(path string, r *pb.RoleSpec, roles []*pb.RoleSpec) {
	vl.checkCommand(path, r)
	vl.checkEnv(path+".env", r.Env)
	switch {
	case r.Workdir == "":
	case !strings.HasPrefix(r.Workdir, "/"):
		vl.addErrorf(path+".workdir", "%s is not an absolute path", quoteInput(r.Workdir)).Hint("start the path with /")
	default:
		vl.checkString(path+".workdir", r.Workdir, maxPathBytes)
	}
	if r.User != "" && !taskconventions.IsValidAccount(r.User) {
		vl.addErrorf(path+".user", "invalid Unix user name or ID %s", quoteInput(r.User)).Hint("use the name or numeric ID of a user on the nodes, such as train or 1000")
	}
	if r.StopSignal != "" && !taskconventions.IsStopSignal(r.StopSignal) {
		vl.addErrorf(path+".stop_signal", "unsupported stop signal %s", quoteInput(r.StopSignal)).Hint("use one of %s", strings.Join(taskconventions.StopSignalNames(), ", "))
	}
	if _, valid := taskconventions.ParseUmask(r.Umask); !valid {
		_ = vl.addErrorf(path+".umask", "invalid umask %s", quoteInput(r.Umask)).Hint("use up to three octal digits, such as 077")
	}
	if r.GraceMs != 0 {
		vl.checkDurationRange(path+".grace", r.GraceMs, 1, maxGraceMS)
	}
	vl.checkPorts(path+".ports", r.Ports)
	if r.LogMaxBytes != 0 {
		vl.checkByteRange(path+".log_max", r.LogMaxBytes, minLogBytes, maxLogBytes)
	}
	if r.IdleAfterMs != 0 {
		vl.checkDurationRange(path+".idle_after", r.IdleAfterMs, minIdleAfterMS, maxIdleAfterMS)
	}
	vl.checkContainerAndSecrets(path, r)
	vl.checkInputsAndOutputs(path, r)
	vl.checkVariableReferences(path, r, roles)
	if r.Resources != nil {
		vl.checkResources(path+".resources", r.Resources)
	}
}

func (vl *validator) checkCommand(path string, r *pb.RoleSpec) {
	field := path + ".command"
	if len(r.Command) == 0 && r.Image != "" {
		return // the image's entry point is used
	}
	if len(r.Command) == 0 || r.Command[0] == "" {
		vl.addErrorf(field, "the role has no command").Hint("set command to a list such as [python, train.py], or to a shell command string")
		return
	}
	if len(r.Command) > maxCommandArgs {
		vl.addErrorf(field, "the command has %d arguments; the limit is %d", len(r.Command), maxCommandArgs)
		return
	}
	for i, arg := range r.Command {
		vl.checkString(fmt.Sprintf("%s[%d]", field, i), arg, maxArgBytes)
	}
	program := r.Command[0]
	if r.Workdir == "" && r.Image == "" && FindInput(r, pb.InputUse_INPUT_USE_CODE) == nil && strings.Contains(program, "/") && !strings.HasPrefix(program, "/") {
		vl.addErrorf(field, "program path %s is relative, but workdir is not set", quoteInput(program)).
			Hint("set workdir, or use the program's absolute path")
	}
}

func (vl *validator) checkEnv(path string, env map[string]string) {
	if len(env) > maxEnvVars {
		vl.addErrorf(path, "the role has %d environment variables; the limit is %d", len(env), maxEnvVars)
		return
	}
	for _, name := range sortedKeys(env) {
		field := path + "." + name
		switch {
		case !isValidEnvName(name):
			vl.addErrorf(field, "invalid environment variable name %s", quoteInput(name)).
				Hint("use at most %d letters, digits and underscores, and do not start with a digit", maxEnvNameBytes)
		case taskconventions.IsReservedEnv(name):
			vl.addErrorf(field, "environment variable %s is reserved by llmos and cannot be set by a job", name).Hint("choose another name")
		}
		vl.checkString(field, env[name], maxEnvValueBytes)
	}
}

func sortedKeys(m map[string]string) []string { return slices.Sorted(maps.Keys(m)) }

func (vl *validator) checkPorts(path string, ports []string) {
	if len(ports) > limits.Ports {
		vl.addErrorf(path, "the role has %d ports; the limit is %d", len(ports), limits.Ports)
		return
	}
	seen := map[string]int{}
	for i, name := range ports {
		field := fmt.Sprintf("%s[%d]", path, i)
		first, taken := seen[name]
		switch {
		case !isValidName(name):
			vl.addErrorf(field, "invalid port name %s", quoteInput(name)).Hint("request a port by name, such as http, and llmos assigns the number; " + nameHint)
		case taken:
			vl.addErrorf(field, "port name %s is already used by ports[%d]", quoteInput(name), first)
		default:
			seen[name] = i
		}
	}
}

func (vl *validator) checkResources(path string, r *pb.Resources) {
	vl.checkIntRange(path+".cpu", r.CpuMilli, 0, maxCPUMilli)
	if r.MemoryBytes != 0 {
		vl.checkByteRange(path+".memory", r.MemoryBytes, minMemoryBytes, maxMemoryBytes)
	}
	vl.checkIntRange(path+".gpus", int64(r.Gpus), 0, limits.Devices)
	vl.checkIntRange(path+".gpu_share", int64(r.GpuShareMilli), 0, 999)
	if r.GpuMemoryBytes != 0 {
		vl.checkByteRange(path+".gpu_memory", r.GpuMemoryBytes, minMemoryBytes, maxMemoryBytes)
	}
	if r.DiskBytes != 0 {
		vl.checkByteRange(path+".disk", r.DiskBytes, minMemoryBytes, maxMemoryBytes)
	}
	vl.checkIntRange(path+".pids", int64(r.Pids), 0, maxPIDs)
	vl.checkDeviceRequest(path, r)
}

func (vl *validator) checkIntRange(field string, value, low, high int64) {
	switch {
	case value < 0 && low == 0:
		vl.addErrorf(field, "invalid value %d: must not be negative", value).Hint("use a number from %d to %d", low, high)
	case value < low || value > high:
		vl.addErrorf(field, "%d is out of range", value).Hint("use a number from %d to %d", low, high)
	}
}

func (vl *validator) checkDurationRange(field string, ms, low, high int64) {
	if ms < low || ms > high {
		vl.addErrorf(field, "%s is out of range", FormatDuration(ms)).Hint("use a duration from %s to %s", FormatDuration(low), FormatDuration(high))
	}
}

func (vl *validator) checkByteRange(field string, value, low, high int64) {
	switch {
	case value < 0:
		vl.addErrorf(field, "invalid size %d: must not be negative", value)
	case value < low:
		vl.addErrorf(field, "a size of %s is too small; the minimum is %s", humanize.Plural(value, "byte"), humanize.CompactBytes(low)).Hint("a number without a unit means bytes; add a unit, such as 512Mi")
	case value > high:
		vl.addErrorf(field, "size %s is too large; the limit is %s", humanize.CompactBytes(value), humanize.CompactBytes(high))
	}
}

// checkString validates a string that is passed to a process as an argument, environment variable
// or path.
func (vl *validator) checkString(field, value string, limit int) {
	switch {
	case len(value) > limit:
		vl.addErrorf(field, "the value is %d bytes long; the limit is %d", len(value), limit)
	case !utf8.ValidString(value):
		vl.addErrorf(field, "the value is not valid UTF-8")
	case strings.ContainsRune(value, 0):
		vl.addErrorf(field, "the value contains a NUL byte, which cannot be passed to a process")
	}
}
