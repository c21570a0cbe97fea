package jobspec

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// defaultCheckpointsKept is the default of checkpoint.keep.
const defaultCheckpointsKept = 3

// Format returns spec as a job file, and the file's name. Parsing the file under that name results
// in a job that is equivalent to spec. A job without a fixed name is named after the file.
//
// The API accepts a few specs that no job file can express, such as a subset of a job array. Format
// parses its own output to detect them, and returns an error.
func Format(spec *pb.JobSpec) (name string, text []byte, err error) {
	want := canonicalSpec(spec)
	name, text = want.Name+want.GenerateName+".yaml", jobFields(want, &pb.JobSpec{Priority: DefaultPriority}).marshal()
	got, err := Parse(name, text)
	if err != nil || !proto.Equal(canonicalSpec(got), want) {
		return "", nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the job has settings that a job file cannot express").Hint("use the job's spec in JSON format")
	}
	return name, text, nil
}

// canonicalSpec returns a copy of spec in which equivalent settings have the same representation.
func canonicalSpec(spec *pb.JobSpec) *pb.JobSpec {
	s := proto.CloneOf(spec)
	ApplyDefaults(s)
	NormalizeArray(s.Array)
	if s.Name != "" {
		s.GenerateName = ""
	}
	if s.Kind == pb.JobKind_JOB_KIND_UNSPECIFIED {
		s.Kind = pb.JobKind_JOB_KIND_BATCH
	}
	s.RepairMs = max(s.RepairMs, -1)
	if s.Checkpoint != nil && proto.Size(s.Checkpoint) == 0 { // released versions ignore an empty mapping
		s.Checkpoint.Keep = defaultCheckpointsKept
	}
	if proto.Size(s.Placement) == 0 {
		s.Placement = nil
	} else if s.Placement.Where != nil {
		if where, err := ParseWhere(FormatWhere(s.Placement.Where)); err == nil {
			s.Placement.Where = where
		}
	}
	for _, dep := range s.After {
		dep.Kind = max(dep.Kind, pb.DependencyKind_DEPENDENCY_KIND_OK)
	}
	if v := s.Service; v != nil {
		v.Rollout, v.Scale, v.Traffic = nilIfEmpty(v.Rollout), nilIfEmpty(v.Scale), nilIfEmpty(v.Traffic)
	}
	for _, r := range s.Roles {
		canonicalizeRole(r)
		if len(s.Services) > 0 {
			removeServicePorts(r)
		}
	}
	for i, service := range s.Services {
		s.Services[i] = canonicalSpec(service)
	}
	if s.EachCheckpoint != nil {
		s.EachCheckpoint = canonicalSpec(s.EachCheckpoint)
	}
	return s
}

func canonicalizeRole(r *pb.RoleSpec) {
	r.Resources, r.Auxiliary = nilIfEmpty(r.Resources), false
	r.NotRoot = false
	r.Umask = "" // the shell that submits a job file supplies the umask
	if models := r.Resources.GetGpuModels(); len(models) > 0 {
		r.Resources.GpuModel, r.Resources.GpuModels = "", nil
		SetGPUModels(r.Resources, models)
	}
	if r.CountMin == r.Count {
		r.CountMin = 0
	}
	for _, in := range r.Inputs {
		if ref := in.Artifact; ref.GetVersion() != 0 { // a submitted job has a fixed version, and a tag may have moved
			ref.Tag, ref.ManifestSha256 = "", nil
		}
		if in.Shard != pb.InputShard_INPUT_SHARD_BY_RANK {
			in.Shard = 0
		}
	}
	for _, out := range r.Outputs {
		if out.Ranks != pb.OutputRanks_OUTPUT_RANKS_FIRST && out.Ranks != pb.OutputRanks_OUTPUT_RANKS_EACH {
			out.Ranks = 0
		}
	}
}

func nilIfEmpty[M proto.Message](m M) (empty M) {
	if proto.Size(m) == 0 {
		return empty
	}
	return m
}

// jobFields returns the fields of a job. owner has the settings that the job inherits if it omits them.
func jobFields(s, owner *pb.JobSpec) (m yamlMapping) {
	ownerHasCode := slices.ContainsFunc(owner.Roles, hasCode)
	m.text("name", s.Name)
	m.text("queue", s.Queue)
	if s.Priority != owner.Priority {
		m.literal("priority", strconv.Itoa(int(s.Priority)))
	}
	m.textMap("labels", s.Labels)
	if len(s.Roles) == 1 && s.Roles[0].Name == DefaultRoleName && s.Roles[0].Framework == pb.Framework_FRAMEWORK_UNSPECIFIED {
		m = append(m, roleFields(s.Roles[0], ownerHasCode)...)
	} else {
		m.mappings("roles", mapEach(s.Roles, func(r *pb.RoleSpec) (role yamlMapping) {
			role.text("name", r.Name)
			role.text("framework", FrameworkName(r.Framework))
			return append(role, roleFields(r, ownerHasCode)...)
		}))
	}
	if s.Service != nil {
		m.mapping("service", serviceMapping(s.Service))
	}
	m.mappings("services", mapEach(s.Services, func(service *pb.JobSpec) yamlMapping {
		return jobFields(service, &pb.JobSpec{Roles: s.Roles}) // a service has no priority of its own
	}))
	if s.Framework != DetectFramework(s) {
		m.text("framework", FrameworkName(s.Framework))
	}
	m.flag("shared", s.Shared)
	m.list("may", s.May)
	return slices.Concat(m, failureFields(s), schedulingFields(s), jobControlFields(s), placementFields(s.Placement))
}

func mapEach[T any](items []T, fields func(T) yamlMapping) (all []yamlMapping) {
	for _, item := range items {
		all = append(all, fields(item))
	}
	return all
}

// enumWord returns the word for an enum value whose words are numbered from 1, or "" for any other
// value.
func enumWord[E ~int32](value E, words ...string) string {
	if value < 1 || int(value) > len(words) {
		return ""
	}
	return words[value-1]
}

func failureFields(s *pb.JobSpec) (m yamlMapping) {
	m.integer("retries", s.Retries)
	m.duration("lost_after", s.LostAfterMs)
	m.duration("hung_after", s.HungAfterMs)
	m.duration("slow_after", s.SlowAfterMs)
	m.flag("stop_on_divergence", s.StopOnDivergence)
	m.flag("act_on_auto_metrics", s.ActOnAutoMetrics)
	m.text("lease", enumWord(s.Lease, "report", "act", "off"))
	m.text("on_failure", enumWord(s.OnFailure, "restart", "replace"))
	m.integer("spares", s.Spares)
	m.mapping("notify", notifyFields(s.Notify))
	if s.RepairMs < 0 {
		m.text("repair", "none")
	} else {
		m.duration("repair", s.RepairMs)
	}
	var c yamlMapping
	c.text("path", s.Checkpoint.GetPath())
	c.list("model", s.Checkpoint.GetModel())
	c.duration("every", s.CheckpointEveryMs)
	c.duration("memory", s.Checkpoint.GetMemoryEveryMs())
	c.integer("keep", s.Checkpoint.GetKeep())
	c.integer("copies", s.Checkpoint.GetCopies())
	c.text("ranks", enumWord(s.Checkpoint.GetRanks(), "first", "each"))
	c.text("restore", enumWord(s.Checkpoint.GetRestore(), "all", "own"))
	c.duration("restart", s.RestartMs)
	if s.EachCheckpoint != nil {
		c.mapping("each", jobFields(s.EachCheckpoint, s))
	}
	m.mapping("checkpoint", c)
	m.text("resume", formatResume(s))
	m.text("store", s.Store)
	return m
}

func schedulingFields(s *pb.JobSpec) (m yamlMapping) {
	m.mappings("after", mapEach(s.After, func(dep *pb.Dependency) (d yamlMapping) {
		d.text("job", dep.Job)
		for _, c := range dependencyConditions[1:] { // the first condition is the default
			if c.kind == dep.Kind && c.each == dep.Each && c.started == dep.Started {
				d.text("on", c.word)
			}
		}
		return d
	}))
	var array, cron yamlMapping
	if array.text("indices", s.Array.GetIndices()); len(array) == 0 {
		array.integer("count", s.Array.GetCount())
	}
	array.integer("parallel", s.Array.GetParallel())
	if len(s.Array.GetParameters()) == 0 {
		m.mapping("array", array)
	}
	m.mapping("sweep", sweepFields(s.Array))
	cron.text("schedule", s.Cron.GetSchedule())
	cron.text("time_zone", s.Cron.GetTimeZone())
	cron.text("overlap", enumWord(s.Cron.GetOverlap(), "skip", "allow", "replace"))
	m.mapping("cron", cron)
	m.duration("time_limit", s.TimeLimitMs)
	m.duration("expected", s.ExpectedMs)
	if s.DeadlineMs != 0 {
		m.text("deadline", time.UnixMilli(s.DeadlineMs).UTC().Format(time.RFC3339Nano))
	}
	if s.NoPreempt {
		m.literal("preemptible", "false")
	}
	m.duration("min_run", s.MinRunMs)
	m.text("reservation", s.Reservation)
	return m
}

func placementFields(p *pb.PlacementSpec) (m yamlMapping) {
	if p.GetWhere() != nil {
		m.text("where", FormatWhere(p.Where))
	}
	m.text("within", p.GetWithin())
	m.text("prefer_within", p.GetPreferWithin())
	m.text("spread", p.GetSpread())
	m.integer("spread_skew", p.GetSpreadSkew())
	m.flag("one_per_node", p.GetOnePerNode())
	m.flag("whole_node", p.GetWholeNode())
	m.list("near", p.GetNear())
	m.list("apart", p.GetApart())
	return m
}

func roleFields(r *pb.RoleSpec, ownerHasCode bool) (m yamlMapping) {
	if r.CountMin > 0 {
		m.literal("count", fmt.Sprintf("%d..%d", r.CountMin, r.Count))
	} else if r.Count != 1 {
		m.integer("count", r.Count)
	}
	m.text("image", r.Image)
	m.text("driver", r.Driver)
	addCommand(&m, r.Command)
	m.list("args", r.Args)
	m.textMap("env", r.Env)
	m.text("workdir", r.Workdir)
	if ownerHasCode && canInheritCode(r) {
		m.text("code", string(CodeShared))
	}
	m.text("user", r.User)
	m.mapping("resources", resourceMapping(r.Resources))
	m.list("ports", r.Ports)
	m.text("stop_signal", r.StopSignal)
	m.duration("grace", r.GraceMs)
	m.size("log_max", r.LogMaxBytes)
	m.duration("idle_after", r.IdleAfterMs)
	m.mappings("inputs", mapEach(r.Inputs, inputMapping))
	m.mappings("outputs", mapEach(r.Outputs, outputMapping))
	var mounts []string
	for _, mount := range r.Mounts {
		mounts = append(mounts, formatMount(mount))
	}
	m.list("mounts", mounts)
	var volumes []string
	for _, volume := range r.Volumes {
		volumes = append(volumes, formatVolume(volume))
	}
	m.list("volumes", volumes)
	var secrets yamlMapping
	for _, use := range r.Secrets {
		var s yamlMapping
		s.text("secret", use.Secret)
		s.flag("env", use.Env)
		s.flag("hide", use.Hide)
		if use.Show {
			s.literal("hide", "false")
		}
		secrets.mapping(use.Name, s)
	}
	m.mapping("secrets", secrets)
	return m
}

// addCommand adds a shell command as a string, and any other command as a list.
func addCommand(m *yamlMapping, command []string) {
	if len(command) == 3 && command[0] == "/bin/sh" && command[1] == "-c" && command[2] != "" {
		m.text("command", command[2])
	} else {
		m.list("command", command)
	}
}

func resourceMapping(r *pb.Resources) (m yamlMapping) {
	m.number("cpu", float64(r.GetCpuMilli())/1000)
	m.size("memory", r.GetMemoryBytes())
	m.integer("gpus", r.GetGpus())
	m.number("gpu_share", float64(r.GetGpuShareMilli())/1000)
	m.size("gpu_memory", r.GetGpuMemoryBytes())
	m.text("gpu_model", r.GetGpuModel())
	m.list("gpu_model", r.GetGpuModels())
	m.text("mig", r.GetMigProfile())
	m.flag("numa", r.GetNuma())
	m.size("disk", r.GetDiskBytes())
	m.integer("pids", r.GetPids())
	return m
}

func inputMapping(in *pb.InputSpec) (m yamlMapping) {
	m.text("artifact", FormatArtifact(in.Artifact))
	m.text("path", in.Path)
	if in.Shard == pb.InputShard_INPUT_SHARD_BY_RANK {
		m.text("shard", "by-rank")
	}
	if in.Use > 0 && int(in.Use) < len(inputUseNames) {
		m.text("use", inputUseNames[in.Use])
	}
	if in.Layout > 0 && int(in.Layout) < len(inputLayoutNames) {
		m.text("layout", inputLayoutNames[in.Layout])
	}
	return m
}

func outputMapping(out *pb.OutputSpec) (m yamlMapping) {
	m.text("path", out.Path)
	m.text("artifact", out.Artifact)
	m.text("tag", out.Tag)
	switch out.Ranks {
	case pb.OutputRanks_OUTPUT_RANKS_FIRST:
		m.text("ranks", "first")
	case pb.OutputRanks_OUTPUT_RANKS_EACH:
		m.text("ranks", "each")
	}
	if out.ByCopy {
		m.text("copies", "each")
	}
	m.size("size", out.SizeBytes)
	m.duration("keep", out.KeepMs)
	return m
}

func serviceMapping(v *pb.ServiceSpec) (m yamlMapping) {
	m.literal("replicas", FormatReplicas(v.ReplicasMin, v.ReplicasMax))
	if v.Port != defaultServicePort {
		m.text("port", v.Port)
	}
	m.list("models", v.Models)
	m.text("engine", v.Engine)
	var health, rollout, scale, traffic yamlMapping
	health.mapping("startup", probeMapping(v.Startup))
	health.mapping("ready", probeMapping(v.Readiness))
	health.mapping("live", probeMapping(v.Liveness))
	m.mapping("health", health)

	rollout.integer("surge", v.Rollout.GetSurge())
	rollout.integer("canary", v.Rollout.GetCanary())
	rollout.duration("canary_time", v.Rollout.GetCanaryMs())
	rollout.number("errors", v.Rollout.GetErrorsMax())
	rollout.duration("progress", v.Rollout.GetProgressMs())
	rollout.flag("keep", v.Rollout.GetKeep())
	m.mapping("rollout", rollout)

	scale.number("outstanding", v.Scale.GetOutstanding())
	scale.duration("queue_time", v.Scale.GetQueueMs())
	scale.number("tokens_per_s", v.Scale.GetTokensPerS())
	scale.text("metric", v.Scale.GetMetric())
	scale.number("target", v.Scale.GetMetricTarget())
	scale.duration("up_every", v.Scale.GetUpEveryMs())
	scale.duration("down_after", v.Scale.GetDownAfterMs())
	scale.duration("sleep_after", v.Scale.GetSleepAfterMs())
	scale.duration("min_residence", v.Scale.GetMinResidenceMs())
	scale.duration("ahead", v.Scale.GetAheadMs())
	m.mapping("scale", scale)

	traffic.integer("concurrency", v.Traffic.GetConcurrency())
	traffic.integer("queue", v.Traffic.GetQueueMax())
	traffic.duration("queue_time", v.Traffic.GetQueueMs())
	traffic.duration("request_time", v.Traffic.GetRequestMs())
	traffic.size("body", v.Traffic.GetBodyBytes())
	traffic.duration("hedge", v.Traffic.GetHedgeMs())
	traffic.text("affinity", v.Traffic.GetAffinity())
	m.mapping("traffic", traffic)
	m.duration("drain", v.DrainMs)
	m.mapping("weights", weightsMapping(v.Weights))
	return m
}

func probeMapping(p *pb.Probe) (m yamlMapping) {
	m.text("http", p.GetHttpPath())
	m.flag("tcp", p.GetTcp())
	addCommand(&m, p.GetCommand())
	m.text("port", p.GetPort())
	m.duration("every", p.GetPeriodMs())
	m.duration("timeout", p.GetTimeoutMs())
	m.integer("failures", p.GetFailures())
	m.integer("successes", p.GetSuccesses())
	return m
}
