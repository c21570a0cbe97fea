package jobspec

import (
	"path"
	"strconv"
	"strings"

	"llmos/proto/taskconventions"
)

// This file builds the command that serves a staged model with one of the known engines.

// FindEnginesScript is a shell script that prints the name of each installed engine on its own line.
const FindEnginesScript = `command -v vllm >/dev/null && echo vllm
python3 -c 'import importlib.util, sys; sys.exit(not importlib.util.find_spec("sglang"))' 2>/dev/null && echo sglang
command -v llama-server >/dev/null && echo llama.cpp
exit 0`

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
// come last, so that they take precedence. ApplyDefaults adds the port.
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
