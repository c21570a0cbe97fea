package jobspec

import (
	"fmt"
	"slices"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
)

// checkScheduling validates the fields that control when and for how long a job runs.
func (vl *validator) checkScheduling(s *pb.JobSpec) {
	vl.checkDependencies(s)
	vl.checkArrayAndCron(s)
	vl.checkPerIndexOutputs(s)
	vl.checkOptionalDuration("time_limit", s.TimeLimitMs)
	vl.checkOptionalDuration("expected", s.ExpectedMs)
	vl.checkOptionalDuration("min_run", s.MinRunMs)
	vl.checkOptionalDuration("checkpoint.every", s.CheckpointEveryMs)
	if s.RestartMs != 0 {
		vl.checkDurationRange("checkpoint.restart", s.RestartMs, 1, maxDurationMS)
	}
	if s.RepairMs > 0 {
		vl.checkDurationRange("repair", s.RepairMs, 1, maxDurationMS)
	}
	if s.TimeLimitMs > 0 && s.ExpectedMs > s.TimeLimitMs {
		vl.addErrorf("expected", "the expected run time %s exceeds the time_limit of %s", FormatDuration(s.ExpectedMs), FormatDuration(s.TimeLimitMs)).
			Hint("raise time_limit, so that the job is not stopped before it finishes")
	}
	if s.DeadlineMs < 0 {
		vl.addErrorf("deadline", "invalid deadline %d", s.DeadlineMs).Hint("use Unix time in milliseconds, or 0 for no deadline")
	}
	if s.Reservation != "" && !isValidName(s.Reservation) {
		vl.addErrorf("reservation", "invalid reservation name %s", quoteInput(s.Reservation)).Hint(nameHint)
	}
}

func (vl *validator) checkOptionalDuration(field string, ms int64) {
	if ms != 0 {
		vl.checkDurationRange(field, ms, minDurationMS, maxDurationMS)
	}
}

func (vl *validator) checkDependencies(s *pb.JobSpec) {
	if len(s.After) > limits.Dependencies {
		vl.addErrorf("after", "the job has %d dependencies; the limit is %d", len(s.After), limits.Dependencies)
		return
	}
	seen := map[string]int{}
	for i, dep := range s.After {
		field := fmt.Sprintf("after[%d]", i)
		first, taken := seen[dep.GetJob()]
		switch {
		case dep.GetJob() == "":
			vl.addErrorf(field, "the dependency does not specify a job").Hint("specify a job name or ID")
		case !isValidJobRef(dep.Job):
			vl.addErrorf(field, "invalid job name or ID %s", quoteInput(dep.Job)).Hint("use a name such as prepare, or an ID such as prepare-3")
		case dep.Job == s.Name:
			vl.addErrorf(field, "the job depends on itself").Hint("specify another job; to list the jobs, run: llmos ps")
		case taken:
			vl.addErrorf(field, "dependency %s is already listed in after[%d]", quoteInput(dep.Job), first).Hint("remove the duplicate")
		case dep.Kind < 0 || dep.Kind > pb.DependencyKind_DEPENDENCY_KIND_FAILED:
			vl.addErrorf(field+".on", "unknown dependency condition %d", dep.Kind).Hint("use ok, any, failed, each or started")
		case dep.Started && (dep.Kind != pb.DependencyKind_DEPENDENCY_KIND_ANY || dep.Each):
			vl.addErrorf(field+".on", "a dependency on a job's start must have the condition any").Hint("use on: started")
		case dep.Each && s.Array == nil:
			vl.addErrorf(field+".on", "the dependency on %s uses the condition each, but this job is not a job array", dep.Job).Hint("add an array field, or use the condition ok to wait for the whole job array")
		}
		seen[dep.GetJob()] = i
	}
}

// jobRefPattern matches job names, numbers and IDs, including IDs of array indices such as sweep-3_17.
var jobRefPattern = lazyregexp.New(`^([a-z][a-z0-9-]*|[1-9][0-9]*)(_[0-9]+)?$`)

func isValidJobRef(text string) bool {
	return len(text) <= 2*maxNameBytes && jobRefPattern().MatchString(text)
}

// checkArrayAndCron validates the array and cron fields, and rejects fields that conflict with
// cron.
func (vl *validator) checkArrayAndCron(s *pb.JobSpec) {
	if errs := validateArray(s.Array); len(errs) > 0 {
		vl.errs = append(vl.errs, errs...)
	} else {
		vl.checkSweep(s.Array)
		vl.checkParameterReferences(s)
	}
	if s.Cron == nil {
		return
	}
	if _, err := ParseCronSchedule(s.Cron); err != nil {
		e := fault.From(err)
		vl.errs = append(vl.errs, e.At("cron."+e.Fault.Field, 0))
	}
	if o := s.Cron.Overlap; o < 0 || o > pb.CronOverlap_CRON_OVERLAP_REPLACE {
		vl.addErrorf("cron.overlap", "unknown overlap policy %d", o).Hint("use skip, allow or replace")
	}
	if s.Array != nil {
		vl.addErrorf("array", "a cron job cannot be a job array").Hint("have the cron job's command submit the job array, or submit the job array without cron")
	}
	if len(s.After) > 0 {
		vl.addErrorf("after", "a cron job cannot depend on other jobs").Hint("omit either after or cron")
	}
	if s.DeadlineMs > 0 {
		vl.addErrorf("deadline", "a cron job cannot have a deadline").Hint("to limit each run, use time_limit")
	}
}

// checkPlacement validates the fields that constrain where a job runs.
func (vl *validator) checkPlacement(p *pb.PlacementSpec) {
	if p == nil {
		return
	}
	if p.Where != nil {
		vl.checkWhere("where", p.Where)
	}
	for _, domain := range []struct{ field, label string }{{"within", p.Within}, {"prefer_within", p.PreferWithin}, {"spread", p.Spread}} {
		if domain.label != "" && !isValidLabelName(domain.label) {
			vl.addErrorf(domain.field, "invalid label name %s", quoteInput(domain.label)).Hint("use node, rack, zone or another node label")
		}
	}
	switch {
	case p.Within != "" && p.Within == p.Spread:
		vl.addErrorf("spread", "within and spread cannot both use the label %s", p.Within).Hint("remove one of the two fields")
	case p.Spread == "" && p.SpreadSkew != 0:
		vl.addErrorf("spread_skew", "spread_skew requires spread").Hint("set spread to a node label, such as spread: rack")
	case p.SpreadSkew < 0 || p.SpreadSkew > limits.Tasks:
		vl.addErrorf("spread_skew", "%d is out of range", p.SpreadSkew).Hint("use a number from 1 to %d", limits.Tasks)
	}
	vl.checkAffinityJobNames("near", p.Near)
	vl.checkAffinityJobNames("apart", p.Apart)
	for i, name := range p.Apart {
		if slices.Contains(p.Near, name) {
			vl.addErrorf(fmt.Sprintf("apart[%d]", i), "job %s is listed in both near and apart", quoteInput(name)).Hint("remove the job from one of the lists")
		}
	}
}

func (vl *validator) checkAffinityJobNames(field string, names []string) {
	if len(names) > limits.AffinityNames {
		vl.addErrorf(field, "the field lists %d jobs; the limit is %d", len(names), limits.AffinityNames)
		return
	}
	for i, name := range names {
		if !isValidName(name) {
			vl.addErrorf(fmt.Sprintf("%s[%d]", field, i), "invalid job name %s", quoteInput(name)).Hint(nameHint)
		}
	}
}

// checkElasticCount checks that the minimum task count of an elastic role does not exceed the
// maximum.
func (vl *validator) checkElasticCount(path string, r *pb.RoleSpec) {
	if r.CountMin < 0 || r.CountMin > r.Count {
		vl.addErrorf(path+".count", "invalid minimum task count %d: must be from 1 to the maximum count, %d", r.CountMin, r.Count).Hint("use a range, such as count: 2..8")
	}
}

// migPattern matches NVIDIA MIG profile names, such as 1g.10gb and 1g.5gb+me.
var migPattern = lazyregexp.New(`^[1-9]g\.[0-9]{1,3}gb(\+[a-z.]{1,8})?$`)

// checkDeviceRequest validates the resource fields that select the kind of device, and their
// combinations.
func (vl *validator) checkDeviceRequest(path string, r *pb.Resources) {
	if r.GpuModel != "" {
		vl.checkString(path+".gpu_model", r.GpuModel, maxNameBytes*2)
	}
	if len(r.GpuModels) > limits.DeviceModels {
		vl.addErrorf(path+".gpu_model", "the task lists %d GPU models; the limit is %d", len(r.GpuModels), limits.DeviceModels)
		return
	}
	for _, m := range r.GpuModels {
		if m == "" {
			vl.addErrorf(path+".gpu_model", "a GPU model name is empty").Hint("use a value such as A100-80GB|H100-80GB")
			break
		}
		vl.checkString(path+".gpu_model", m, maxNameBytes*2)
	}
	models := r.GpuModel != "" || len(r.GpuModels) > 0
	switch {
	case r.GpuModel != "" && len(r.GpuModels) > 0:
		vl.addErrorf(path+".gpu_model", "the task sets both a single GPU model and a list of GPU models").Hint("remove one of the two fields")
	case r.GpuShareMilli > 0 && r.Gpus != 1:
		vl.addErrorf(path+".gpu_share", "gpu_share requires exactly 1 GPU, but the task requests %d", r.Gpus).Hint("set gpus to 1, or omit gpu_share")
	case r.MigProfile != "" && r.GpuShareMilli > 0:
		vl.addErrorf(path+".mig", "mig and gpu_share cannot both be set").Hint("remove one of the two fields; a MIG instance is isolated by the hardware, but a GPU share is not")
	case r.MigProfile != "" && !migPattern().MatchString(strings.ToLower(r.MigProfile)):
		vl.addErrorf(path+".mig", "invalid MIG profile %s", quoteInput(r.MigProfile)).Hint("use a profile such as 1g.10gb; to list the profiles, run: nvidia-smi mig -lgip")
	case r.MigProfile != "" && r.GpuMemoryBytes > 0:
		vl.addErrorf(path+".gpu_memory", "gpu_memory cannot be used with mig, because the MIG profile determines the memory size").Hint("omit gpu_memory")
	case r.Gpus == 0 && r.MigProfile != "":
		vl.addErrorf(path+".mig", "mig is set, but the task requests no GPUs").Hint("set gpus to the number of MIG instances")
	case r.Gpus == 0 && r.GpuMemoryBytes > 0:
		vl.addErrorf(path+".gpu_memory", "gpu_memory is set, but the task requests no GPUs").Hint("set gpus, or set gpu_share for a fraction of a GPU")
	case r.Gpus == 0 && models:
		vl.addErrorf(path+".gpu_model", "gpu_model is set, but the task requests no GPUs").Hint("set gpus, or set gpu_share for a fraction of a GPU")
	case r.Gpus == 0 && r.Numa:
		vl.addErrorf(path+".numa", "numa is set, but the task requests no GPUs").Hint("set gpus")
	}
}
