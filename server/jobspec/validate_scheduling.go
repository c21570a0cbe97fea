package jobspec

import (
	"fmt"
	"slices"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/lazyregexp"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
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
		vl.addErrorf("expected", "the job expects to run for %s, and its time_limit is %s", FormatDuration(s.ExpectedMs), FormatDuration(s.TimeLimitMs)).
			Hint("it would be stopped before it is done; raise time_limit")
	}
	if s.DeadlineMs < 0 {
		vl.addErrorf("deadline", "%d is not a time", s.DeadlineMs).Hint("give Unix milliseconds; 0: none")
	}
	if s.Reservation != "" && !isValidName(s.Reservation) {
		vl.addErrorf("reservation", "%s is not a reservation's name", quoteInput(s.Reservation)).Hint(nameHint)
	}
}

func (vl *validator) checkOptionalDuration(field string, ms int64) {
	if ms != 0 {
		vl.checkDurationRange(field, ms, minDurationMS, maxDurationMS)
	}
}

func (vl *validator) checkDependencies(s *pb.JobSpec) {
	if len(s.After) > limits.Dependencies {
		vl.addErrorf("after", "the job waits for %d jobs, at most %d", len(s.After), limits.Dependencies)
		return
	}
	seen := map[string]int{}
	for i, dep := range s.After {
		field := fmt.Sprintf("after[%d]", i)
		first, taken := seen[dep.GetJob()]
		switch {
		case dep.GetJob() == "":
			vl.addErrorf(field, "the job to wait for has no name").Hint("write its name or its ID")
		case !isValidJobRef(dep.Job):
			vl.addErrorf(field, "%s is neither a job's name nor an ID", quoteInput(dep.Job)).Hint("such as prepare, or prepare-3")
		case dep.Job == s.Name:
			vl.addErrorf(field, "the job waits for itself").Hint("name another job; llmos ps lists them")
		case taken:
			vl.addErrorf(field, "%s is named twice, first in after[%d]", quoteInput(dep.Job), first).Hint("keep one")
		case dep.Kind < 0 || dep.Kind > pb.DependencyKind_DEPENDENCY_KIND_FAILED:
			vl.addErrorf(field+".on", "condition %d is not known", dep.Kind).Hint("use ok, any, failed or each")
		case dep.Each && s.Array == nil:
			vl.addErrorf(field+".on", "the copies of an array can each wait for one of %s, and this job is no array", dep.Job).Hint("add array, or use ok to wait for all of them")
		}
		seen[dep.GetJob()] = i
	}
}

// jobRefPattern matches job names and job IDs, including IDs of array indices such as sweep-3_17.
var jobRefPattern = lazyregexp.New(`^[a-z][a-z0-9-]*(_[0-9]+)?$`)

func isValidJobRef(text string) bool {
	return len(text) <= 2*maxNameBytes && jobRefPattern().MatchString(text)
}

// checkArrayAndCron validates the array and cron fields, and rejects fields that conflict with
// cron.
func (vl *validator) checkArrayAndCron(s *pb.JobSpec) {
	vl.errs = append(vl.errs, validateArray(s.Array)...)
	if s.Cron == nil {
		return
	}
	if _, err := ParseCronSchedule(s.Cron); err != nil {
		e := fault.From(err)
		vl.errs = append(vl.errs, e.At("cron."+e.Fault.Field, 0))
	}
	if o := s.Cron.Overlap; o < 0 || o > pb.CronOverlap_CRON_OVERLAP_REPLACE {
		vl.addErrorf("cron.overlap", "overlap %d is not known", o).Hint("use skip, allow or replace")
	}
	if s.Array != nil {
		vl.addErrorf("array", "a cron job starts one copy at a time, and cannot be an array").Hint("let a copy run an array's jobs, or submit the array by itself")
	}
	if len(s.After) > 0 {
		vl.addErrorf("after", "a cron job starts by its schedule, and cannot wait for other jobs").Hint("leave after or cron out")
	}
	if s.DeadlineMs > 0 {
		vl.addErrorf("deadline", "a deadline is one point in time, and a cron job runs again and again").Hint("use time_limit")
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
			vl.addErrorf(domain.field, "%s is not a label's name", quoteInput(domain.label)).Hint("write node, rack, zone, or another label of the nodes")
		}
	}
	switch {
	case p.Within != "" && p.Within == p.Spread:
		vl.addErrorf("spread", "the tasks cannot be within one %s and spread over several", p.Within).Hint("leave one out")
	case p.Spread == "" && p.SpreadSkew != 0:
		vl.addErrorf("spread_skew", "spread_skew is given, and no spread").Hint("write spread: rack, or another label")
	case p.SpreadSkew < 0 || p.SpreadSkew > limits.Tasks:
		vl.addErrorf("spread_skew", "%d is out of range", p.SpreadSkew).Hint("use a number from 1 to %d", limits.Tasks)
	}
	vl.checkAffinityJobNames("near", p.Near)
	vl.checkAffinityJobNames("apart", p.Apart)
	for i, name := range p.Apart {
		if slices.Contains(p.Near, name) {
			vl.addErrorf(fmt.Sprintf("apart[%d]", i), "%s is in near, too", quoteInput(name)).Hint("keep one")
		}
	}
}

func (vl *validator) checkAffinityJobNames(field string, names []string) {
	if len(names) > limits.AffinityNames {
		vl.addErrorf(field, "%d jobs are named, at most %d", len(names), limits.AffinityNames)
		return
	}
	for i, name := range names {
		if !isValidName(name) {
			vl.addErrorf(fmt.Sprintf("%s[%d]", field, i), "%s is not a job's name", quoteInput(name)).Hint(nameHint)
		}
	}
}

// checkElasticCount checks that the minimum task count of an elastic role does not exceed the
// maximum.
func (vl *validator) checkElasticCount(path string, r *pb.RoleSpec) {
	if r.CountMin < 0 || r.CountMin > r.Count {
		vl.addErrorf(path+".count", "the least number of tasks, %d, is not from 1 to the most, %d", r.CountMin, r.Count).Hint("write such as count: 2..8")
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
		vl.addErrorf(path+".gpu_model", "the task names %d device models, at most %d", len(r.GpuModels), limits.DeviceModels)
		return
	}
	for _, m := range r.GpuModels {
		if m == "" {
			vl.addErrorf(path+".gpu_model", "a device model is empty").Hint("write such as A100-80GB|H100-80GB")
			break
		}
		vl.checkString(path+".gpu_model", m, maxNameBytes*2)
	}
	models := r.GpuModel != "" || len(r.GpuModels) > 0
	switch {
	case r.GpuModel != "" && len(r.GpuModels) > 0:
		vl.addErrorf(path+".gpu_model", "the task names one device model and a list of them").Hint("keep one")
	case r.GpuShareMilli > 0 && r.Gpus != 1:
		vl.addErrorf(path+".gpu_share", "a share is of one device, and the task asks for %d", r.Gpus).Hint("set gpus to 1, or leave gpu_share out")
	case r.MigProfile != "" && r.GpuShareMilli > 0:
		vl.addErrorf(path+".mig", "the task asks for MIG slices and for a share of a device").Hint("keep one: a slice is walled off by the hardware, a share is not")
	case r.MigProfile != "" && !migPattern().MatchString(strings.ToLower(r.MigProfile)):
		vl.addErrorf(path+".mig", "%s is not a MIG profile", quoteInput(r.MigProfile)).Hint("write such as 1g.10gb; nvidia-smi mig -lgip lists them")
	case r.MigProfile != "" && r.GpuMemoryBytes > 0:
		vl.addErrorf(path+".gpu_memory", "the size of a MIG slice is in its profile").Hint("leave gpu_memory out")
	case r.Gpus == 0 && r.MigProfile != "":
		vl.addErrorf(path+".mig", "the task asks for MIG slices and for no device").Hint("set gpus to the number of slices")
	case r.Gpus == 0 && r.GpuMemoryBytes > 0:
		vl.addErrorf(path+".gpu_memory", "the task asks for device memory and for no device").Hint("set gpus, or gpu_share for a part of one")
	case r.Gpus == 0 && models:
		vl.addErrorf(path+".gpu_model", "the task asks for a device model and for no device").Hint("set gpus, or gpu_share for a part of one")
	case r.Gpus == 0 && r.Numa:
		vl.addErrorf(path+".numa", "the task asks for devices on one NUMA node and for no device").Hint("set gpus")
	}
}
