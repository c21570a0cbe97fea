package inference

import (
	"path"
	"strconv"
	"strings"

	"llmos/proto/taskconventions"
)

// This file builds the command that serves a staged model with one of the known engines.

// FindEnginesScript returns a shell script that prints the name of each installed engine on its own
// line.
func FindEnginesScript() string {
	var script strings.Builder
	for _, e := range Engines {
		if e.FindCommand != "" {
			script.WriteString(e.FindCommand + " >/dev/null 2>&1 && echo " + e.Name + "\n")
		}
	}
	return script.String() + "exit 0"
}

// StagedModel is a model in a task's inputs.
type StagedModel struct {
	Dir      string // relative to the inputs directory
	GGUFFile string // relative to Dir; empty for a model in the Transformers format
	Names    []string
}

// Engines returns the engines that can serve the model, in order of preference.
func (m StagedModel) Engines() []string {
	if m.GGUFFile != "" {
		return []string{"llama.cpp"}
	}
	return []string{"vllm", "sglang"}
}

// Command returns the command that serves the model with one of Engines. The engine's arguments in extra
// come last, so that they take precedence. jobspec.ApplyDefaults adds the port.
func (m StagedModel) Command(engine string, gpus int32, extra []string) (command []string) {
	location := "${" + taskconventions.EnvInputs + "}/" + path.Join(m.Dir, m.GGUFFile)
	switch engine {
	case "llama.cpp":
		return append([]string{"llama-server", "--model", location, "--alias", strings.Join(m.Names, ",")}, extra...)
	case "sglang":
		command = []string{"python3", "-m", "sglang.launch_server", "--model-path", location, "--served-model-name", m.Names[0]}
	default:
		command = append([]string{"vllm", "serve", location, "--served-model-name"}, m.Names...)
	}
	return append(append(command, "--tensor-parallel-size", strconv.Itoa(int(max(gpus, 1)))), extra...)
}
