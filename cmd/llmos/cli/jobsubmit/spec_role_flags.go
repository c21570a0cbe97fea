package jobsubmit

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/lazyregexp"
	"llmos/server/jobspec"
)

// This file applies the flags that set a field of a role.

// SelectRoles returns the roles that the flags change. If the user must choose a role, the error
// has the kind ambiguous.
func (s *SpecFlags) SelectRoles(set ChangedFlags, spec *pb.JobSpec, ambiguous pb.ErrorKind) ([]*pb.RoleSpec, error) {
	var names []string
	var selected []*pb.RoleSpec
	for _, role := range spec.Roles {
		names = append(names, role.Name)
		if len(s.roles) == 0 || slices.Contains(s.roles, role.Name) {
			selected = append(selected, role)
		}
	}
	list := strings.Join(names, ", ")
	for _, name := range s.roles {
		if !slices.Contains(names, name) {
			return nil, clibase.InvalidInputf("--role %s does not match any role of the job", fault.Quoted(name)).
				Hint("use one of these roles: %s", list)
		}
	}
	changesRole := slices.ContainsFunc(ProjectFlagNames, set.Changed)
	for _, f := range roleFlags {
		if !set.Changed(f.name) {
			continue
		}
		changesRole = true
		if len(names) > 1 && len(s.roles) == 0 && !f.defaultsToAllRoles {
			return nil, fault.New(ambiguous, "the job has several roles (%s), so --%s is ambiguous", list, f.name).
				Hint("choose a role with --role %s, or all roles with --role %s", names[0], strings.Join(names, ","))
		}
	}
	if len(s.roles) > 0 && !changesRole {
		return nil, clibase.InvalidInputf("--role has no effect, because no other flag changes a role").
			Hint("add a flag such as --gpus or --env, or omit --role")
	}
	return selected, nil
}

// roleFlags has the function that applies each flag to a role.
var roleFlags = []struct {
	name               string
	apply              func(*roleEditor)
	defaultsToAllRoles bool // the flag does not need --role
}{
	{name: "cpu", apply: func(e *roleEditor) {
		e.resources().CpuMilli = e.quantity("cpu", e.flags.cpu, jobspec.ParseCPU)
	}},
	{name: "memory", apply: func(e *roleEditor) {
		e.resources().MemoryBytes = e.quantity("memory", e.flags.memory, jobspec.ParseBytes)
	}},
	{name: "disk", apply: func(e *roleEditor) {
		e.resources().DiskBytes = e.quantity("disk", e.flags.disk, jobspec.ParseBytes)
	}},
	{name: "tasks", apply: (*roleEditor).setTasks},
	{name: "gpus", apply: (*roleEditor).setGPUs}, // must precede the flags whose fields it can clear
	{name: "gpu-memory", apply: func(e *roleEditor) {
		e.resources().GpuMemoryBytes = e.quantity("gpu_memory", e.flags.gpuMemory, jobspec.ParseBytes)
	}},
	{name: "gpu-model", apply: (*roleEditor).setGPUModels},
	{name: "gpu-share", apply: (*roleEditor).setGPUShare},
	{name: "env-file", apply: (*roleEditor).mergeEnvFiles},
	{name: "env", apply: (*roleEditor).mergeEnv},
	{name: "mount", apply: (*roleEditor).mergeMounts},
	{name: "secret", apply: (*roleEditor).mergeSecrets},
	{name: "input", apply: (*roleEditor).mergeInputs},
	{name: "save", apply: (*roleEditor).mergeOutputs},
	{name: "image", apply: func(e *roleEditor) { e.role.Image = e.flags.image }},
	{name: "user", apply: func(e *roleEditor) { e.role.User = e.flags.user }},
	{name: "workdir", apply: (*roleEditor).setWorkdir},
	{name: "volume", apply: (*roleEditor).mergeVolumes},
	{name: "grace", apply: (*roleEditor).setGrace, defaultsToAllRoles: true},
	{name: "stop-signal", apply: (*roleEditor).setStopSignal, defaultsToAllRoles: true},
}

// applyRoleFlags applies the flags that the user set to role, and returns the errors in their values.
func (s *SpecFlags) applyRoleFlags(a *clibase.App, set ChangedFlags, role *pb.RoleSpec) jobspec.ErrorList {
	e := &roleEditor{a: a, flags: s, set: set, role: role}
	for _, f := range roleFlags {
		if set.Changed(f.name) {
			f.apply(e)
		}
	}
	return e.errs
}

// roleEditor applies flags to one role and collects errors.
type roleEditor struct {
	a     *clibase.App
	flags *SpecFlags
	set   ChangedFlags
	role  *pb.RoleSpec
	errs  jobspec.ErrorList
}

// record stores err, if it is not nil, under the key that flagBySpecField has for a role's field.
func (e *roleEditor) record(field string, err error) {
	if err != nil {
		e.errs = append(e.errs, clibase.ErrorAtField(err, "roles[0]."+field))
	}
}

func (e *roleEditor) resources() *pb.Resources {
	if e.role.Resources == nil {
		e.role.Resources = &pb.Resources{}
	}
	return e.role.Resources
}

// quantity parses the amount of a resource. An empty text removes the request.
func (e *roleEditor) quantity(field, text string, parse func(string) (int64, error)) int64 {
	if text == "" {
		return 0
	}
	amount, err := parse(text)
	e.record("resources."+field, err)
	return amount
}

func (e *roleEditor) setGPUModels() {
	r := e.resources()
	r.GpuModel, r.GpuModels = "", nil
	if e.flags.gpuModel != "" {
		jobspec.SetGPUModels(r, strings.Split(e.flags.gpuModel, "|"))
	}
}

// setGPUShare applies --gpu-share, which replaces a request for whole GPUs or for MIG instances.
func (e *roleEditor) setGPUShare() {
	r := e.resources()
	r.GpuShareMilli = int32(e.quantity("gpu_share", e.flags.gpuShare, jobspec.ParseGPUShare))
	if r.GpuShareMilli == 0 {
		return
	}
	r.MigProfile = ""
	if e.flags.gpus == "" { // validation rejects any other count in --gpus
		r.Gpus = 1
	}
}

func (e *roleEditor) setTasks() {
	low, high, err := jobspec.ParseIntRange(e.flags.tasks)
	e.record("count", err)
	e.role.CountMin, e.role.Count = 0, high
	if low < high {
		e.role.CountMin = low
	}
}

// setGPUs applies --gpus, which replaces a request for a GPU share. A count of 0 also removes the
// requirements for the GPUs.
func (e *roleEditor) setGPUs() {
	r := e.resources()
	text := cmp.Or(e.flags.gpus, "0")
	if e.flags.gpus == "" && r.GpuShareMilli > 0 {
		return
	}
	r.GpuShareMilli = 0
	low, high, err := jobspec.ParseIntRange(text)
	switch {
	case err != nil:
	case high == 0:
		r.Gpus = 0
		r.GpuMemoryBytes = 0
		r.GpuModel, r.GpuModels = "", nil
		r.MigProfile = ""
		r.Numa = false
	case low == high:
		r.Gpus = high
	case e.set.Changed("tasks"):
		err = clibase.InvalidInputf("the GPU range %s sets the number of tasks (one GPU each), so it cannot be used with --tasks", text).
			Hint("use --tasks %s --gpus 1, or omit --tasks", text)
	default:
		e.role.CountMin, e.role.Count = low, high
		r.Gpus = 1
	}
	e.record("resources.gpus", err)
	if err == nil && r.MigProfile != "" && e.flags.gpuShare == "" {
		e.a.Eprintf("warning: --gpus counts MIG instances, because the job sets mig: %s; for whole GPUs, remove mig from the job file\n", clibase.SanitizeLine(r.MigProfile))
	}
}

// mergeEnv applies --env. NAME=VALUE sets a value, and a bare NAME copies the value from the CLI's
// environment.
func (e *roleEditor) mergeEnv() {
	if e.role.Env == nil {
		e.role.Env = map[string]string{}
	}
	for _, text := range e.flags.env {
		name, value, found := strings.Cut(text, "=")
		if !found {
			value, found = e.a.LookupEnv(name)
		}
		if !found {
			e.record("env", clibase.InvalidInputf("the environment variable %q is not set in your shell", name).
				Hint("specify a value with --env %s=VALUE", name))
			continue
		}
		e.role.Env[name] = value
	}
}

func (e *roleEditor) mergeMounts() {
	mounts, err := jobspec.ParseMounts(e.flags.mounts)
	e.record("mounts", err)
	target := func(m *pb.MountSpec) string { return path.Clean(cmp.Or(m.Target, m.Source)) }
	e.role.Mounts = mergeByKey(e.role.Mounts, mounts, target)
}

func (e *roleEditor) mergeVolumes() {
	var volumes []*pb.VolumeMount
	for _, text := range e.flags.volumes {
		m, err := jobspec.ParseVolume(text)
		if err != nil {
			e.record("volumes", err)
			continue
		}
		if m.Project != "" && !e.set.Changed("workdir") { // the default is the current directory
			e.role.Workdir = ""
		}
		volumes = append(volumes, m)
	}
	e.role.Volumes = mergeByKey(e.role.Volumes, volumes, (*pb.VolumeMount).GetName)
}

func (e *roleEditor) mergeSecrets() {
	secrets, err := jobspec.ParseSecretUses(e.flags.secrets)
	e.record("secrets", err)
	e.role.Secrets = mergeByKey(e.role.Secrets, secrets, (*pb.SecretUse).GetName)
}

func (e *roleEditor) mergeInputs() {
	target := func(in *pb.InputSpec) string { return path.Clean(cmp.Or(in.Path, in.Artifact.GetName())) }
	var inputs []*pb.InputSpec
	for _, text := range e.flags.Inputs {
		in, imports, err := jobspec.ParseInput(text)
		if err != nil {
			e.record("inputs", err)
			continue
		}
		for _, old := range e.role.Inputs {
			if target(old) == target(in) { // the flag has no syntax for these fields
				in.Shard, in.Use = old.Shard, old.Use
				if old.Layout == pb.InputLayout_INPUT_LAYOUT_BY_INDEX { // the servers set the default layout
					in.Layout = old.Layout
				}
			}
		}
		inputs = append(inputs, in)
		e.flags.Sources.Imports = append(e.flags.Sources.Imports, imports...)
	}
	e.role.Inputs = mergeByKey(e.role.Inputs, inputs, target)
}

// mergeOutputs applies --save PATH[=ARTIFACT[:TAG]]. An output with the same path keeps the fields that
// the flag does not set.
func (e *roleEditor) mergeOutputs() {
	source := func(out *pb.OutputSpec) string { return path.Clean(out.Path) }
	var outputs []*pb.OutputSpec
	for _, text := range e.flags.outputs {
		file, artifact, isNamed := strings.Cut(text, "=")
		out := &pb.OutputSpec{Path: file}
		for _, old := range e.role.Outputs {
			if source(old) == source(out) {
				out = proto.CloneOf(old)
			}
		}
		if isNamed {
			if _, err := jobspec.ParseArtifact(artifact); err != nil {
				e.record("outputs", err)
				continue
			}
			out.Artifact, out.Tag, _ = strings.Cut(artifact, ":")
		}
		outputs = append(outputs, out)
	}
	e.role.Outputs = mergeByKey(e.role.Outputs, outputs, source)
}

// invalidArtifactCharsPattern matches the characters that an element of an artifact name cannot contain.
var invalidArtifactCharsPattern = lazyregexp.New(`[^A-Za-z0-9._-]+`)

// setDefaultOutputNames names each output without an artifact after the job and the output's path.
func setDefaultOutputNames(spec *pb.JobSpec) {
	for _, role := range spec.Roles {
		job := cmp.Or(spec.Name, spec.GenerateName, jobspec.NameFromCommand(role.Command))
		for _, out := range role.Outputs {
			if out.Artifact == "" {
				out.Artifact = invalidArtifactCharsPattern().ReplaceAllString(job+"-"+path.Base(out.Path), "_")
			}
		}
	}
}

func (e *roleEditor) setWorkdir() {
	if path.IsAbs(e.flags.Workdir) { // a POSIX path is on the nodes, on every platform
		e.role.Workdir = e.flags.Workdir
		return
	}
	dir, err := e.a.AbsPath(e.flags.Workdir)
	e.record("workdir", err)
	e.role.Workdir = dir
}

func (e *roleEditor) setGrace() {
	ms, err := jobspec.ParseDuration(e.flags.grace)
	e.record("grace", err)
	e.role.GraceMs = ms
}

func (e *roleEditor) setStopSignal() {
	e.role.StopSignal = taskconventions.CanonicalSignalName(e.flags.stopSignal)
}

// mergeByKey replaces each element of old with the element of added that has the same key, and
// appends the rest of added. Duplicates in added remain, so that validation reports them.
func mergeByKey[T any](old, added []T, key func(T) string) []T {
	var merged []T
	rest := slices.Clone(added)
	for _, element := range old {
		if i := slices.IndexFunc(rest, func(a T) bool { return key(a) == key(element) }); i >= 0 {
			element = rest[i]
			rest = slices.Delete(rest, i, i+1)
		}
		merged = append(merged, element)
	}
	return append(merged, rest...)
}
