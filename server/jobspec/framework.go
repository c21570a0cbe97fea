package jobspec

import (
	"fmt"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// frameworkNames lists the values of the framework field, in documentation order.
var frameworkNames = []struct {
	word string
	is   pb.Framework
}{
	{"pytorch", pb.Framework_FRAMEWORK_PYTORCH}, {"tensorflow", pb.Framework_FRAMEWORK_TENSORFLOW}, {"jax", pb.Framework_FRAMEWORK_JAX},
	{"mpi", pb.Framework_FRAMEWORK_MPI}, {"ray", pb.Framework_FRAMEWORK_RAY}, {"none", pb.Framework_FRAMEWORK_NONE},
}

// frameworkAliases maps common alternative names to frameworks, for suggestions in errors.
var frameworkAliases = map[string]string{"torch": "pytorch", "torchrun": "pytorch", "ddp": "pytorch", "tf": "tensorflow", "keras": "tensorflow",
	"flax": "jax", "openmpi": "mpi", "mpirun": "mpi", "mpi4py": "mpi", "horovod": "mpi", "plain": "none", "off": "none"}

// tensorflowRoles are the task types of TF_CONFIG.
var tensorflowRoles = []string{"chief", "worker", "ps", "evaluator"}

// ParseFramework parses a framework name.
func ParseFramework(text string) (pb.Framework, error) {
	known := make([]string, len(frameworkNames))
	for i, f := range frameworkNames {
		if f.word == text {
			return f.is, nil
		}
		known[i] = f.word
	}
	lower := strings.ToLower(strings.TrimSpace(text))
	suggestion := frameworkAliases[lower]
	if suggestion == "" {
		suggestion, _ = SuggestField(lower, known)
	}
	if suggestion != "" {
		return 0, invalidf("unknown framework %s; did you mean %s?", quoteInput(text), suggestion)
	}
	return 0, invalidf("unknown framework %s", quoteInput(text)).
		Hint("use pytorch, tensorflow, jax, mpi, ray or none; with none, tasks still get RANK, WORLD_SIZE, MASTER_ADDR and MASTER_PORT")
}

// FrameworkName returns the job file name of a framework, or "" if the framework is unspecified or
// unknown.
func FrameworkName(is pb.Framework) string {
	for _, f := range frameworkNames {
		if f.is == is {
			return f.word
		}
	}
	return ""
}

func (d *decoder) frameworkReader(into *pb.Framework) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		var word string
		d.stringReader(&word)(n, field)
		if n.kind != kindString {
			return
		}
		is, err := ParseFramework(word)
		if err != nil {
			d.addParseError(n, field, err)
		}
		*into = is
	}
}

// ApplyDefaults fills in the values that a spec omits. A complete spec is left unchanged. The
// defaults are:
//
//   - The path of each input.
//   - The framework, if the commands identify one.
//   - For TensorFlow and MPI, a rendezvous port that is named after the framework.
//   - For Ray, the ports of Ray's daemons.
//   - For a service, the name, port, replica count and engine settings.
func ApplyDefaults(spec *pb.JobSpec) { applyDefaults(spec, false) }

func applyDefaults(spec *pb.JobSpec, isInner bool) {
	applyServiceDefaults(spec)
	applyWeightsDefaults(spec, isInner)
	for _, inner := range subjobs.All(spec) {
		applyDefaults(inner, true)
	}
	if spec.GetFramework() == pb.Framework_FRAMEWORK_UNSPECIFIED && spec != nil {
		spec.Framework = DetectFramework(spec)
	}
	for _, r := range spec.GetRoles() {
		normalizeContainerArgs(r)
		for _, in := range r.GetInputs() {
			in.Path = inputRelativePath(in)
		}
	}
	switch t := trainingRolesOf(spec); t.framework {
	case pb.Framework_FRAMEWORK_TENSORFLOW, pb.Framework_FRAMEWORK_MPI:
		for _, r := range spec.GetRoles() {
			if t.includes(r) {
				addPort(r, FrameworkName(t.framework))
			}
		}
	case pb.Framework_FRAMEWORK_RAY:
		addRayPorts(spec, t)
	}
}

func addPort(r *pb.RoleSpec, name string) {
	if !slices.Contains(r.Ports, name) {
		r.Ports = append(r.Ports, name)
	}
}

// DetectFramework returns the framework that all roles of a job train with, according to their
// commands and framework fields. torchrun and `accelerate launch` imply PyTorch, and mpirun implies
// MPI if the role has several tasks. Otherwise, the result is FRAMEWORK_UNSPECIFIED.
func DetectFramework(spec *pb.JobSpec) pb.Framework {
	if t := findTrainingRoles(spec.GetRoles(), pb.Framework_FRAMEWORK_UNSPECIFIED); t.count == len(spec.GetRoles()) {
		return t.framework
	}
	return pb.Framework_FRAMEWORK_UNSPECIFIED
}

func (vl *validator) checkFramework(s *pb.JobSpec) {
	t := trainingRolesOf(s)
	vl.checkFrameworkSupported("framework", s.Framework)
	for i, r := range s.Roles {
		if !isFramework(r.GetFramework()) {
			continue
		}
		field := fmt.Sprintf("roles[%d].framework", i)
		if vl.checkFrameworkSupported(field, r.Framework); r.Framework != t.framework {
			vl.addErrorf(field, "the role uses %s, but the job already uses %s", FrameworkName(r.Framework), FrameworkName(t.framework)).
				Hint("use one framework for all roles that train, and framework: none for the other roles")
		}
	}
	switch t.framework {
	case pb.Framework_FRAMEWORK_TENSORFLOW:
		for _, r := range s.Roles {
			if t.includes(r) && isValidName(r.Name) && !slices.Contains(tensorflowRoles, r.Name) {
				vl.addErrorf("framework", "%s is not a valid TensorFlow role name", r.Name).Hint("use the TF_CONFIG role names: chief, worker, ps and evaluator")
				return
			}
		}
	case pb.Framework_FRAMEWORK_RAY:
		vl.checkRay(s, t)
	case pb.Framework_FRAMEWORK_MPI:
		if t.count > 1 {
			vl.addErrorf("framework", "the job has %d MPI roles, but supports only one", t.count).
				Hint("use one role and have the program branch on its rank, or set framework: none on the other roles")
		}
		if i := slices.IndexFunc(s.Roles, t.includes); i >= 0 && s.Roles[i].Image != "" && len(s.Roles[i].Command) == 0 {
			vl.addErrorf("framework", "an MPI job requires a command, because mpirun cannot use the default command of image %s", quoteInput(s.Roles[i].Image)).
				Hint("set command, such as [python, train.py]")
		}
	}
}

func (vl *validator) checkFrameworkSupported(field string, f pb.Framework) {
	if isFramework(f) && FrameworkName(f) == "" {
		vl.addErrorf(field, "framework %d is not supported by this version", f).Hint("use pytorch, tensorflow, jax, mpi, ray or none")
	}
}
