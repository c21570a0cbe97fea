package cli

import (
	"errors"
	"strings"

	"github.com/spf13/pflag"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/jobspec"
)

// specFlags holds the flags that describe a single-role job. Quantities are kept as strings and
// parsed later, so that all errors can be reported together.
type specFlags struct {
	name          string
	tasks         string
	gpus          string
	gpuModel      string
	gpuShare      string
	gpuMemory     string
	cpu           string
	memory        string
	disk          string
	image         string
	mounts        []string
	secrets       []string
	inputs        []string
	env           []string
	workdir       string
	user          string
	retries       int32
	framework     string
	grace         string
	stopSignal    string
	noEnvironment bool
	shared        bool
	project       projectFlags
	schedule      scheduleFlags
	sweep         sweepFlags
	service       *serviceSpecFlags // set only for `llmos serve`

	// These fields are set while the specs are built, and used by prepareJobs.
	projects     map[*pb.RoleSpec]jobspec.Project
	imports      []jobspec.Import
	maxCodeBytes int64
	fromFile     bool

	stopOnDivergence bool
}

// changedFlags reports whether the user set a flag. *pflag.FlagSet implements it.
type changedFlags interface{ Changed(name string) bool }

func (s *specFlags) addFlags(f *pflag.FlagSet) {
	f.StringVar(&s.name, "name", "", "give the job this `NAME`, which must be unique among the queue's unfinished jobs; use at most 48 lowercase letters, digits and hyphens (default: derived from the command, and not required to be unique)")
	f.StringVarP(&s.tasks, "tasks", "n", "1", "run `N` identical tasks that start together; a range such as 2..8 runs as many tasks as the free capacity allows")
	f.StringVar(&s.gpus, "gpus", "", "allocate `N` GPUs to each task; --gpus 2..8 is shorthand for --tasks 2..8 --gpus 1")
	f.StringVar(&s.gpuModel, "gpu-model", "", "run only on GPUs of this `MODEL`, such as H100-80GB; separate alternatives with |, as in 'A100-80GB|H100-80GB'")
	f.StringVar(&s.gpuShare, "gpu-share", "", "allocate a `FRACTION` of one GPU to each task, such as 0.25")
	f.StringVar(&s.gpuMemory, "gpu-memory", "", "request `SIZE` of GPU memory on each of a task's GPUs, such as 40Gi")
	f.StringVar(&s.cpu, "cpu", "", "allocate this number of CPU `CORES` to each task, such as 2, or 500m for half a core")
	f.StringVar(&s.memory, "memory", "", "allocate `SIZE` of memory to each task, such as 4Gi; a task that exceeds this limit is killed")
	f.StringVar(&s.disk, "disk", "", "limit each task's scratch directories to `SIZE`, such as 10Gi (default: no limit)")
	addImageFlag(f, &s.image, "run the tasks in a container `IMAGE`: a registry reference such as python:3.12, or an Apptainer file such as train.sif")
	f.StringArrayVar(&s.mounts, "mount", nil, "mount a directory of the node into the container, given as `SOURCE[:TARGET][:ro]`, such as /datasets:/data:ro (repeatable)")
	f.StringArrayVar(&s.secrets, "secret", nil, "provide a secret to the tasks as a file (repeatable); `NAME=SECRET` writes the secret SECRET to $LLMOS_SECRETS/NAME; to also set the environment variable NAME, use NAME=SECRET:env")
	f.StringArrayVar(&s.inputs, "input", nil, "provide `[PATH=]SOURCE` to the tasks in $LLMOS_INPUTS (repeatable); SOURCE is an artifact, hf://ORG/NAME[/PATH], s3://BUCKET/PREFIX or a checkpoint JOB@STEP; the prefix artifact:// or checkpoint:// selects the meaning of NAME@NUMBER")
	f.StringArrayVarP(&s.env, "env", "e", nil, "set an environment variable in the tasks, given as `NAME=VALUE`; pass only NAME to copy the value from your shell (repeatable)")
	f.StringVar(&s.workdir, "workdir", "", "run the tasks in the working directory `DIR` (default: your current directory, or the image's working directory with --image)")
	s.project.addFlags(f)
	f.StringVar(&s.user, "user", "", "run the tasks as this Unix `USER` (default: the node's default Unix user)")
	f.Int32Var(&s.retries, "retries", 0, "restart the job up to `N` times after a failure (default: 0)")
	f.StringVar(&s.framework, "framework", "", "set up distributed training for `FRAMEWORK`: pytorch, tensorflow, jax, mpi, ray or none (default: detected from the command)")
	f.StringVar(&s.grace, "grace", "", "after the stop signal, give each task `DURATION` to exit before killing the task, such as 2m (default: 10s)")
	f.StringVar(&s.stopSignal, "stop-signal", "", "stop tasks gracefully with `SIGNAL`, such as SIGINT (default: SIGTERM)")
	f.BoolVar(&s.stopOnDivergence, "stop-on-divergence", false, "stop the job and mark it as failed as soon as a loss that the job reports is NaN or infinite")
	f.BoolVar(&s.shared, "shared", false, `allow all members of the job's queue to use "llmos exec" and "llmos forward" on the job`)
	f.BoolVar(&s.noEnvironment, "no-environment", false, "do not activate your current Python virtual environment or conda environment in the tasks")
	bindFlagToEnv(f, "no-environment", "LLMOS_NO_ENVIRONMENT")
	s.schedule.addFlags(f)
	s.sweep.addFlags(f)
}

// multiJobFlags lists the flags that create several jobs from one spec.
var multiJobFlags = []string{"array", "cron", "time-zone", "overlap", "param", "param-file", "metric", "goal", "parallel"}

// addInteractiveFlags registers the flags of a command that connects to the one job that it
// submits. multiJobFlags are hidden, and specForInteractiveJob rejects them.
func (s *specFlags) addInteractiveFlags(f *pflag.FlagSet) {
	s.addFlags(f)
	for _, name := range multiJobFlags {
		f.Lookup(name).Hidden = true
	}
	f.Lookup("name").Usage = "give the job this `NAME`, which must be unique among the queue's unfinished jobs (default: shell or notebook)"
	f.Lookup("may").Usage = "grant the tasks a `PERMISSION`; \"submit\" lets tasks submit jobs to the same queue, and \"manage\" also lets them manage your jobs there (default: submit); pass --may= to grant none"
}

// specForInteractiveJob builds the spec of a shell or notebook job. The job may submit other jobs
// unless --may is set, because its owner types the commands.
func (a *app) specForInteractiveJob(flags *pflag.FlagSet, s *specFlags, kind string, command []string) (*pb.JobSpec, error) {
	if err := rejectFlags(flags, "with llmos "+kind+", which starts a single job", "to submit a job array or a cron job, use: llmos run", multiJobFlags...); err != nil {
		return nil, err
	}
	spec, err := a.specFromCommandLine(flags, s, command)
	if err != nil {
		return nil, err
	}
	if spec.Name == "" {
		spec.GenerateName = kind
	}
	if !flags.Changed("may") {
		spec.May = []string{jobspec.PermissionSubmit}
	}
	return spec, nil
}

// specFlagNames returns the names of all flags that describe a job.
func specFlagNames() (names []string) {
	f := pflag.NewFlagSet("", pflag.ContinueOnError)
	new(specFlags).addFlags(f)
	f.VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
	return names
}

// commandOnlyFlags lists the flags that are valid only with a command after "--". All other flags
// can override a job file.
var commandOnlyFlags = []string{"tasks", "gpus", "gpu-model", "gpu-share", "gpu-memory", "cpu", "memory", "disk", "image", "mount", "secret", "input", "env", "workdir", "user"}

// firstCommandOnlyFlag returns the first of commandOnlyFlags that the user set, or "".
func (s *specFlags) firstCommandOnlyFlag(set changedFlags) string {
	for _, name := range commandOnlyFlags {
		if set.Changed(name) {
			return name
		}
	}
	return ""
}

// overrideSpec applies the job-level flags that the user set to spec, and then fills in defaults.
func (s *specFlags) overrideSpec(a *app, set changedFlags, spec *pb.JobSpec) jobspec.ErrorList {
	if set.Changed("name") {
		spec.Name, spec.GenerateName = s.name, ""
	}
	if set.Changed("retries") {
		spec.Retries = s.retries
	}
	if set.Changed("stop-on-divergence") {
		spec.StopOnDivergence = s.stopOnDivergence
	}
	if set.Changed("shared") {
		spec.Shared = s.shared
	}
	errs := s.sweep.applyParameters(spec)
	hasValidParameters := len(errs) == 0
	errs = append(errs, s.schedule.applyToSpec(a, set, spec)...)
	if hasValidParameters {
		errs = append(errs, s.sweep.applySettings(set, spec)...)
	}
	errs = append(errs, s.applyStopFlags(set, spec)...)
	if set.Changed("framework") {
		framework, err := jobspec.ParseFramework(s.framework)
		if err != nil {
			errs = append(errs, errorAtField(err, "framework"))
		}
		spec.Framework = framework
	}
	if s.service != nil {
		errs = append(errs, s.service.applyToSpec(set, spec)...)
	}
	jobspec.ApplyDefaults(spec)
	return errs
}

// applyStopFlags applies --stop-signal and --grace to every role.
func (s *specFlags) applyStopFlags(set changedFlags, spec *pb.JobSpec) (errs jobspec.ErrorList) {
	for i, r := range spec.Roles {
		if set.Changed("stop-signal") {
			r.StopSignal = taskconventions.CanonicalSignalName(s.stopSignal)
		}
		if !set.Changed("grace") {
			continue
		}
		ms, err := jobspec.ParseDuration(s.grace)
		if r.GraceMs = ms; err != nil && i == 0 {
			errs = append(errs, errorAtField(err, "roles[0].grace"))
		}
	}
	return errs
}

// specFromCommandLine builds a job spec from the flags and the command after "--".
func (a *app) specFromCommandLine(set changedFlags, s *specFlags, command []string) (*pb.JobSpec, error) {
	role, errs, err := a.roleFromFlags(set, s)
	if err != nil {
		return nil, err
	}
	var local jobspec.Project
	var cwd string
	if s.workdir == "" && (s.image == "" || s.project.code != "") {
		if cwd, err = a.getwd(); err != nil {
			return nil, invalidInputf("cannot determine the working directory: %w", err)
		}
	}
	if s.workdir == "" && s.image == "" {
		role.Workdir = cwd
	}
	if !strings.HasPrefix(s.workdir, "/") {
		local.Dir, role.Workdir = role.Workdir, jobspec.WorkdirFor(role.Workdir)
	}
	errs = append(errs, s.setProject(role, local, cwd)...)
	role.Command = command
	spec := &pb.JobSpec{Name: s.name, Kind: pb.JobKind_JOB_KIND_BATCH, Priority: jobspec.DefaultPriority, Retries: s.retries, Roles: []*pb.RoleSpec{role}}
	if s.name == "" && !set.Changed("name") {
		named := jobspec.CommandOrImageName(s.image, command)
		spec.GenerateName = jobspec.NameFromCommand(named)
		if s.service != nil {
			spec.GenerateName = jobspec.ServiceNameFromCommand(named)
		}
	}
	if s.service != nil {
		spec.Kind = pb.JobKind_JOB_KIND_SERVICE
	}
	errs = append(errs, s.overrideSpec(a, set, spec)...)
	return spec, validateSpec(spec, errs)
}

// roleFromFlags builds a role without a command from commandOnlyFlags. errs holds the errors in the
// flag values.
func (a *app) roleFromFlags(set changedFlags, s *specFlags) (role *pb.RoleSpec, errs jobspec.ErrorList, err error) {
	role, errs = s.buildRole(set)
	env, missing := parseEnvFlags(a.lookupEnv, s.env)
	errs = append(errs, missing...)
	if role.Mounts, err = jobspec.ParseMounts(s.mounts); err != nil {
		errs = append(errs, errorAtField(err, "roles[0].mounts"))
	}
	if role.Secrets, err = jobspec.ParseSecretUses(s.secrets); err != nil {
		errs = append(errs, errorAtField(err, "roles[0].secrets"))
	}
	errs = append(errs, s.addInputs(role)...)
	role.Env, role.User, role.Image = env, s.user, s.image
	if role.Workdir = s.workdir; !strings.HasPrefix(s.workdir, "/") { // a POSIX path is on the nodes, on every platform
		role.Workdir, err = a.absPath(s.workdir)
	}
	return role, errs, err
}

// validateSpec validates spec and returns the errors merged with the flag errors in errs. It
// returns nil if there are no errors.
func validateSpec(spec *pb.JobSpec, errs jobspec.ErrorList) error {
	var more jobspec.ErrorList
	if errors.As(jobspec.Validate(spec), &more) {
		errs = mergeSpecErrors(errs, more)
	}
	if len(errs) > 0 {
		return &specErrors{errs: errs}
	}
	return nil
}

// buildRole builds a role from the task count and resource flags.
func (s *specFlags) buildRole(set changedFlags) (*pb.RoleSpec, jobspec.ErrorList) {
	r := &pb.RoleSpec{Name: jobspec.DefaultRoleName, Count: 1}
	resources, errs := s.parseResources()
	r.Resources = resources
	low, high, err := jobspec.ParseIntRange(s.tasks)
	if err != nil {
		errs = append(errs, errorAtField(err, "roles[0].count"))
	}
	if r.Count = high; low < high {
		r.CountMin = low
	}
	if s.gpus == "" {
		return r, errs
	}
	low, high, err = jobspec.ParseIntRange(s.gpus)
	switch {
	case err != nil:
		errs = append(errs, errorAtField(err, "roles[0].resources.gpus"))
	case low == high:
		resources.Gpus = high
	case set.Changed("tasks"):
		errs = append(errs, invalidInputf("the GPU range %s sets the number of tasks (one GPU each), so it cannot be used with --tasks", s.gpus).
			Hint("use --tasks %s --gpus 1, or omit --tasks", s.gpus).At("roles[0].resources.gpus", 0))
	default:
		r.CountMin, r.Count, resources.Gpus = low, high, 1
	}
	return r, errs
}

// parseResources parses the resource flags. Errors refer to spec field names.
func (s *specFlags) parseResources() (r *pb.Resources, errs jobspec.ErrorList) {
	r = &pb.Resources{}
	if s.gpuModel != "" {
		jobspec.SetGPUModels(r, strings.Split(s.gpuModel, "|"))
	}
	share := int64(0)
	for _, amount := range []struct {
		text, field string
		parse       func(string) (int64, error)
		into        *int64
	}{
		{s.cpu, "cpu", jobspec.ParseCPU, &r.CpuMilli},
		{s.memory, "memory", jobspec.ParseBytes, &r.MemoryBytes},
		{s.disk, "disk", jobspec.ParseBytes, &r.DiskBytes},
		{s.gpuMemory, "gpu_memory", jobspec.ParseBytes, &r.GpuMemoryBytes},
		{s.gpuShare, "gpu_share", jobspec.ParseGPUShare, &share},
	} {
		if amount.text == "" {
			continue
		}
		v, err := amount.parse(amount.text)
		if err != nil {
			errs = append(errs, errorAtField(err, "roles[0].resources."+amount.field))
		}
		*amount.into = v
	}
	if r.GpuShareMilli = int32(share); share > 0 && s.gpus == "" {
		r.Gpus = 1
	}
	return r, errs
}

// parseEnvFlags parses --env values. NAME=VALUE sets a value, and a bare NAME copies the value from
// the CLI's environment.
func parseEnvFlags(getenv func(name string) (value string, set bool), given []string) (env map[string]string, errs jobspec.ErrorList) {
	env = make(map[string]string, len(given))
	for _, v := range given {
		name, value, assigned := strings.Cut(v, "=")
		if !assigned {
			var set bool
			if value, set = getenv(name); !set {
				errs = append(errs, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the environment variable %q is not set in your shell", name).
					Hint("specify a value with --env %s=VALUE", name).At("roles[0].env", 0))
				continue
			}
		}
		env[name] = value
	}
	return env, errs
}
