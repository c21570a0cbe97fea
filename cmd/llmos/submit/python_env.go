package submit

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/lazyregexp"
)

// This file detects the Python environment that is active in the user's shell and applies it to a
// job. It supports virtual environments (venv, uv, poetry, virtualenv) and conda environments
// (including micromamba and pixi). Nothing else is inherited from the shell. Jobs submitted
// directly through the API are not affected.

// maxActivationScriptBytes limits how much of a conda activation script or state file is read.
const maxActivationScriptBytes = 1 << 20

// pythonEnvKinds lists the supported kinds of environments. prefixVar holds the environment's
// directory, name is used in messages, and extraVars are the other variables that activation sets.
var pythonEnvKinds = []struct {
	prefixVar, name string
	extraVars       []string
}{
	{"VIRTUAL_ENV", "virtual environment", []string{"VIRTUAL_ENV_PROMPT"}},
	{"CONDA_PREFIX", "conda environment", []string{"CONDA_DEFAULT_ENV", "PIXI_PROJECT_ROOT", "PIXI_PROJECT_MANIFEST", "PIXI_ENVIRONMENT_NAME"}},
}

// PythonEnv describes the Python environments that are active in a shell. The zero value means
// none.
type PythonEnv struct {
	binDirs      []string          // in PATH order
	variables    map[string]string // set by activation
	descriptions []string          // for messages
}

// DetectPythonEnv returns the active Python environments. An environment counts only if its bin
// directory is in PATH, because a shell can inherit VIRTUAL_ENV or CONDA_PREFIX without using the
// environment.
func DetectPythonEnv(getenv func(name string) (string, bool)) PythonEnv {
	if runtime.GOOS != "linux" { // the environment's programs cannot run on the nodes
		return PythonEnv{}
	}
	path, _ := getenv("PATH")
	a := PythonEnv{variables: map[string]string{}}
	for _, dir := range filepath.SplitList(path) {
		for _, k := range pythonEnvKinds {
			prefix, _ := getenv(k.prefixVar)
			if !filepath.IsAbs(prefix) || filepath.Join(prefix, "bin") != filepath.Clean(dir) || strings.Contains(prefix, "${") || slices.Contains(a.binDirs, filepath.Clean(dir)) {
				continue
			}
			a.binDirs, a.descriptions = append(a.binDirs, filepath.Clean(dir)), append(a.descriptions, k.name+" "+prefix)
			a.variables[k.prefixVar] = prefix
			for _, name := range slices.Concat(k.extraVars, condaActivationVars(prefix)) {
				// Skip values that contain "${", because the agent would expand them on the node.
				if value, set := getenv(name); set && !strings.Contains(value, "${") && !taskconventions.IsReservedEnv(name) && name != "PATH" && name != "HOME" {
					a.variables[name] = value
				}
			}
		}
	}
	return a
}

var exportStatementPattern = lazyregexp.New(`(?m)\bexport\s+([A-Za-z_][A-Za-z0-9_]*)=`)

// condaActivationVars returns the names of the variables that a conda environment sets, either in
// activation scripts or through `conda env config vars set`.
func condaActivationVars(prefix string) (names []string) {
	scripts, _ := filepath.Glob(filepath.Join(prefix, "etc/conda/activate.d/*.sh"))
	for _, script := range scripts {
		for _, match := range exportStatementPattern().FindAllStringSubmatch(string(readFileBestEffort(script)), -1) {
			names = append(names, match[1])
		}
	}
	var state struct {
		Variables map[string]string `json:"env_vars"`
	}
	if json.Unmarshal(readFileBestEffort(filepath.Join(prefix, "conda-meta/state")), &state) == nil {
		names = append(names, slices.Sorted(maps.Keys(state.Variables))...)
	}
	return names
}

func readFileBestEffort(path string) []byte {
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	text, _ := io.ReadAll(io.LimitReader(f, maxActivationScriptBytes)) // an unreadable file contributes no variables
	return text
}

// ApplyToSpec makes the job's tasks run in the active environments. Variables that a role sets take
// precedence. It returns a message for the user, or "" if no role was changed.
//
// A role is skipped if it has an image, names a Python environment, or sets a PATH that does not
// include ${PATH}.
func (e PythonEnv) ApplyToSpec(spec *pb.JobSpec) string {
	applied := false
	for _, r := range spec.GetRoles() {
		path, ownPath := r.Env["PATH"]
		own := ownPath && !strings.Contains(path, "${PATH}") || r.Image != ""
		if own || NamesPythonEnv(r) || len(e.binDirs) == 0 {
			continue
		}
		if applied = true; !ownPath {
			path = "${PATH}"
		}
		env := maps.Clone(e.variables)
		maps.Copy(env, r.Env)
		env["PATH"] = taskconventions.ExpandPathVar(path, strings.Join(e.binDirs, ":")+":"+taskconventions.DefaultPath)
		r.Env = env
	}
	if !applied {
		return ""
	}
	return fmt.Sprintf("the tasks use your active %s", strings.Join(e.descriptions, " and "))
}

// NamesPythonEnv reports whether a role's variables select a virtual or conda environment.
func NamesPythonEnv(r *pb.RoleSpec) bool {
	for _, k := range pythonEnvKinds {
		if _, named := r.Env[k.prefixVar]; named {
			return true
		}
	}
	return false
}
