// Package taskconventions defines the task conventions that the CLI, servers and agents share: environment
// variables, GPU share accounting, image files, launcher detection, progress lines and signals. It
// does not import protobuf, so the shim can use it.
package taskconventions

import (
	"slices"
	"strings"

	"llmos/proto/util/lazyregexp"
)

// EnvPrefix is the prefix of the environment variables that llmos defines.
const EnvPrefix = "LLMOS_"

// DefaultPath is the PATH of a task that has no image and does not set PATH.
const DefaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// ExpandPathVar replaces ${PATH} in own, a job's PATH setting, with path.
func ExpandPathVar(own, path string) string { return strings.ReplaceAll(own, "${PATH}", path) }

// EnvHost names the variable with the address on which a task must listen to be reachable at the
// node's address.
const EnvHost = EnvPrefix + "HOST"

// EnvInputs names the variable with the directory of a task's input artifacts.
const EnvInputs = EnvPrefix + "INPUTS"

// EnvLocalRank and EnvLocalWorldSize name the variables with a task's index among the attempt's
// tasks on the same node, and with the number of those tasks. The unprefixed LOCAL_RANK is
// different: it numbers the processes within a task.
const (
	EnvLocalRank      = EnvPrefix + "LOCAL_RANK"
	EnvLocalWorldSize = EnvPrefix + "LOCAL_WORLD_SIZE"
)

const portEnvPrefix = EnvPrefix + "PORT_"

// conventionalEnvVars lists the variables without EnvPrefix that llmos sets for frameworks such as
// PyTorch.
var conventionalEnvVars = []string{"RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE", "MASTER_ADDR", "MASTER_PORT", "CUDA_VISIBLE_DEVICES"}

// IsReservedEnv reports whether llmos sets the named variable. A job cannot set a reserved
// variable, and can reference only reserved variables as ${NAME}.
func IsReservedEnv(name string) bool {
	return strings.HasPrefix(name, EnvPrefix) || slices.Contains(conventionalEnvVars, name)
}

// PortEnvName returns the name of the variable with a port's number, such as LLMOS_PORT_MY_DEBUG
// for the port "my-debug".
func PortEnvName(name string) string { return portEnvPrefix + envNamePart(name) }

// Variables of a replica whose weights follow a job or an artifact.
const (
	EnvWeights        = "LLMOS_WEIGHTS"         // directory with the version that the replica serves
	EnvWeightsVersion = "LLMOS_WEIGHTS_VERSION" // the version with which the replica starts
)

// EnvServiceKey is the variable with the API key for the services that a job owns.
const EnvServiceKey = "LLMOS_SERVICE_KEY"

const (
	serviceURLEnvPrefix   = EnvPrefix + "SERVICE_URL_"
	serviceAddrsEnvPrefix = EnvPrefix + "SERVICE_ADDRS_"
)

// ServiceEnvNames returns the names of the variables with the URL and the replica addresses of a
// service that a job owns.
func ServiceEnvNames(service string) (url, addrs string) {
	return serviceURLEnvPrefix + envNamePart(service), serviceAddrsEnvPrefix + envNamePart(service)
}

// ServiceURLEnvFor returns the URL variable of the service to which a result of ServiceEnvNames
// belongs. ok is false for any other name.
func ServiceURLEnvFor(name string) (url string, ok bool) {
	if service, ok := strings.CutPrefix(name, serviceAddrsEnvPrefix); ok {
		return serviceURLEnvPrefix + service, true
	}
	return name, strings.HasPrefix(name, serviceURLEnvPrefix)
}

// envNamePart converts the name of a port or role to a part of a variable's name.
func envNamePart(name string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r >= 'a' && r <= 'z':
			return r - 'a' + 'A'
		case r >= 'A' && r <= 'Z', r >= '0' && r <= '9':
			return r
		}
		return '_'
	}, name)
}

// IsPortEnv reports whether the named variable holds a port number.
func IsPortEnv(name string) bool { return strings.HasPrefix(name, portEnvPrefix) }

// envReferencePattern matches ${NAME} and the escaped form $${NAME}.
var envReferencePattern = lazyregexp.New(`\$?\$\{([A-Za-z_][A-Za-z0-9_]*)\}`)

// ExpandEnv replaces each ${NAME} of a reserved variable with the variable's value, and each
// $${NAME} with ${NAME}. References to unset or unreserved variables are left unchanged.
//
// Commands run without a shell, so this expansion is how a port chosen by llmos reaches the
// arguments: [engine, --port, "${LLMOS_PORT_HTTP}"]. Servers validate the references, and agents
// expand them.
func ExpandEnv(text string, value func(name string) (string, bool)) string {
	if !strings.Contains(text, "${") {
		return text
	}
	return envReferencePattern().ReplaceAllStringFunc(text, func(match string) string {
		escaped := strings.HasPrefix(match, "$$")
		name := strings.TrimSuffix(match[strings.IndexByte(match, '{')+1:], "}")
		if !IsReservedEnv(name) {
			return match
		}
		if escaped {
			return match[1:]
		}
		if v, known := value(name); known {
			return v
		}
		return match
	})
}

// EnvReferences returns the reserved variables that text references, in order.
func EnvReferences(text string) (names []string) {
	ExpandEnv(text, func(name string) (string, bool) {
		names = append(names, name)
		return "", false
	})
	return names
}

// AppendToPathList returns a list such as PYTHONPATH with dir at the end, unless the list has dir.
func AppendToPathList(list, dir string) string {
	switch {
	case list == "":
		return dir
	case dir == "" || strings.Contains(":"+list+":", ":"+dir+":"):
		return list
	}
	return list + ":" + dir
}
