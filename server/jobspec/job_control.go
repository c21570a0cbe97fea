package jobspec

import (
	"strconv"
	"time"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
	"llmos/proto/taskconventions"
)

// This file handles the fields that hold, order, requeue and warn a job, and the part of a spec that
// Slurm's commands add.

const defaultWarningSignal = "SIGUSR1"

func (d *decoder) jobControlRules(s *pb.JobSpec) []fieldRule {
	return []fieldRule{
		{"hold", d.boolReader(&s.Hold)},
		{"start_after", d.timestampReader(&s.StartAfterMs)},
		{"singleton", d.boolReader(&s.Singleton)},
		{"requeue", func(n *yamlNode, field string) {
			allowed := true
			d.boolReader(&allowed)(n, field)
			s.NoRequeue = !allowed
		}},
		{"warn_before", func(n *yamlNode, field string) { d.quantityReader(&ensureWarning(s).BeforeMs, ParseDuration)(n, field) }},
		{"warn_signal", func(n *yamlNode, field string) {
			w := ensureWarning(s)
			d.stringReader(&w.Signal)(n, field)
			w.Signal = taskconventions.CanonicalSignalName(w.Signal)
		}},
	}
}

func ensureWarning(s *pb.JobSpec) *pb.TimeLimitWarning {
	if s.Warning == nil {
		s.Warning = &pb.TimeLimitWarning{Signal: defaultWarningSignal}
	}
	return s.Warning
}

func jobControlFields(s *pb.JobSpec) (m yamlMapping) {
	m.flag("hold", s.Hold)
	if s.StartAfterMs != 0 {
		m.text("start_after", time.UnixMilli(s.StartAfterMs).UTC().Format(time.RFC3339))
	}
	m.flag("singleton", s.Singleton)
	if s.NoRequeue {
		m.literal("requeue", strconv.FormatBool(false))
	}
	m.duration("warn_before", s.Warning.GetBeforeMs())
	m.text("warn_signal", s.Warning.GetSignal())
	return m
}

func (vl *validator) checkJobControl(s *pb.JobSpec) {
	if s.StartAfterMs < 0 {
		vl.addErrorf("start_after", "invalid start time %d", s.StartAfterMs).Hint("use Unix time in milliseconds, or 0 for no start time")
	}
	if w := s.Warning; w != nil {
		if taskconventions.ParseSignal(w.Signal) == 0 {
			vl.addErrorf("warn_signal", "unknown signal %s", quoteInput(w.Signal)).Hint("use a signal name such as SIGUSR1")
		}
		if w.BeforeMs <= 0 || w.BeforeMs > maxDurationMS {
			vl.addErrorf("warn_before", "the warning needs a positive duration of at most %s", FormatDuration(maxDurationMS)).Hint("for example: warn_before: 5m")
		}
	}
	for _, f := range []struct {
		name        string
		isSet       bool
		allowedCron bool
	}{{"hold", s.Hold, false}, {"start_after", s.StartAfterMs != 0, false}, {"singleton", s.Singleton, false}, {"slurm", s.Slurm != nil, false},
		{"requeue", s.NoRequeue, true}, {"warn_before", s.Warning != nil, true}, {"whole_node", s.Placement.GetWholeNode(), true}} {
		switch {
		case f.isSet && (s.Service != nil || vl.isOwnedService):
			vl.addErrorf(f.name, "a service cannot have this field").Hint("remove the field")
		case f.isSet && s.Cron != nil && !f.allowedCron:
			vl.addErrorf(f.name, "a cron job cannot have this field").Hint("remove the field")
		}
	}
	vl.checkNodeSharing(s)
	vl.checkSlurm(s)
}

// checkNodeSharing validates one_per_node and whole_node.
func (vl *validator) checkNodeSharing(s *pb.JobSpec) {
	p := s.Placement
	if p.GetOnePerNode() && (p.Within == "node" || s.OnFailure == pb.OnFailure_ON_FAILURE_REPLACE) {
		vl.addErrorf("one_per_node", "one_per_node cannot be combined with within: node or on_failure: replace").Hint("remove one of the two fields")
	}
	for _, r := range s.Roles {
		if res := r.GetResources(); p.GetWholeNode() && (res.GetGpuShareMilli() != 0 || res.GetMigProfile() != "" || res.GetNuma()) {
			vl.addErrorf("whole_node", "whole_node cannot be combined with gpu_share, mig or numa").Hint("remove one of the two fields")
			return
		}
	}
}

// checkSlurm checks what the servers and the tasks of a Slurm job rely on.
func (vl *validator) checkSlurm(s *pb.JobSpec) {
	v := s.Slurm
	if v == nil {
		return
	}
	isValid := len(v.RoleTasks) == len(s.Roles) && len(v.Options) <= limits.SlurmOptions && taskconventions.IsValidAccount(v.User) &&
		s.Framework == pb.Framework_FRAMEWORK_NONE && s.Spares == 0 && len(s.Services) == 0 && s.EachCheckpoint.GetSlurm() == nil
	for i, r := range s.Roles {
		isValid = isValid && v.RoleTasks[i] > 0 && v.RoleTasks[i] <= slurm.MaxTasksPerNode && r.GetCountMin() == 0 && len(r.GetPorts()) > 0 && r.Ports[0] == slurm.PortName
	}
	if !isValid {
		vl.addErrorf("slurm", "the Slurm settings do not match the job").Hint("submit Slurm jobs with llmos sbatch")
		return
	}
	for _, name := range sortedKeys(v.Options) {
		vl.checkString("slurm.options", name, limits.IDBytes)
		vl.checkString("slurm.options."+name, v.Options[name], limits.SlurmOptionBytes)
	}
	vl.checkString("slurm.script", v.Script, maxPathBytes)
	vl.checkString("slurm.submit_dir", v.SubmitDir, maxPathBytes)
	vl.checkString("slurm.submit_host", v.SubmitHost, limits.HostBytes)
}
