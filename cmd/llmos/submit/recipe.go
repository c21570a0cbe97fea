package submit

import (
	"encoding/json"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// This file passes the settings of an environment to the tasks that can submit jobs. Such a task needs the
// settings to build the environment again after a change of the dependency files.

// recipeEnv is the variable that has a recipe in JSON. A job cannot set a name that starts with LLMOS_.
const recipeEnv = "DEPENDENCIES_FOR_LLMOS"

// recipe has the fields of a jobspec.Project that select the dependencies.
type recipe struct {
	Requirements string   `json:"requirements,omitempty"`
	Extras       []string `json:"extras,omitempty"`
	Groups       []string `json:"groups,omitempty"`
	Setup        string   `json:"setup,omitempty"`
}

// recipe returns the settings of the role's environment, or nil if the role has neither an environment nor
// a reason to lack one. The settings include the extras and groups that the role's command selects.
func (r *environmentRequest) recipe(local jobspec.Project) *recipe {
	if !r.hasDependencies() && local.Requirements == "" {
		return nil
	}
	settings := &recipe{Requirements: local.Requirements, Setup: local.Setup}
	for _, flag := range r.options.Selection {
		if name, ok := strings.CutPrefix(flag, "--extra="); ok {
			settings.Extras = append(settings.Extras, name)
		} else if name, ok := strings.CutPrefix(flag, "--group="); ok {
			settings.Groups = append(settings.Groups, name)
		}
	}
	return settings
}

// applyTo returns local with the recipe's settings. A nil recipe changes nothing.
func (c *recipe) applyTo(local jobspec.Project) jobspec.Project {
	if c != nil {
		local.Requirements = c.Requirements
		local.Extras = slices.Clone(c.Extras)
		local.Groups = slices.Clone(c.Groups)
		local.Setup = c.Setup
	}
	return local
}

// recordRecipe adds settings, which may be nil, to a role whose tasks can submit jobs.
func recordRecipe(spec *pb.JobSpec, role *pb.RoleSpec, settings *recipe) error {
	if settings == nil || len(spec.May) == 0 {
		return nil
	}
	text, err := json.Marshal(settings)
	if err != nil {
		return err
	}
	if role.Env == nil {
		role.Env = map[string]string{}
	}
	// The escape keeps the agent from expanding the variables of a setup script.
	role.Env[recipeEnv] = strings.ReplaceAll(string(text), "$", `\u0024`)
	return nil
}

// recipeOf returns the recipe that a role has recorded, or nil.
func recipeOf(role *pb.RoleSpec) *recipe {
	settings := &recipe{}
	if json.Unmarshal([]byte(role.GetEnv()[recipeEnv]), settings) != nil {
		return nil
	}
	return settings
}
