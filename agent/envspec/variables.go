package envspec

import (
	"path"
	"slices"
	"strings"

	"llmos/proto/limits"
)

// These patterns match the environment variables that change a build even if no file mentions them.
var (
	installerVariables = []string{"UV_*", "PIP_*", "PATH"}
	compilerVariables  = []string{
		"CC", "CXX", "FC", "CFLAGS", "CXXFLAGS", "CPPFLAGS", "FFLAGS", "LDFLAGS", "RUSTFLAGS", "CPATH", "LIBRARY_PATH", "PKG_CONFIG_PATH",
		"C_INCLUDE_PATH", "CPLUS_INCLUDE_PATH", "COMPILER_PATH", "GCC_EXEC_PREFIX", "LD_RUN_PATH", "NVCC_CCBIN",
		"CMAKE_*", "SKBUILD_*", "SETUPTOOLS_*", "HATCH_*", "PDM_*", "POETRY_*", "PBR_*", "MATURIN_*",
		"CUDA_HOME", "CUDA_PATH", "CUDAARCHS", "CUDACXX", "CUDAFLAGS", "CUDAHOSTCXX", "NVCC_APPEND_FLAGS", "NVCC_PREPEND_FLAGS", "ROCM_HOME", "ROCM_PATH",
		"TORCH_CUDA_ARCH_LIST", "PYTORCH_ROCM_ARCH", "FORCE_CUDA", "FLASH_ATTENTION_*", "DS_BUILD_*", "VLLM_TARGET_DEVICE", "VLLM_USE_PRECOMPILED",
	}
)

// IsBuildVariable reports whether an environment variable configures installers or compilers.
func IsBuildVariable(name string) bool {
	return matchesAny(installerVariables, name) || IsCompilerVariable(name)
}

// IsCompilerVariable reports whether an environment variable configures compilers or build backends.
func IsCompilerVariable(name string) bool { return matchesAny(compilerVariables, name) }

func matchesAny(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		matches, _ := path.Match(pattern, name) // an invalid pattern matches nothing
		return matches
	})
}

// maxNamedVariableInputs limits the inputs that list the names of variables.
const maxNamedVariableInputs = 12

// namedVariableInputs returns the names of the inputs that cover the given environment variables. If the
// list is too long, one input covers all variables.
func namedVariableInputs(variables []string) (inputs []string) {
	for _, name := range variables {
		last := len(inputs) - 1
		switch {
		case IsBuildVariable(name): // the first key has the variable
		case len(namedVariablesInput)+len(name) > limits.BuildInputNameBytes:
			return []string{namedVariablesInput + allVariables}
		case last >= 0 && len(inputs[last])+len(",")+len(name) <= limits.BuildInputNameBytes:
			inputs[last] += "," + name
		default:
			inputs = append(inputs, namedVariablesInput+name)
		}
	}
	if len(inputs) > maxNamedVariableInputs {
		return []string{namedVariablesInput + allVariables}
	}
	return inputs
}

// MeasureNamedVariables returns the digest of an input that lists environment variables. It returns false
// for any other input.
func MeasureNamedVariables(o Options, input string) (digest string, isNamed bool) {
	list, isNamed := strings.CutPrefix(input, namedVariablesInput)
	if !isNamed {
		return "", false
	}
	if list == allVariables {
		return Digest(o.Variables), true
	}
	return Digest(VariablesIn([]byte(list), o.Variables)), true
}

// SecretsVariable names the directory with a task's secrets. In Options, it stands for all secrets.
const SecretsVariable = "LLMOS_SECRETS"

// SetVariables sets the sorted names of the used variables. With isPartial, the build can also use
// variables that are not in job. A list that is too long for the inputs becomes partial.
func (a *Accesses) SetVariables(used []string, isPartial bool, job map[string]string) {
	a.Variables = used
	a.HasPartialVariables = isPartial || slices.Contains(namedVariableInputs(used), namedVariablesInput+allVariables)
	if a.HasPartialVariables {
		a.Variables = slices.DeleteFunc(slices.Clone(used), func(name string) bool { return job[name] == "" })
	}
}
