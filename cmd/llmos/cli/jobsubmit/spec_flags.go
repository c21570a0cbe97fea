package jobsubmit

import (
	"errors"
	"strings"

	"github.com/spf13/pflag"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/submit"
	"llmos/proto/joblabels"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// SpecFlags holds the flags that describe a job. Quantities are kept as strings and
// parsed later, so that all errors can be reported together.
type SpecFlags struct {
	name       string
	roles      []string
	tasks      string
	gpus       string
	gpuModel   string
	gpuShare   string
	gpuMemory  string
	cpu        string
	memory     string
	disk       string
	image      string
	mounts     []string
	volumes    []string
	secrets    []string
	Inputs     []string
	outputs    []string
	env        []string
	envFiles   envFileFlag
	labels     []string
	Workdir    string
	user       string
	retries    int32
	framework  string
	grace      string
	stopSignal string
	shared     bool
	Project    projectFlags
	Schedule   scheduleFlags
	sweep      sweepFlags
	Service    *serviceSpecFlags // set only for `llmos serve`

	// Sources is filled in while the specs are built.
	Sources submit.Sources

	stopOnDivergence bool
}

// ChangedFlags reports whether the user set a flag. *pflag.FlagSet implements it.
type ChangedFlags interface{ Changed(name string) bool }

// AddFlags adds the flags to a command.
func (s *SpecFlags) AddFlags(f *pflag.FlagSet) {
	f.StringVar(&s.name, "name", "", "give the job this `NAME`, which must be unique among the queue's unfinished jobs; use at most 48 lowercase letters, digits and hyphens (default: derived from the command, and not required to be unique)")
	f.StringSliceVar(&s.roles, "role", nil, "in a job with several roles, apply flags such as --gpus and --env to the roles with these comma-separated `NAMES`")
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
	f.StringArrayVar(&s.volumes, "volume", nil,
		"mount a volume at $LLMOS_VOLUME_NAME, given as `NAME[:PATH]` (repeatable); PATH is a second mount point in a container")
	f.StringArrayVar(&s.secrets, "secret", nil, "provide a secret to the tasks as a file (repeatable); `NAME=SECRET` writes the secret SECRET to $LLMOS_SECRETS/NAME; to also set the environment variable NAME, use NAME=SECRET:env")
	f.StringArrayVar(&s.Inputs, "input", nil, "provide `[PATH=]SOURCE` to the tasks in $LLMOS_INPUTS (repeatable); SOURCE is an artifact, hf://ORG/NAME[/PATH], s3://BUCKET/PREFIX or a checkpoint JOB@STEP; the prefix artifact:// or checkpoint:// selects the meaning of NAME@NUMBER")
	f.StringArrayVar(&s.outputs, "save", nil, "when the job succeeds, store a file or directory as an artifact version, given as `PATH[=ARTIFACT[:TAG]]` (repeatable); in a sweep, the best run gets the tag (default artifact: the job's name and the last element of PATH, such as train-out)")
	f.StringArrayVarP(&s.env, "env", "e", nil, "set an environment variable in the tasks, given as `NAME=VALUE`; pass only NAME to copy the value from your shell (repeatable)")
	f.StringArrayVar(&s.envFiles.names, "env-file", nil, "set the environment variables that `FILE` lists as NAME=VALUE (repeatable); --env overrides them")
	f.StringArrayVar(&s.labels, "label", nil, "add the label `NAME=VALUE` to the job (repeatable)")
	f.StringVar(&s.Workdir, "workdir", "", "run the tasks in the working directory `DIR` (default: your current directory, or the image's working directory with --image)")
	s.Project.addFlags(f)
	f.StringVar(&s.user, "user", "", "run the tasks as this Unix `USER` (default: the node's default Unix user)")
	f.Int32Var(&s.retries, "retries", 0, "restart the job up to `N` times after a failure (default: 0)")
	f.StringVar(&s.framework, "framework", "", "set up distributed training for `FRAMEWORK`: pytorch, tensorflow, jax, mpi, ray or none (default: detected from the command)")
	f.StringVar(&s.grace, "grace", "", "after the stop signal, give each task `DURATION` to exit before killing the task, such as 2m (default: 10s)")
	f.StringVar(&s.stopSignal, "stop-signal", "", "stop tasks gracefully with `SIGNAL`, such as SIGINT (default: SIGTERM)")
	f.BoolVar(&s.stopOnDivergence, "stop-on-divergence", false, "stop the job and mark it as failed as soon as a loss that the job reports is NaN or infinite")
	f.BoolVar(&s.shared, "shared", false, `allow all members of the job's queue to use "llmos exec" and "llmos forward" on the job`)
	f.BoolVar(&s.Sources.NoEnvironment, "no-environment", false, "do not activate your current Python virtual environment or conda environment in the tasks")
	clibase.BindFlagToEnv(f, "no-environment", "LLMOS_NO_ENVIRONMENT")
	s.Schedule.addFlags(f)
	s.sweep.addFlags(f)
}

// MultiJobFlags lists the flags that create several jobs from one spec.
var MultiJobFlags = []string{"array", "cron", "time-zone", "overlap", "param", "param-file", "metric", "goal", "stored-model", "parallel"}

// AddInteractiveFlags registers the flags of a command that connects to the one job that it
// submits. MultiJobFlags are hidden, and SpecForInteractiveJob rejects them.
func (s *SpecFlags) AddInteractiveFlags(f *pflag.FlagSet) {
	s.AddFlags(f)
	for _, name := range MultiJobFlags {
		f.Lookup(name).Hidden = true
	}
	f.Lookup("role").Hidden = true // the job has one role
	f.Lookup("name").Usage = "give the job this `NAME`, which must be unique among the queue's unfinished jobs (default: shell or notebook)"
	f.Lookup("may").Usage = "grant the tasks a `PERMISSION`; \"submit\" lets tasks submit jobs to the same queue, and \"manage\" also lets them manage your jobs there (default: submit); pass --may= to grant none"
}

// SpecForInteractiveJob builds the spec of a shell or notebook job. The job may submit other jobs
// unless --may is set, because its owner types the commands.
func SpecForInteractiveJob(a *clibase.App, flags *pflag.FlagSet, s *SpecFlags, kind string, command []string) (*pb.JobSpec, error) {
	if err := cmdutil.RejectFlags(flags, "with llmos "+kind+", which starts a single job", "to submit a job array or a cron job, use: llmos run", MultiJobFlags...); err != nil {
		return nil, err
	}
	spec, err := SpecFromCommandLine(a, flags, s, command)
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

// SpecFlagNames returns the names of all flags that describe a job.
func SpecFlagNames() (names []string) {
	f := pflag.NewFlagSet("", pflag.ContinueOnError)
	new(SpecFlags).AddFlags(f)
	f.VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
	return names
}

// ApplyFlags applies the flags that the user set to a spec from a command, a job file or an earlier
// job. roles is the result of SelectRoles. The caller then fills in the defaults.
func (s *SpecFlags) ApplyFlags(a *clibase.App, set ChangedFlags, spec *pb.JobSpec, roles []*pb.RoleSpec) jobspec.ErrorList {
	var errs jobspec.ErrorList
	for _, role := range roles {
		errs = clibase.MergeSpecErrors(errs, s.applyRoleFlags(a, set, role))
	}
	errs = append(errs, s.applyJobFlags(a, set, spec)...)
	if set.Changed("save") {
		setDefaultOutputNames(spec)
	}
	return errs
}

// applyJobFlags applies the flags that set a field of the whole job.
func (s *SpecFlags) applyJobFlags(a *clibase.App, set ChangedFlags, spec *pb.JobSpec) jobspec.ErrorList {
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
	errs = append(errs, s.Schedule.applyToSpec(a, set, spec)...)
	if hasValidParameters {
		errs = append(errs, s.sweep.applySettings(set, spec)...)
	}
	if err := s.mergeLabels(spec); err != nil {
		errs = append(errs, clibase.ErrorAtField(err, "labels"))
	}
	if set.Changed("framework") {
		framework, err := jobspec.ParseFramework(s.framework)
		if err != nil {
			errs = append(errs, clibase.ErrorAtField(err, "framework"))
		}
		spec.Framework = framework
	}
	if s.Service != nil {
		errs = append(errs, s.Service.applyToSpec(set, spec)...)
	}
	return errs
}

func (s *SpecFlags) mergeLabels(spec *pb.JobSpec) error {
	for _, label := range s.labels {
		if err := joblabels.Validate([]string{label}, ""); err != nil {
			return err
		}
		if spec.Labels == nil {
			spec.Labels = map[string]string{}
		}
		name, value, _ := strings.Cut(label, "=")
		spec.Labels[name] = value
	}
	return nil
}

// SpecFromCommandLine builds a job spec from the flags and the command after "--".
func SpecFromCommandLine(a *clibase.App, set ChangedFlags, s *SpecFlags, command []string) (*pb.JobSpec, error) {
	role := &pb.RoleSpec{Name: jobspec.DefaultRoleName, Count: 1, Command: command, Resources: &pb.Resources{}, Env: map[string]string{}}
	spec := &pb.JobSpec{Kind: pb.JobKind_JOB_KIND_BATCH, Priority: jobspec.DefaultPriority, Roles: []*pb.RoleSpec{role}}
	named := jobspec.CommandOrImageName(s.image, command)
	spec.GenerateName = jobspec.NameFromCommand(named)
	if s.Service != nil {
		spec.Kind = pb.JobKind_JOB_KIND_SERVICE
		spec.GenerateName = jobspec.ServiceNameFromCommand(named)
	}
	roles, err := s.SelectRoles(set, spec, pb.ErrorKind_ERROR_KIND_INVALID)
	if err != nil {
		return nil, err
	}
	errs := s.ApplyFlags(a, set, spec, roles)
	var local jobspec.Project
	var cwd string
	if s.Workdir == "" && (s.image == "" || s.Project.Code != "") {
		if cwd, err = a.Getwd(); err != nil {
			return nil, clibase.InvalidInputf("cannot determine the working directory: %w", err)
		}
	}
	if s.Workdir == "" && s.image == "" {
		role.Workdir = cwd
	}
	if !strings.HasPrefix(s.Workdir, "/") {
		local.Dir, role.Workdir = role.Workdir, jobspec.WorkdirFor(role.Workdir)
	}
	errs = append(errs, s.SetProject(role, s.Project.applyTo(local), cwd)...)
	jobspec.ApplyDefaults(spec)
	return spec, ValidateSpec(spec, errs)
}

// ValidateSpec validates spec and returns the errors merged with the flag errors in errs. It
// returns nil if there are no errors.
func ValidateSpec(spec *pb.JobSpec, errs jobspec.ErrorList) error {
	if more, ok := errors.AsType[jobspec.ErrorList](jobspec.Validate(spec)); ok {
		errs = clibase.MergeSpecErrors(errs, more)
	}
	if len(errs) > 0 {
		return &clibase.SpecErrors{Errs: errs}
	}
	return nil
}
