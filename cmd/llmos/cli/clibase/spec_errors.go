package clibase

import (
	"slices"
	"strings"

	"llmos/cmd/llmos/cmdutil"
	"llmos/proto/fault"
	"llmos/server/jobspec"
)

// flagBySpecField maps each job spec field to the flag that sets the field.
var flagBySpecField = map[string]string{
	"roles[0].env_file": "--env-file", "labels": "--label",
	"name": "--name", "priority": "--priority", "retries": "--retries", "queue": "--queue", "after": "--after", "framework": "--framework",
	"array": "--array", "cron": "--cron", "cron.time_zone": "--time-zone", "cron.overlap": "--overlap", "time_limit": "--time-limit", "expected": "--expected", "deadline": "--deadline",
	"sweep": "--param", "sweep.metric": "--metric", "sweep.goal": "--goal", "sweep.stored_model": "--stored-model", "sweep.parallel": "--parallel",
	"checkpoint": "--checkpoint", "checkpoint.path": "--checkpoint-path", "checkpoint.memory": "--checkpoint-memory", "resume": "--resume", "store": "--store", "reservation": "--reservation", "where": "--where", "within": "--within", "may": "--may",
	"roles[0].count": "--tasks", "roles[0].env": "--env", "roles[0].workdir": "--workdir", "roles[0].user": "--user",
	"roles[0].code": "--code", "roles[0].code_limit": "--code-limit", "roles[0].requirements": "--requirements", "roles[0].setup": "--setup",
	"roles[0].inputs": "--input", "roles[0].outputs": "--save", "roles[0].extras": "--extras", "roles[0].dependency_groups": "--dependency-groups",
	"roles[0].grace": "--grace", "roles[0].stop_signal": "--stop-signal", "roles[0].command": "the command", "roles[0].resources.cpu": "--cpu", "roles[0].resources.memory": "--memory",
	"roles[0].volumes":        "--volume",
	"roles[0].resources.disk": "--disk", "roles[0].image": "--image", "roles[0].mounts": "--mount", "roles[0].secrets": "--secret", "roles[0].args": "the command", "roles[0].driver": "--image",
	"roles[0].resources.gpus": "--gpus", "roles[0].resources.gpu_share": "--gpu-share",
	"service": "--replicas", "service.models": "--model", "service.engine": "--engine", "service.health": "--health",
	"roles[0].resources.gpu_memory": "--gpu-memory", "roles[0].resources.gpu_model": "--gpu-model",
}

// FlagForSpecField returns the flag for a field or for the field's nearest parent. It returns "" if
// there is no such flag.
func FlagForSpecField(field string) string {
	for field != "" {
		if flag, known := flagBySpecField[field]; known {
			return flag
		}
		field = field[:max(strings.LastIndexAny(field, ".["), 0)]
	}
	return ""
}

// specFieldToFlagReplacer rewrites job file syntax in a hint as flag syntax.
var specFieldToFlagReplacer = strings.NewReplacer("time_limit", "--time-limit", "may: [submit]", "--may submit", "count: 2..8", "--tasks 2..8", "replicas: ", "--replicas ", "gpu_share", "--gpu-share", "set gpus", "set --gpus", "set workdir", "set --workdir", "set name", "set --name")

// ErrorAtField attributes an error to a field or a flag.
var ErrorAtField = cmdutil.ErrorAtField

// MergeSpecErrors appends the errors in more to errs, skipping flags that already have an error in
// errs.
func MergeSpecErrors(errs, more jobspec.ErrorList) jobspec.ErrorList {
	known := slices.Clone(errs)
	for _, e := range more {
		if !slices.ContainsFunc(known, func(k *fault.Error) bool { return FlagForSpecField(k.Fault.Field) == FlagForSpecField(e.Fault.Field) }) {
			errs = append(errs, e)
		}
	}
	return errs
}
