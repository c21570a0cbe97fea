package slurmnode

import (
	"fmt"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/slurm"
	"llmos/proto/taskconventions"
)

// deviceListVariables list the GPUs that a process can see.
var deviceListVariables = []string{"CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "ZE_AFFINITY_MASK", "TPU_VISIBLE_CHIPS"}

// hipVariable indexes into ROCR_VISIBLE_DEVICES.
const hipVariable = "HIP_VISIBLE_DEVICES"

// rankVariables are the variables of an llmos task that a Slurm job must not have. Frameworks would
// prefer them to the SLURM_ variables.
var rankVariables = []string{"RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE", "NODE_RANK", "MASTER_ADDR", "MASTER_PORT", "PET_MASTER_PORT", "OMP_NUM_THREADS"}

// isNodeVariable reports whether the node alone determines a variable.
func isNodeVariable(name string) bool {
	return strings.HasPrefix(name, taskconventions.EnvPrefix) && name != EnvLogin || name == hipVariable || name == "HOSTNAME" || slices.Contains(deviceListVariables, name)
}

// WithoutNodeVariables returns the part of a process's environment that is valid on other nodes and
// in other jobs.
func WithoutNodeVariables(env slurm.Env) slurm.Env {
	portable := env.Without(func(name string) bool {
		return isNodeVariable(name) || taskconventions.HasNodeValue(env[taskconventions.EnvNodeVariables], name, env[name])
	})
	if links := env[EnvLinks]; links != "" && portable["PATH"] != "" {
		portable["PATH"] = strings.Join(slices.DeleteFunc(filepath.SplitList(env["PATH"]), func(dir string) bool { return dir == links }), ":")
	}
	return portable
}

// nodeEnv builds the environments of the processes on a node.
type nodeEnv struct {
	fixed    slurm.Env // overrides the submitter's variables
	defaults slurm.Env // applies if the submitter lacks a variable
	secrets  []string  // names of the defaults that come from the job's secrets
	tempDir  string    // private to the task
}

// newNodeEnv divides the task's own environment, and creates the links to Slurm's commands.
func newNodeEnv(entries []string) (*nodeEnv, error) {
	own := slurm.ParseEnv(entries).Without(func(name string) bool { return slices.Contains(rankVariables, name) })
	dir, err := os.MkdirTemp("", "slurm")
	if err != nil {
		return nil, err
	}
	e := &nodeEnv{tempDir: dir, defaults: own.Without(isNodeVariable), fixed: own.Without(func(name string) bool { return !isNodeVariable(name) })}
	e.secrets = findSecretVariables(own)
	e.fixed[EnvLinks] = filepath.Join(dir, "bin")
	e.fixed["HOSTNAME"], _ = os.Hostname()
	e.defaults["TMPDIR"], e.defaults["LOGNAME"], e.defaults["SHELL"] = "/tmp", own["USER"], "/bin/bash"
	if u, err := user.Current(); err == nil && u.HomeDir != "" {
		e.defaults["HOME"] = u.HomeDir
	}
	if _, err := InstallLinks(e.fixed[EnvLinks], own["LLMOS_PROGRAM"]); err != nil {
		return nil, err
	}
	return e, nil
}

// findSecretVariables returns the names of the variables that hold the secret of the same name.
func findSecretVariables(env slurm.Env) (names []string) {
	files, _ := os.ReadDir(env["LLMOS_SECRETS"]) // fails for a task without secrets
	for _, file := range files {
		value, isSet := env[file.Name()]
		if !isSet {
			continue
		}
		secret, err := readDeliveredFile(file.Name())
		if err == nil && string(secret) == value {
			names = append(names, file.Name())
		}
	}
	return names
}

func (e *nodeEnv) isSecret(name string) bool { return slices.Contains(e.secrets, name) }

// importEnv returns the variables of a process outside the job that are valid inside the job.
// The search paths of a login host are not valid in the job's image. The job's secrets take precedence.
func (e *nodeEnv) importEnv(env slurm.Env) slurm.Env {
	env = env.Without(e.isSecret)
	if e.fixed["LLMOS_IMAGE"] == "" {
		return env
	}
	return env.Without(func(name string) bool { return name == "PATH" || name == "LD_LIBRARY_PATH" || name == "PYTHONPATH" })
}

// addPythonDir keeps the SDK importable. The agent has put its directory last in the task's PYTHONPATH.
func (e *nodeEnv) addPythonDir(env slurm.Env) {
	if dirs := filepath.SplitList(e.defaults["PYTHONPATH"]); len(dirs) > 0 {
		env["PYTHONPATH"] = taskconventions.AppendToPathList(env["PYTHONPATH"], dirs[len(dirs)-1])
	}
}

// InstallLinks creates a link to program in dir for each of Slurm's commands, and returns the number
// of new links. It creates none if a file is in the way.
func InstallLinks(dir, program string) (created int, _ error) {
	var missing []string
	for _, name := range slurm.Commands {
		path := filepath.Join(dir, name)
		if _, err := os.Lstat(path); err != nil {
			missing = append(missing, path)
		} else if target, _ := os.Readlink(path); target != program {
			return 0, fmt.Errorf("%s exists and is not a link to %s", path, program)
		}
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return 0, err
	}
	for i, path := range missing {
		if err := os.Symlink(program, path); err != nil {
			return i, err
		}
	}
	return len(missing), nil
}

// build returns the environment of a process that sees the GPUs at the given positions. Later layers
// override earlier ones.
func (e *nodeEnv) build(gpus []int, layers ...slurm.Env) slurm.Env {
	env := maps.Clone(e.defaults)
	for _, layer := range append(layers, e.fixed) {
		maps.Copy(env, withoutDefaultHostID(layer))
	}
	if e.hasFamilyOfOtherInterface(env, layers) {
		delete(env, taskconventions.EnvNCCLFamily)
	}
	env["PATH"] = e.fixed[EnvLinks] + ":" + env["PATH"]
	e.addPythonDir(env)
	for _, name := range deviceListVariables {
		if list := e.fixed[name]; list != "" {
			env[name] = selectDevices(strings.Split(list, ","), gpus)
		}
	}
	if e.fixed[hipVariable] != "" {
		env[hipVariable] = joinNumbers(firstNumbers(len(gpus)))
	}
	return env
}

// hasFamilyOfOtherInterface reports whether the layers select an interface for NCCL, while env still has
// the address family that the node chose for its own interface.
func (e *nodeEnv) hasFamilyOfOtherInterface(env slurm.Env, layers []slurm.Env) bool {
	const names, family = taskconventions.EnvNCCLInterface, taskconventions.EnvNCCLFamily
	setsFamily := func(layer slurm.Env) bool { return layer[family] != "" }
	if env[names] == e.defaults[names] || slices.ContainsFunc(layers, setsFamily) {
		return false
	}
	return taskconventions.HasNodeValue(e.fixed[taskconventions.EnvNodeVariables], family, env[family])
}

// withoutDefaultHostID removes an NCCL host ID that llmos set, because the ID may belong to another
// node or job. A user's own value stays.
func withoutDefaultHostID(env slurm.Env) slurm.Env {
	if !taskconventions.IsDefaultNCCLHostID(env[taskconventions.EnvNCCLHostID]) {
		return env
	}
	return env.Without(func(name string) bool { return name == taskconventions.EnvNCCLHostID })
}

func selectDevices(devices []string, positions []int) string {
	var selected []string
	for _, i := range positions {
		if i < len(devices) {
			selected = append(selected, devices[i])
		}
	}
	return strings.Join(selected, ",")
}

func firstNumbers(n int) []int {
	numbers := make([]int, n)
	for i := range numbers {
		numbers[i] = i
	}
	return numbers
}

func formatNumbers(numbers []int) []string {
	texts := make([]string, len(numbers))
	for i, n := range numbers {
		texts[i] = strconv.Itoa(n)
	}
	return texts
}

func joinNumbers(numbers []int) string { return strings.Join(formatNumbers(numbers), ",") }
