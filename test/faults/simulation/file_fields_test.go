//go:build !race

package simulation

import (
	"maps"
	"slices"
	"testing"

	"github.com/goccy/go-yaml"

	"llmos/server/jobspec/fields"
)

// This file checks that the fixed seeds set every field of job, service and queue files.

// unsimulatedFields lists, by reason, the fields that no seed sets. An entry covers the fields below it.
var unsimulatedFields = map[string][]string{
	"the CLI converts it to other fields": {
		"code", "requirements", "extras", "dependency_groups", "setup", "sweep.random", "sweep.samples", "sweep.seed", "sweep.file", "service.weights.follow",
	},
	"continueTrainer sets it through the CLI's code, without a file": {"resume"},
	"it configures a process, and the simulated nodes start none": {
		"workdir", "user", "args", "mounts", "driver", "stop_signal", "warn_signal", "idle_after", "log_max", "resources.pids",
		"secrets.env", "secrets.hide",
		"service.health", "service.engine", "queues.run_as", "queues.account", "queues.isolated", "queues.nested_containers",
	},
	"it selects files, and simulated content has none": {
		"checkpoint.restore", "checkpoint.model", "inputs.layout", "inputs.use",
	},
	"the simulated nodes keep no content in memory":           {"checkpoint.memory"},
	"a simulated task stores one output, under its own name":  {"outputs.ranks", "outputs.copies"},
	"the simulated logs do not expire":                        {"queues.logs"},
	"the simulated GPUs have no MIG slices or utilization":    {"resources.mig", "queues.idle_gpus"},
	"the simulated agents have no leases or parked processes": {"lease", "on_failure", "spares"},
	"the simulated tasks report no steps or metrics": {
		"hung_after", "slow_after", "stop_on_divergence", "act_on_auto_metrics", "sweep.metric", "sweep.goal", "sweep.stored_model",
	},
	"it needs requests; see the simulation in server/serving": {
		"service.scale", "service.traffic", "service.models", "service.rollout.canary", "service.rollout.canary_time", "service.rollout.errors", "queues.requests",
	},
	"it grants access through the API, which the simulation bypasses":   {"shared", "may"},
	"only cluster operators may set it; the queue's store is simulated": {"store"},
}

// sharedFields maps a list to the place whose fields the list's items repeat.
var sharedFields = map[string]string{"roles": "", "services": "", "queues.children": "queues."}

// recordFields records a file that a traced seed has used.
func (c *cluster) recordFields(file string) {
	if c.isTraced {
		c.coverage.files[file] = true
	}
}

// addSetFields adds the paths of the fields in a YAML value to set.
func addSetFields(set map[string]bool, prefix string, known []fields.Field, value any) {
	if items, isList := value.([]any); isList {
		for _, item := range items {
			addSetFields(set, prefix, known, item)
		}
	}
	mapping, _ := value.(map[string]any)
	for _, field := range known {
		inner, exists := mapping[field.Name]
		if !exists {
			continue
		}
		path := prefix + field.Name
		set[path] = true
		if shared, isShared := sharedFields[path]; isShared {
			addSetFields(set, shared, known, inner)
			continue
		}
		step, nested := field.Type.Nested()
		if byName, isMap := inner.(map[string]any); isMap && step == ".NAME" {
			inner = slices.Collect(maps.Values(byName))
		}
		addSetFields(set, path+".", nested, inner)
	}
}

// unsetFields returns the outermost fields that are not in set.
func unsetFields(set map[string]bool, prefix string, known []fields.Field) (paths []string) {
	for _, field := range known {
		path := prefix + field.Name
		_, isShared := sharedFields[path]
		_, nested := field.Type.Nested()
		if !set[path] {
			paths = append(paths, path)
		} else if !isShared {
			paths = append(paths, unsetFields(set, path+".", nested)...)
		}
	}
	return paths
}

func checkEveryFieldIsSet(t *testing.T, files map[string]bool) {
	known := slices.Concat(fields.JobFile.Fields, fields.QueueFile.Fields)
	set := map[string]bool{}
	for file := range files {
		var value any
		if err := yaml.Unmarshal([]byte(file), &value); err != nil {
			t.Fatal(err)
		}
		addSetFields(set, "", known, value)
	}
	unset := unsetFields(set, "", known)
	listed := slices.Concat(slices.Collect(maps.Values(unsimulatedFields))...)
	for _, path := range unset {
		if !slices.Contains(listed, path) {
			t.Errorf("no seed set the field %s; simulate it, or add it to unsimulatedFields with a reason", path)
		}
	}
	for _, path := range listed {
		if !slices.Contains(unset, path) {
			t.Errorf("unsimulatedFields lists %s, which a seed sets or which does not exist", path)
		}
	}
}
